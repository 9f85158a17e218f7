import { Group, Text, TextInput } from "@mantine/core";
import { change, useMay, usePaged } from "../api";
import { t } from "../i18n";
import { Ask, IN_ROW } from "../parts/forms";
import { Loaded, Note, Page, Rows, Section } from "../parts/layout";
import { RightsFields, rightsOf } from "../parts/rights";
import type { Role } from "../types";

export function RolesPage() {
  const [roles, mayWrite] = [usePaged<Role[]>("roles"), useMay("write roles")];
  const add = (
    <Ask
      label={t("New role")}
      verb={t("Create")}
      submit={({ name, bio }, all) => change("POST", "roles", { name, bio, permissions: rightsOf(all) })}
    >
      <TextInput name="name" label={t("Name")} required data-autofocus />
      <TextInput name="bio" label={t("Purpose")} />
      <RightsFields legend={t("Permissions")} given={[]} />
    </Ask>
  );
  const edit = (role: Role) => (
    <Group gap="xs" wrap="nowrap">
      <Ask
        label={t("Edit")}
        verb={t("Save")}
        look={IN_ROW}
        submit={({ bio }, all) => change("PATCH", `roles/${role.id}`, { bio, permissions: rightsOf(all) })}
      >
        <Text fw={600}>{role.name}</Text>
        <TextInput name="bio" label={t("Purpose")} defaultValue={role.bio} data-autofocus />
        <RightsFields legend={t("Permissions")} given={role.permissions} />
      </Ask>
      <Ask verb={t("Delete")} look={IN_ROW} danger submit={() => change("DELETE", `roles/${role.id}`)}>
        <Text fw={600}>{role.name}</Text>
      </Ask>
    </Group>
  );
  return (
    <Page title={t("Roles")} about={t("You can grant only the permissions that you have yourself.")} actions={mayWrite && add}>
      <Section>
        <Loaded of={roles}>
          {(rows) => (
            <Rows
              rows={rows}
              total={roles.total}
              columns={[
                [t("Name"), (row) => row.name],
                [t("Purpose"), (row) => row.bio],
                [
                  t("Permissions"),
                  (row) => <div className="wrap">{row.name === "root" ? t("All") : row.permissions.join(", ")}</div>,
                ],
                [t("Actions"), (row) => (row.built_in ? <Note>{t("Built in")}</Note> : mayWrite && edit(row))],
              ]}
            />
          )}
        </Loaded>
      </Section>
    </Page>
  );
}
