import { Group, Text, TextInput } from "@mantine/core";
import { change, useMay, usePaged } from "../api";
import { t } from "../i18n";
import { Ask, Delete, Edit } from "../parts/forms";
import { Loaded, Note, Page, Rows, Section } from "../parts/layout";
import { RightNames, RightsFields, rightsOf, useCovers } from "../parts/rights";
import type { Role } from "../types";

export function RolesPage() {
  const [roles, mayWrite, covers] = [usePaged<Role[]>("roles"), useMay("write roles"), useCovers()];
  const add = (
    <Ask
      label={t("New role")}
      verb={t("Create")}
      submit={({ name, bio }, all) => change("POST", "roles", { name, bio, permissions: rightsOf(all) })}
    >
      <TextInput name="name" label={t("Name")} required data-autofocus />
      <TextInput name="bio" label={t("Purpose")} />
      <RightsFields name="permissions" given={[]} />
    </Ask>
  );
  const edit = (role: Role) => (
    <Group gap="xs">
      <Edit<Role> path={`roles/${role.id}`} patch={({ bio }, all) => ({ bio, permissions: rightsOf(all) })}>
        {({ name, bio, permissions }) => (
          <>
            <Text fw={600}>{name}</Text>
            <TextInput name="bio" label={t("Purpose")} defaultValue={bio} />
            <RightsFields name="permissions" given={permissions} />
          </>
        )}
      </Edit>
      <Delete path={`roles/${role.id}`}>
        <Text fw={600}>{role.name}</Text>
      </Delete>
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
                [t("Purpose"), (row) => <div className="wrap narrow">{row.bio}</div>],
                [t("Permissions"), (row) => (row.name === "root" ? t("All") : <RightNames words={row.permissions} />)],
                [
                  t("Actions"),
                  (row) => (row.built_in ? <Note>{t("Built in")}</Note> : mayWrite && covers(row.name) && edit(row)),
                ],
              ]}
            />
          )}
        </Loaded>
      </Section>
    </Page>
  );
}
