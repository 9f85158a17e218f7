import { Code, Group, NativeSelect, Text, TextInput } from "@mantine/core";
import { change, isRefusal, session, useLive, useMay, usePaged, useParam, useUser } from "../api";
import { date } from "../format";
import { t } from "../i18n";
import { Ask, Delete, Edit, type Fields, IN_ROW } from "../parts/forms";
import { Dot, Loaded, Note, Page, Rows, Search, Section, To } from "../parts/layout";
import { PlacingFields, RightNames, RightsFields, placingOf, rightsOf, useAll, useCovers, useReach } from "../parts/rights";
import type { Session, Token, User } from "../types";

const DAY_MS = 86_400_000;

export function UsersPage() {
  const [[search], mayWrite, reach] = [useParam("search"), useMay("write users"), useReach()];
  const users = usePaged<User[]>("users", { search });
  const covers = useCovers();
  const states = { enable: t("Enabled"), disable: t("Disabled") };
  const add = (
    <Ask
      label={t("New user")}
      verb={t("Create")}
      submit={async ({ name }, all) =>
        (await change<{ password: string }>("POST", "users", { name, ...placingOf(all) })).password
      }
    >
      <TextInput name="name" label={t("Name")} required data-autofocus />
      <PlacingFields />
      <Note>{t("A password is generated and shown once.")}</Note>
    </Ask>
  );
  return (
    <Page title={t("Users")} actions={mayWrite && add}>
      <Section>
        <Group>
          <Search hint={t("Name, role or provider")} />
        </Group>
        <Loaded of={users}>
          {(rows) => (
            <Rows
              rows={rows}
              total={users.total}
              columns={[
                [t("Name"), (row) => <To href={`/users/${row.id}`}>{row.name}</To>],
                [t("Role"), (row) => row.role],
                [t("Cluster access"), (row) => reach(row.clusters)],
                [t("State"), (row) => <Dot tone={row.state === "enable" ? "node" : "step"}>{states[row.state]}</Dot>],
                [t("Created"), (row) => date(row.created_at), "minor"],
                [t("Actions"), (row) => mayWrite && covers(row.role) && <UserActions user={row} />],
              ]}
            />
          )}
        </Loaded>
      </Section>
    </Page>
  );
}

function UserActions({ user }: { user: User }) {
  const [path, me, reach, isEnabled] = [`users/${user.id}`, useUser(), useReach(), user.state === "enable"];
  const reset = async () => (await change<{ password: string }>("POST", `${path}/password`)).password;
  const resetButton = !user.provider && user.id !== me?.id && (
    <Ask verb={t("Reset password")} look={IN_ROW} danger submit={reset}>
      <Text>{t("The password of {0} will stop working, and their sessions will end.", user.name)}</Text>
      <Note>{t("A password is generated and shown once.")}</Note>
    </Ask>
  );
  // The manager keeps one enabled local root of all clusters.
  const roots = useAll<User>("users")?.filter(
    (one) => one.role === "root" && one.state === "enable" && !one.provider && !one.clusters,
  );
  if (roots?.length === 1 && roots[0].id === user.id) return resetButton || <Note>{t("The last root user")}</Note>;
  return (
    <Group gap="xs">
      {!user.provider && (
        <Edit<User> path={path} patch={(_, all) => placingOf(all)}>
          {(given) => (
            <>
              <Text fw={600}>{given.name}</Text>
              <PlacingFields given={given} />
            </>
          )}
        </Edit>
      )}
      {resetButton}
      <Edit<User>
        path={path}
        verb={isEnabled ? t("Disable") : t("Enable")}
        patch={() => ({ state: isEnabled ? "disable" : "enable" })}
      >
        {({ name, role, clusters }) => (
          <>
            <Text fw={600}>{[name, role, reach(clusters)].join(" · ")}</Text>
            {isEnabled && <Note>{t("A disabled user is signed out, and their tokens are refused.")}</Note>}
          </>
        )}
      </Edit>
      <Delete path={path}>
        <Text fw={600}>{user.name}</Text>
        {user.provider && <Note>{t("They can sign in at the provider again; disable them to keep them out.")}</Note>}
      </Delete>
    </Group>
  );
}

