import { Button, Code, Fieldset, Group, Stack, Text, TextInput } from "@mantine/core";
import { useState } from "react";
import { change, useMay, usePaged } from "../api";
import { t } from "../i18n";
import { Ask, Delete, Edit, type Fields, IN_ROW } from "../parts/forms";
import { Loaded, Note, Page, Rows, Section } from "../parts/layout";
import { PlacingFields, placingOf, useCovers, useReach } from "../parts/rights";
import type { Provider } from "../types";

export function ProvidersPage() {
  const [providers, mayWrite] = [usePaged<Provider[]>("oidc-providers"), useMay("write oidc-providers")];
  const add = (
    <Ask
      label={t("New provider")}
      verb={t("Create")}
      submit={(fields, all) =>
        change("POST", "oidc-providers", { name: fields.name, issuer: fields.issuer, ...clientOf(fields, all) })
      }
    >
      <TextInput
        name="name"
        label={t("Name")}
        description={t("Register {0} at the provider.", `${location.origin}/console/sign-in/NAME`)}
        required
        data-autofocus
      />
      <TextInput name="issuer" label={t("Issuer")} placeholder="https://id.example/realms/staff" required />
      <ClientFields />
    </Ask>
  );
  return (
    <Page
      title={t("Providers")}
      about={t("Users sign in with OpenID Connect. Their groups determine their role.")}
      actions={mayWrite && add}
    >
      <Loaded of={providers}>
        {(rows) =>
          rows.length === 0 ? (
            <Section>
              <Note>{t("No entries.")}</Note>
            </Section>
          ) : (
            rows.map((row) => <OneProvider key={row.id} provider={row} />)
          )
        }
      </Loaded>
    </Page>
  );
}

function OneProvider({ provider }: { provider: Provider }) {
  const [path, reach] = [`oidc-providers/${provider.id}`, useReach()];
  const mayChange = [useMay("write oidc-providers"), provider.mappings.map(({ role }) => role).every(useCovers())].every(Boolean);
  const actions = (
    <Group gap="xs">
      <Edit<Provider> path={path} patch={clientOf}>
        {(given) => <ClientFields given={given} />}
      </Edit>
      <Delete path={path}>
        <Text fw={600}>{provider.name}</Text>
      </Delete>
    </Group>
  );
  return (
    <Section title={provider.name} aside={mayChange && actions}>
      <Text size="sm" className="wrap">
        {t("Issuer")}: <Code>{provider.issuer}</Code>
        <br />
        {t("Redirect URL")}: <Code>{provider.redirect_url}</Code>
      </Text>
      <Rows
        rows={provider.mappings}
        columns={[
          [t("Group"), (row) => row.group],
          [t("Role"), (row) => row.role],
          [t("Cluster access"), (row) => reach(row.clusters)],
        ]}
      />
    </Section>
  );
}

function ClientFields({ given }: { given?: Provider & { client_secret?: string } }) {
  const [places, setPlaces] = useState(given ? [...given.mappings.keys()] : [0]);
  const next = Math.max(given?.mappings.length ?? 0, ...places) + 1;
  return (
    <>
      <TextInput name="client_id" label={t("Client id")} defaultValue={given?.client_id} required />
      <TextInput
        type="password"
        name="client_secret"
        label={t("Client secret")}
        defaultValue={given?.client_secret}
        placeholder={given && t("Unchanged")}
        autoComplete="new-password"
        required={!given}
      />
      <TextInput
        name="external_url"
        label={t("The manager's URL")}
        defaultValue={given?.external_url ?? location.origin}
        required
      />
      <Group grow>
        <TextInput name="scopes" label={t("Scopes")} defaultValue={given?.scopes.join(" ") ?? "profile email"} />
        <TextInput name="groups_claim" label={t("Groups claim")} defaultValue={given?.groups_claim ?? "groups"} required />
      </Group>
      <Note>{t("The first matching group applies, and * matches everyone. Users who match no group are refused.")}</Note>
      {places.map((place, index) => (
        <Fieldset key={place} p="sm">
          <Stack gap="xs">
            <Group align="end">
              <TextInput
                name={`mappings.${index}.group`}
                label={t("Group")}
                defaultValue={given?.mappings[place]?.group}
                flex={1}
                required
              />
              <Button variant="default" onClick={() => setPlaces(places.filter((other) => other !== place))}>
                {t("Delete")}
              </Button>
            </Group>
            <PlacingFields prefix={`mappings.${index}.`} given={given?.mappings[place]} />
          </Stack>
        </Fieldset>
      ))}
      <Button {...IN_ROW} onClick={() => setPlaces([...places, next])}>
        {t("Add a group")}
      </Button>
    </>
  );
}

const clientOf = ({ client_id, client_secret, external_url, scopes, groups_claim }: Fields, all: FormData) => ({
  client_id,
  client_secret: client_secret || undefined,
  external_url,
  scopes: scopes.split(/\s+/).filter(Boolean),
  groups_claim,
  mappings: [...all.keys()]
    .filter((name) => name.endsWith(".group"))
    .map((name) => ({ group: String(all.get(name)), ...placingOf(all, name.replace(/group$/, "")) })),
});
