import { Button, type ButtonProps, Code, CopyButton, Group, Modal, Stack, Text } from "@mantine/core";
import { type ReactNode, useState } from "react";
import { t } from "../i18n";
import { Failure } from "./layout";

export type Fields = Record<string, string>;

type FormProps = {
  verb: string;
  danger?: boolean;
  submit: (fields: Fields, all: FormData) => Promise<unknown>;
  children?: ReactNode;
};

/** What was typed stays when the manager refuses it. The error stays until the next edit. */
export function Form({ verb, danger, submit, children }: FormProps) {
  const [state, setState] = useState<{ busy?: boolean; error?: Error }>({});
  const send = (all: FormData) => {
    setState({ busy: true });
    submit(Object.fromEntries(all) as Fields, all).then(
      () => setState({}),
      (error) => setState({ error }),
    );
  };
  return (
    <form
      onChange={() => setState(({ busy }) => ({ busy }))}
      onSubmit={(event) => {
        event.preventDefault();
        send(new FormData(event.currentTarget));
      }}
    >
      <Stack>
        {children}
        <Failure error={state.error} />
        <Group justify="end">
          <Button type="submit" color={danger ? "red.9" : undefined} loading={state.busy}>
            {verb}
          </Button>
        </Group>
      </Stack>
    </form>
  );
}

/** A button that asks first. When `submit` gives a text, that is a secret, which is shown this once. */
export function Ask({ label, look, ...form }: FormProps & { label?: string; look?: ButtonProps }) {
  const [opened, setOpened] = useState(false);
  const [secret, setSecret] = useState("");
  const submit = async (fields: Fields, all: FormData) => {
    const given = await form.submit(fields, all);
    if (typeof given === "string") setSecret(given);
    else setOpened(false);
  };
  return (
    <>
      <Button {...look} onClick={() => setOpened(true)}>
        {label ?? form.verb}
      </Button>
      <Modal
        opened={opened}
        onClose={() => {
          setOpened(false);
          setSecret("");
        }}
        title={label ?? form.verb}
        lockScroll={false}
        transitionProps={{ duration: 0 }}
        closeOnClickOutside={!secret}
        closeButtonProps={{ "aria-label": t("Close") }}
      >
        {secret ? (
          <Stack>
            <Text>{t("Copy it now: it is not shown again.")}</Text>
            <Code className="wrap" p="sm">
              {secret}
            </Code>
            <CopyButton value={secret}>
              {({ copied, copy }) => (
                <Button onClick={copy} autoFocus>
                  {copied ? t("Copied") : t("Copy")}
                </Button>
              )}
            </CopyButton>
          </Stack>
        ) : (
          <Form {...form} submit={submit} />
        )}
      </Modal>
    </>
  );
}

export const QUIET: ButtonProps = { variant: "default" };
export const IN_ROW: ButtonProps = { variant: "default", size: "compact-sm", fw: 400 };

/** The keys in which two objects differ. */
export function Difference({ before, after }: { before: object | null; after: object | null }) {
  const [was, is] = [new Map(flatten(before)), new Map(flatten(after))];
  const keys = [...new Set([...was.keys(), ...is.keys()])].filter((key) => was.get(key) !== is.get(key));
  return keys.map((key) => (
    <Text key={key} size="xs" ff="monospace" className="wrap">
      {key}: {before && `${was.get(key) ?? t("not set")} → `}
      <b>{is.get(key) ?? t("not set")}</b>
    </Text>
  ));
}

/** The values that are set, by their keys with dots. */
export function flatten(value: unknown, path: string[] = []): [string, string][] {
  if (value == null || String(value) === "") return [];
  if (typeof value !== "object" || (Array.isArray(value) && typeof value[0] !== "object"))
    return [[path.join("."), String(value)]];
  return Object.entries(value).flatMap(([key, inner]) => flatten(inner, [...path, key]));
}