export function TokensPage() {
  const [me, seesAll, revokesAll] = [useUser(), useMay("read personal-access-tokens"), useMay("write personal-access-tokens")];
  const tokens = usePaged<Token[]>(seesAll ? "personal-access-tokens" : "user/personal-access-tokens");
  const users = useAll<User>("users") ?? [me];
  const end = ({ expired_at: at }: Token) =>
    !at ? t("Never") : Date.parse(at) < Date.now() ? <Dot tone="failed">{t("Expired")}</Dot> : date(at);
  return (
    <Page
      title={t("Tokens")}
      about={t("For pipelines, Harbor and the CLI. A token never has more permissions than its user.")}
      actions={<NewToken />}
    >
      <Section>
        <Loaded of={tokens}>
          {(rows) => (
            <Rows
              rows={rows}
              total={tokens.total}
              columns={[
                ["#", (row) => row.id, "minor"],
                [t("Name"), (row) => <div className="wrap narrow">{row.name}</div>],
                [t("Prefix"), (row) => row.prefix && <Code>{row.prefix}</Code>, "minor"],
                [t("User"), (row) => users.find((user) => user?.id === row.user_id)?.name ?? `#${row.user_id}`],
                [t("Scopes"), (row) => (row.scopes.length > 0 ? <RightNames words={row.scopes} /> : t("All"))],
                [t("Last used"), (row) => (row.last_used_at ? date(row.last_used_at) : t("Unused"))],
                [t("Expires"), end],
                [
                  t("Actions"),
                  (row) =>
                    (revokesAll || row.user_id === me?.id) && (
                      <Delete path={`personal-access-tokens/${row.id}`} verb={t("Revoke")}>
                        <Text>{t("{0} will stop working.", row.name)}</Text>
                      </Delete>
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
  const [mayPreheat, seesPreheats] = [useMay("write jobs"), useMay("read jobs")];
  const make = async ({ name, expired_at: days }: Fields, all: FormData) => {
    const scopes = rightsOf(all);
    // To the manager, none means all.
    if (scopes.length === 0) throw new Error(t("Choose at least one scope."));
    const expired_at = days ? new Date(Date.now() + Number(days) * DAY_MS) : null;
    return (await change<{ token: string }>("POST", "personal-access-tokens", { name, scopes, expired_at })).token;
  };
  return (
    <Ask label={t("New token")} verb={t("Create")} submit={make}>
      <TextInput name="name" label={t("Name")} required data-autofocus />
      <NativeSelect
        name="expired_at"
        label={t("Expires")}
        defaultValue="90"
        data={["7", "30", "90", "365", ""].map((value) => ({ value, label: value ? t("in {0} days", value) : t("Never") }))}
      />
      <RightsFields name="scopes" given={mayPreheat ? ["jobs"] : seesPreheats ? ["jobs:read"] : []} />
    </Ask>
  );
}

export function AccountPage() {
  const [me, reach] = [useUser(), useReach()];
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
      <TextInput type="password" name="again" label={t("Repeat the new password")} autoComplete="new-password" required />
      <Note>{t("All your sessions will end. Your tokens stay valid.")}</Note>
    </Ask>
  );
  return (
    <Page
      title={t("Account")}
      about={me && `${me.name} · ${me.role} · ${reach(me.clusters)}`}
      actions={!me?.provider && password}
    >
      <Sessions path="sessions" mayEnd />
    </Page>
  );
}

export function UserPage({ params }: { params: { id: string } }) {
  const [path, reach] = [`users/${Number(params.id)}`, useReach()];
  const [{ data: user, error }, mayWrite, covers] = [useLive<User>(path), useMay("write users"), useCovers()];
  if (isRefusal(error, 404)) return <Page title={t("Page not found")} />;
  return (
    <Page title={user?.name ?? t("User")} about={user && `${user.role} · ${reach(user.clusters)}`}>
      <Sessions path={`${path}/sessions`} mayEnd={mayWrite && covers(user?.role ?? "root")} />
    </Page>
  );
}

function Sessions({ path, mayEnd }: { path: string; mayEnd: boolean }) {
  const sessions = usePaged<Session[]>(path);
  return (
    <Section title={t("Sessions")}>
      <Loaded of={sessions}>
        {(rows) => (
          <Rows
            rows={rows}
            total={sessions.total}
            columns={[
              ["#", (row) => row.id],
              [t("Address"), (row) => row.address],
              [t("Created"), (row) => date(row.created_at)],
              [t("Expires"), (row) => date(row.expired_at)],
              [
                t("Actions"),
                (row) =>
                  row.id === session?.id
                    ? t("Current session")
                    : mayEnd && (
                        <Delete path={`sessions/${row.id}`} verb={t("Revoke")}>
                          <Text>{t("The browser at {0} will be signed out.", row.address)}</Text>
                        </Delete>
                      ),
              ],
            ]}
          />
        )}
      </Loaded>
    </Section>
  );
}
