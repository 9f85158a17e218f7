import { Button, Group, Input, NativeSelect, Table, TextInput, Textarea } from "@mantine/core";
import { useState } from "react";
import { t } from "../i18n";
import { IN_ROW } from "./forms";

type Editor<T> = { name: string; label: string; description?: string; readOnly: boolean; value: T; onChange: (value: T) => void };

/** A list of texts, a line each. */
export function Lines({ value, onChange, ...look }: Editor<string[]>) {
  // With the empty line that is being typed into.
  const [typed, setTyped] = useState<string>();
  return (
    <Textarea
      {...look}
      rows={3}
      resize="vertical"
      spellCheck={false}
      placeholder={t("One per line")}
      value={typed ?? value.join("\n")}
      onBlur={() => setTyped(undefined)}
      onChange={({ target }) => {
        setTyped(target.value);
        onChange(target.value.split("\n").flatMap((line) => line.trim() || []));
      }}
    />
  );
}

export type Entry = Record<string, string | number | undefined>;
export type EntryField = { key: string; example?: string; choices?: string[]; isNumber?: boolean };

/** A list of objects, a row each. Empty cells are left out. */
export function Entries({ fields, value, onChange, readOnly, name, ...look }: Editor<Entry[]> & { fields: EntryField[] }) {
  const cell = (entry: Entry, place: number, { key, example, choices, isNumber }: EntryField) => {
    const shared = {
      name: `${name}.${place}.${key}`,
      "aria-label": `${look.label} ${place + 1} ${key}`,
      value: entry[key] ?? "",
      miw: 120,
      onChange: ({ target: { value: text } }: { target: { value: string } }) =>
        (!isNumber || /^\d{0,15}$/.test(text)) &&
        onChange(value.with(place, { ...entry, [key]: isNumber && text ? Number(text) : text || undefined })),
    };
    return choices ? (
      <NativeSelect {...shared} disabled={readOnly} data={[{ value: "", label: t("not set") }, ...choices]} />
    ) : (
      <TextInput {...shared} readOnly={readOnly} placeholder={example} />
    );
  };
  return (
    <Input.Wrapper {...look} labelElement="div" role="group" aria-label={look.label}>
      {value.length > 0 && (
        <div className="scroll">
          <Table withRowBorders={false} verticalSpacing={4} horizontalSpacing={4}>
            <Table.Thead>
              <Table.Tr>
                {fields.map(({ key }) => (
                  <Table.Th key={key} fw={400}>
                    {key}
                  </Table.Th>
                ))}
              </Table.Tr>
            </Table.Thead>
            <Table.Tbody>
              {value.map((entry, place) => (
                <Table.Tr key={place}>
                  {fields.map((field) => (
                    <Table.Td key={field.key}>{cell(entry, place, field)}</Table.Td>
                  ))}
                  {!readOnly && (
                    <Table.Td w={1}>
                      <Button {...IN_ROW} onClick={() => onChange(value.toSpliced(place, 1))}>
                        {t("Remove")}
                      </Button>
                    </Table.Td>
                  )}
                </Table.Tr>
              ))}
            </Table.Tbody>
          </Table>
        </div>
      )}
      {!readOnly && (
        <Group mt={6}>
          <Button {...IN_ROW} onClick={() => onChange([...value, {}])}>
            {t("Add")}
          </Button>
        </Group>
      )}
    </Input.Wrapper>
  );
}
