import { Code, NativeSelect, Text, TextInput } from "@mantine/core";
import { change, useLive, useMay, usePaged, useParam } from "../api";
import { date } from "../format";
import { t } from "../i18n";
import { Ask, Delete, type Fields } from "../parts/forms";
import { Dot, Loaded, Note, Page, Rows, Search, Section } from "../parts/layout";
import { OfflineSince, useOffline } from "../parts/offline";
import type { Host, JoinToken, OfflinePeer } from "../types";

export function HostsPage() {
  return (
    <Page
      title={t("Hosts")}
      about={t("Hosts that have joined with a token. Those that have the cluster's secret are not listed.")}
      actions={useMay("write hosts") && <NewJoinToken />}
    >
      <JoinTokens />
      <Joined />
    </Page>
  );
}

function stateOf({ revoked_at, expired_at }: Host, offline?: OfflinePeer) {
  if (revoked_at) return <Dot tone="failed">{t("Revoked")}</Dot>;
  if (offline) return <OfflineSince at={offline.offline_since} />;
  return Date.parse(expired_at) < Date.now() ? <Dot tone="step">{t("Expired")}</Dot> : <Dot tone="node">{t("Valid")}</Dot>;
}

function Joined() {
  const mayWrite = useMay("write hosts");
  const { data: offline = [], error } = useOffline();
  const hosts = usePaged<Host[]>("hosts", { search: useParam("search")[0], sort: "name" });
  const revoke = ({ name }: Host) => (
    <Delete path={`hosts/${encodeURIComponent(name)}`} verb={t("Revoke")}>
      <Text>
        {t("All daemons will refuse {0}. Its containers keep running, and it downloads from registries directly.", name)}
      </Text>
    </Delete>
  );
  return (
    <Section title={t("Joined")}>
      <div>
        <Search hint={t("Name or role")} />
      </div>
      {error && hosts.data && <Note>{t("Offline hosts are not marked: {0}", error.message)}</Note>}
      <Loaded of={hosts}>
        {(rows) => (
          <Rows
            rows={rows}
            total={hosts.total}
            empty={t("No host has joined with a token, or none matches the search.")}
            columns={[
              [t("Name"), (row) => <div className="wrap narrow">{row.name}</div>],
              [
                t("State"),
                (row) =>
                  stateOf(
                    row,
                    offline.find(({ name }) => name === row.name),
                  ),
              ],
              [t("Role"), (row) => row.roles],
              [t("Joined at"), (row) => date(row.created_at), "minor"],
              [t("Join token"), (row) => `#${row.token_id}`, "minor"],
              [t("Certificate expires"), (row) => date(row.expired_at)],
              [t("Actions"), (row) => mayWrite && !row.revoked_at && revoke(row)],
            ]}
          />
        )}
      </Loaded>
    </Section>
  );
}

function JoinTokens() {
  const mayWrite = useMay("write hosts");
  const tokens = useLive<JoinToken[]>("join-tokens?per_page=1000");
  const revoke = ({ id }: JoinToken) => (
    <Delete path={`join-tokens/${id}`} verb={t("Revoke")}>
      <Text>{t("No more hosts can join with this token. Hosts that have joined are not affected.")}</Text>
    </Delete>
  );
  return (
    <Section title={t("Join tokens")}>
      <Note>
        {t("On the new host:")} <Code>d7y setup node --manager {location.hostname} --token TOKEN</Code>
      </Note>
      <Loaded of={tokens}>
        {(rows) => (
          <Rows
            rows={rows}
            empty={t("There is no usable join token.")}
            columns={[
              ["#", (row) => row.id],
              [t("Role"), (row) => row.roles],
              [t("Host name"), (row) => row.name ?? "–"],
              [t("Uses left"), (row) => row.uses_left],
              [t("Expires"), (row) => date(row.expired_at)],
              [t("Actions"), (row) => mayWrite && revoke(row)],
            ]}
          />
        )}
      </Loaded>
    </Section>
  );
}

function NewJoinToken() {
  const make = async ({ roles, cluster, uses, ttl, name }: Fields) => {
    const terms = { roles: roles.split(","), uses: Number(uses), ttl, name: name.trim() || undefined };
    return (await change<{ token: string }>("POST", "join-tokens", { ...terms, cluster: cluster.trim() })).token;
  };
  return (
    <Ask label={t("New join token")} verb={t("Create")} submit={make}>
      <NativeSelect name="roles" label={t("Role")} data={["node", "seed", "scheduler", "seed,scheduler"]} data-autofocus />
      <TextInput
        name="cluster"
        label={t("Cluster")}
        description={t("With *, a host can join any cluster, and gets its private preheats.")}
        defaultValue="default"
        required
      />
      <TextInput name="uses" type="number" min={1} max={2 ** 31 - 1} label={t("Number of hosts")} defaultValue={1} required />
      <TextInput name="ttl" label={t("Valid for")} description={t("Such as {0}", "2h, 7d")} defaultValue="1h" required />
      <TextInput
        name="name"
        label={t("Host name")}
        description={t("Only for reinstalling one host. The host that has this name now will be revoked.")}
      />
    </Ask>
  );
}
