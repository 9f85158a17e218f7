import { Checkbox, Fieldset, Group, NativeSelect, SimpleGrid, Text, TextInput } from "@mantine/core";
import { change, session, useIsRoot, useLive, usePaged, useUser } from "../api";
import { date } from "../format";
import { t } from "../i18n";
import { Ask, type Fields, IN_ROW } from "../parts/forms";
import { Dot, Loaded, Note, Page, Rows, Section } from "../parts/layout";
import type { Session, Token, User } from "../types";

const ROLES = [
  { value: "guest", label: t("guest: may look") },
  { value: "root", label: t("root: may do everything") },
];
const RESOURCES = [
  "jobs",
  "clusters",
  "schedulers",
  "seed-peers",
  "peers",
  "tasks",
  "registry-credentials",
  "users",
  "personal-access-tokens",
  "audits",
];
const DAY_MS = 86_400_000;

export function UsersPage() {
  const users = usePaged<User[]>("users");
  const states = { enable: t("Enabled"), disable: t("Disabled") };
  const add = (
    <Ask
      label={t("New user")}
      verb={t("Create")}
      submit={async (fields) => (await change<{ password: string }>("POST", "users", fields)).password}
    >
      <TextInput name="name" label={t("Name")} required data-autofocus />
      <NativeSelect name="role" label={t("Role")} data={ROLES} />
      <Note>{t("A password is made up, and shown once.")}</Note>
    </Ask>
  );
  // Each sets one thing: what somebody else has changed meanwhile stays.
  const set = (user: User, verb: string, patch: Partial<User>, effect?: string) => (
    <Ask key={verb} verb={verb} look={IN_ROW} submit={() => change("PATCH", `users/${user.id}`, patch)}>
      <Text fw={600}>{user.name}</Text>
      <Note>{effect}</Note>
    </Ask>
  );
  const edit = (user: User) => (
    <Group gap="xs" wrap="nowrap">
      {user.role === "root"
        ? set(user, t("Make {0}", "guest"), { role: "guest" }, ROLES[0].label)
        : set(user, t("Make {0}", "root"), { role: "root" }, ROLES[1].label)}
      {user.state === "enable"
        ? set(user, t("Disable"), { state: "disable" }, t("A disabled user is signed out, and their tokens are refused."))
        : set(user, t("Enable"), { state: "enable" })}
    </Group>
  );
  return (
    <Page title={t("Users")} actions={useIsRoot() && add}>
      <Section>
        <Loaded of={users}>
          {(rows) => (
            <Rows
              rows={rows}
              total={users.total}
              columns={[
                [t("Name"), (row) => row.name],
                [t("Role"), (row) => row.role],
                [t("State"), (row) => <Dot tone={row.state === "enable" ? "node" : "step"}>{states[row.state]}</Dot>],
                [t("Created"), (row) => date(row.created_at)],
                [t("Actions"), edit],
              ]}
            />
          )}
        </Loaded>
      </Section>
    </Page>
  );
}

export function TokensPage() {
  const [me, isRoot] = [useUser(), useIsRoot()];
  const tokens = usePaged<Token[]>(isRoot ? "personal-access-tokens" : "user/personal-access-tokens");
  const users = useLive<User[]>(isRoot ? "users?per_page=10000" : null, { refreshInterval: 0 }).data ?? [me];
  const end = ({ expired_at: at }: Token) =>
    !at ? t("Never") : Date.parse(at) < Date.now() ? <Dot tone="failed">{t("Expired")}</Dot> : date(at);
  return (
    <Page
      title={t("Tokens")}
      about={t("For pipelines, Harbor and the CLI. A token may do no more than its user.")}
      actions={<NewToken />}
    >
      <Section>
        <Loaded of={tokens}>
          {(rows) => (
            <Rows
              rows={rows}
              total={tokens.total}
              columns={[
                ["#", (row) => row.id],
                [t("Name"), (row) => row.name],
                [t("User"), (row) => users.find((user) => user?.id === row.user_id)?.name],
                [t("Scopes"), (row) => <div className="wrap">{row.scopes.join(", ") || t("All")}</div>],
                [t("Created"), (row) => date(row.created_at)],
                [t("Expires"), end],
                [
                  t("Actions"),
                  (row) => (
                    <Ask
                      verb={t("Revoke")}
                      look={IN_ROW}
                      danger
                      submit={() => change("DELETE", `personal-access-tokens/${row.id}`)}
                    >
                      <Text>{t("{0} is refused from now on, and so are the tokens that were made with it.", row.name)}</Text>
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

function NewToken() {
  const make = async ({ name, days }: Fields, all: FormData) => {
    const scopes = all.getAll("scope");
    // To the manager, none means all.
    if (scopes.length === 0) throw new Error(t("Choose at least one scope."));
    const expired_at = days ? new Date(Date.now() + Number(days) * DAY_MS) : null;
    return (await change<{ token: string }>("POST", "personal-access-tokens", { name, scopes, expired_at })).token;
  };
  return (
    <Ask label={t("New token")} verb={t("Create")} submit={make}>
      <TextInput name="name" label={t("Name")} required data-autofocus />
      <NativeSelect
        name="days"
        label={t("Expires")}
        defaultValue="90"
        data={["7", "30", "90", "365", ""].map((value) => ({ value, label: value ? t("in {0} days", value) : t("Never") }))}
      />
      <Fieldset legend={t("Scopes")}>
        <SimpleGrid cols={2} spacing="xs">
          {RESOURCES.map((name) => (
            <Checkbox key={name} name="scope" value={name} label={name} defaultChecked={name === "jobs"} />
          ))}
        </SimpleGrid>
      </Fieldset>
    </Ask>
  );
}

export function AccountPage() {
  const [me, sessions] = [useUser(), usePaged<Session[]>("sessions")];
  const reset = async ({ again, ...fields }: Fields) => {
    if (again !== fields.new_password) throw new Error(t("The two new passwords differ."));
    await change("POST", `users/${me?.id}/reset_password`, fields);
  };
  const password = (
    <Ask label={t("Change password")} verb={t("Save")} submit={reset}>
      <TextInput
        type="password"
        name="old_password"
        label={t("Old password")}
        autoComplete="current-password"
        required
        data-autofocus
      />
      <TextInput type="password" name="new_password" label={t("New password")} autoComplete="new-password" required />
      <TextInput type="password" name="again" label={t("Once more")} autoComplete="new-password" required />
      <Note>{t("All your sessions end; tokens stay good.")}</Note>
    </Ask>
  );
  return (
    <Page
      title={t("Account")}
      about={me && `${me.name} · ${ROLES.find(({ value }) => value === me.role)?.label}`}
      actions={password}
    >
      <Section title={t("Sessions")}>
        <Loaded of={sessions}>
          {(rows) => (
            <Rows
              rows={rows}
              columns={[
                ["#", (row) => row.id],
                [t("Address"), (row) => row.address],
                [t("Created"), (row) => date(row.created_at)],
                [t("Expires"), (row) => date(row.expired_at)],
                [
                  t("Actions"),
                  (row) =>
                    row.id === session?.id ? (
                      t("This one")
                    ) : (
                      <Ask verb={t("Revoke")} look={IN_ROW} danger submit={() => change("DELETE", `sessions/${row.id}`)}>
                        <Text>{t("The browser at {0} is signed out.", row.address)}</Text>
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
