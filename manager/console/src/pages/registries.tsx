import { Text, TextInput } from "@mantine/core";
import { change, useMay, usePaged } from "../api";
import { date } from "../format";
import { t } from "../i18n";
import { Ask, IN_ROW } from "../parts/forms";
import { Loaded, Page, Rows, Section } from "../parts/layout";
import type { Credential } from "../types";

export function RegistriesPage() {
  const logins = usePaged<Credential[]>("registry-credentials");
  const add = (
    <Ask label={t("Store a login")} verb={t("Save")} submit={(fields) => change("POST", "registry-credentials", fields)}>
      <TextInput
        name="registry"
        label={t("Registry")}
        description={t("The registry's host as it appears in image names. This replaces any stored login for it.")}
        placeholder="registry.example:5000"
        required
        data-autofocus
      />
      <TextInput name="username" label={t("User")} autoComplete="off" required />
      <TextInput type="password" name="password" label={t("Password")} autoComplete="new-password" required />
    </Ask>
  );
  return (
    <Page
      title={t("Registries")}
      about={t("Logins for preheating private images. They are stored encrypted and never shown again.")}
      actions={useMay("write registry-credentials") && add}
    >
      <Section>
        <Loaded of={logins}>
          {(rows) => (
            <Rows
              rows={rows}
              total={logins.total}
              columns={[
                [t("Registry"), (row) => row.registry],
                [t("Stored"), (row) => date(row.updated_at)],
                [
                  t("Actions"),
                  (row) => (
                    <Ask
                      verb={t("Remove")}
                      look={IN_ROW}
                      danger
                      submit={() => change("DELETE", `registry-credentials/${row.id}`)}
                    >
                      <Text>{t("Preheats will access {0} without this login.", row.registry)}</Text>
                    </Ask>
                  ),
                ],
              ]}
            />
          )}
        </Loaded>
      </Section>
    </Page>
  );
}
