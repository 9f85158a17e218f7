import { Checkbox, Fieldset, Group, NativeSelect, Stack } from "@mantine/core";
import { useState } from "react";
import { useLive, useMay, useUser } from "../api";
import { t } from "../i18n";
import type { Placing, Role } from "../types";

type Named = { id: number; name: string };

/** All rows of a short list, for names and choices. Undefined if the user may not read it. */
export function useAll<T>(resource: string): T[] | undefined {
  return useLive<T[]>(useMay(`read ${resource}`) ? `${resource}?per_page=10000` : null, { refreshInterval: 0 }).last;
}

/** Says the clusters of a user or a group. */
export function useReach() {
  const all = useAll<Named>("clusters");
  const name = (id: number) => all?.find((cluster) => cluster.id === id)?.name ?? `#${id}`;
  return (ids: number[] | null) => (ids ? ids.map(name).join(", ") || t("None") : t("All clusters"));
}

/** Each resource's name and explanation, and its only level if the other one allows nothing more. */
const RIGHTS: Record<string, [name: string, about: string, only?: "read" | "write"]> = {
  jobs: [t("Preheats and schedules"), t("See all preheats. Write starts, stops and removes one's own.")],
  "all-jobs": [
    t("Other users' preheats, schedules and pins"),
    t("Stop, change and remove them. Also needs write for preheats."),
    "write",
  ],
  tasks: [t("Cached content"), t("The images and files that peers hold, and container starts."), "read"],
  "registry-credentials": [t("Registry logins"), t("Stored logins for preheating private images.")],
  clusters: [t("Clusters"), t("Clusters, their settings and their applications.")],
  peers: [t("Peers"), t("The overview, and the health and traffic of nodes and seeds."), "read"],
  schedulers: [t("Schedulers"), t("The list of connected schedulers."), "read"],
  "seed-peers": [t("Seeds"), t("The list of connected seeds."), "read"],
  hosts: [t("Hosts"), t("Joined hosts and join tokens. Write lets any machine join.")],
  users: [t("Users"), t("Users, their roles, passwords and sessions.")],
  roles: [t("Roles"), t("Roles and their permissions.")],
  "personal-access-tokens": [t("Tokens"), t("Access tokens of users. Write revokes them.")],
  "oidc-providers": [t("Providers"), t("Single sign-on, and the role that each group gets.")],
  audits: [t("Audit"), t("The records of changes and refused requests."), "read"],
  support: [t("Settings"), t("The manager's configuration and the support bundle."), "read"],
};

const resourceOf = (word: string) => word.split(":")[0];
const permissionOf = (word: string) => `${word.endsWith(":read") ? "read" : "write"} ${resourceOf(word)}`;

/** Words such as `jobs:read`, by their plain names. */
export function RightNames({ words }: { words: string[] }) {
  return words.map((word) => {
    const [name = word, about, only] = RIGHTS[resourceOf(word)] ?? [];
    return (
      <div key={word} className="wrap" title={about && `${about} (${word})`}>
        {only === "read" || word.endsWith(":read") ? t("{0} (read)", name) : name}
      </div>
    );
  });
}

/** Whether the user has every right of a role. The manager lets only such a user assign the role or change its holders. */
export function useCovers() {
  const [me, roles] = [useUser(), useAll<Role>("roles")];
  return (role: string) =>
    roles?.find(({ name }) => name === role)?.permissions.every((word) => me?.permissions.includes(permissionOf(word))) ??
    (role !== "root" || me?.role === "root");
}

/** Offers the rights that the user has, and those that are `given`. `rightsOf` reads them. */
export function RightsFields({ name, given }: { name: "permissions" | "scopes"; given: string[] }) {
  const own = useUser()?.permissions ?? [];
  // A token needs a scope for its user's own password and tokens too.
  const has = (word: string) => own.includes(permissionOf(word)) || (name === "scopes" && own.includes(`keep own ${word}`));
  const select = ([resource, [label, about, only]]: [string, (typeof RIGHTS)[string]]) => {
    const chosen = given.find((word) => resourceOf(word) === resource);
    const levels = {
      read: { value: (only && chosen) || `${resource}:read`, label: t("Read") },
      write: { value: resource, label: only ? t("Allowed") : t("Read and write") },
    };
    const offered = (only ? [levels[only]] : [levels.read, levels.write]).filter(({ value }) => value === chosen || has(value));
    const data = [{ value: "", label: t("None") }, ...offered];
    return (
      offered.length > 0 && (
        <NativeSelect key={resource} name="right" size="xs" label={label} description={about} defaultValue={chosen} data={data} />
      )
    );
  };
  return (
    <Fieldset name={name} legend={name === "scopes" ? t("Scopes") : t("Permissions")}>
      <Stack gap="xs">{Object.entries(RIGHTS).map(select)}</Stack>
    </Fieldset>
  );
}

export const rightsOf = (form: FormData) => form.getAll("right").map(String).filter(Boolean);

/** A role and its clusters; `placingOf` reads them. Several in one form differ in `prefix`. */
export function PlacingFields({ prefix = "", given }: { prefix?: string; given?: Placing }) {
  const [role, setRole] = useState(given?.role ?? "guest");
  const [isTenant, setTenant] = useState(Boolean(given?.clusters));
  const [roles, clusters, reach] = [useAll<Role>("roles") ?? [], useAll<Named>("clusters") ?? [], useReach()];
  const choices = ["guest", "root", ...roles.map(({ name }) => name)].filter(useCovers());
  const ids = [...new Set([...clusters.map(({ id }) => id), ...(given?.clusters ?? [])])];
  return (
    <Stack gap="xs">
      <Group>
        <NativeSelect
          name={`${prefix}role`}
          label={t("Role")}
          flex="1 1 8rem"
          value={role}
          onChange={({ target }) => setRole(target.value)}
          data={[...new Set([...choices, role])]}
        />
        <NativeSelect
          name={`${prefix}clusters`}
          label={t("Cluster access")}
          value={isTenant ? "yes" : ""}
          onChange={({ target }) => setTenant(target.value === "yes")}
          data={[
            { value: "", label: t("All clusters") },
            { value: "yes", label: t("Selected clusters (tenant)") },
          ]}
        />
      </Group>
      {isTenant && (
        <Group gap="sm">
          {ids.map((id) => (
            <Checkbox
              key={id}
              name={`${prefix}cluster`}
              value={id}
              label={reach([id])}
              defaultChecked={given?.clusters?.includes(id)}
            />
          ))}
        </Group>
      )}
    </Stack>
  );
}

export const placingOf = (form: FormData, prefix = ""): Placing => ({
  role: String(form.get(`${prefix}role`)),
  clusters: form.get(`${prefix}clusters`) ? form.getAll(`${prefix}cluster`).map(Number) : null,
});
