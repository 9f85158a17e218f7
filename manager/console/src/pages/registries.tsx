import { Alert, Group, Text, TextInput } from "@mantine/core";
import { useState } from "react";
import { change, useMay, usePaged } from "../api";
import { date } from "../format";
import { t } from "../i18n";
import { Ask, Delete, Dialog, type Fields, Form, IN_ROW } from "../parts/forms";
import { Loaded, Page, Rows, Section } from "../parts/layout";
import type { Credential } from "../types";

const RESULTS = {
  accepted: ["green", t("Accepted")],
  refused: ["red", t("Refused")],
  unreachable: ["red", t("Unreachable")],
  inconclusive: ["yellow", t("Cannot tell")],
};

export function RegistriesPage() {
  const [logins, mayWrite] = [usePaged<Credential[]>("registry-credentials"), useMay("write registry-credentials")];
  const add = (
    <Ask
      label={t("Store a login")}
      verb={t("Save")}
      submit={(fields) => change("POST", "registry-credentials", { ...fields, replace: false })}
    >
      <TextInput
        name="registry"
        label={t("Registry")}
        description={t("The registry's host as it appears in image names. Docker Hub is docker.io.")}
        placeholder="registry.example:5000"
        required
        data-autofocus
      />
      <LoginFields />
    </Ask>
  );
  return (
    <Page
      title={t("Registries")}
      about={t("Logins for preheating private images. Passwords are stored encrypted and never shown again.")}
      actions={mayWrite && add}
    >
      <Section>
        <Loaded of={logins}>
          {(rows) => (
            <Rows
              rows={rows}
              total={logins.total}
              columns={[
                [t("Registry"), (row) => row.registry],
                [t("User"), (row) => row.username ?? t("Unreadable; replace this login")],
                [t("Stored"), (row) => date(row.updated_at), "minor"],
                [t("Actions"), (row) => mayWrite && <Actions {...row} />],
              ]}
            />
          )}
        </Loaded>
      </Section>
    </Page>
  );
}

function LoginFields({ username }: { username?: string | null }) {
  return (
    <>
      <TextInput name="username" label={t("User")} defaultValue={username ?? ""} autoComplete="off" required />
      <TextInput type="password" name="password" label={t("Password")} autoComplete="new-password" required />
    </>
  );
}

function Actions({ id, registry, username }: Credential) {
  return (
    <Group gap="xs">
      <Dialog label={t("Test")} look={IN_ROW}>
        <Test id={id} registry={registry} />
      </Dialog>
      <Ask verb={t("Replace")} look={IN_ROW} submit={(fields) => change("POST", "registry-credentials", { ...fields, registry })}>
        <Text>{t("This replaces the stored login for {0}.", registry)}</Text>
        <LoginFields username={username} />
      </Ask>
      <Delete path={`registry-credentials/${id}`} verb={t("Remove")}>
        <Text>{t("Preheats will access {0} without this login.", registry)}</Text>
      </Delete>
    </Group>
  );
}

function Test({ id, registry }: { id: number; registry: string }) {
  const [report, setReport] = useState<{ result: keyof typeof RESULTS; detail: string }>();
  const submit = async (fields: Fields) => {
    setReport(undefined);
    setReport(await change<typeof report>("POST", `registry-credentials/${id}/test`, fields));
  };
  return (
    <Form verb={t("Test")} submit={submit}>
      <TextInput
        name="image"
        label={t("Private image (optional)")}
        description={t("Some registries answer anyone, so only a private image shows whether the login works.")}
        placeholder={`${registry}/team/app:1`}
        onChange={() => setReport(undefined)}
        data-autofocus
      />
      {report && (
        <Alert color={RESULTS[report.result][0]} title={RESULTS[report.result][1]}>
          {report.detail}
        </Alert>
      )}
    </Form>
  );
}
