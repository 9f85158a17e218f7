import { Checkbox, Fieldset, Group, NativeSelect, SimpleGrid, Stack } from "@mantine/core";
import { useState } from "react";
import { useLive, useMay, useUser } from "../api";
import { t } from "../i18n";
import type { Placing, Role } from "../types";

type Named = { id: number; name: string };

/** All rows of a short list; none for who may not read it. */
export function useAll<T>(resource: string): T[] | undefined {
  return useLive<T[]>(useMay(`read ${resource}`) ? `${resource}?per_page=10000` : null, { refreshInterval: 0 }).data;
}

/** Says the clusters of a user or a group. */
export function useReach() {
  const all = useAll<Named>("clusters");
  const name = (id: number) => all?.find((cluster) => cluster.id === id)?.name ?? `#${id}`;
  return (ids: number[] | null) => (ids ? ids.map(name).join(", ") || t("None") : t("All clusters"));
}

/** Words such as `jobs:read`, of the resources that the user has himself; `rightsOf` reads them. */
export function RightsFields({ legend, given }: { legend: string; given: string[] }) {
  const own = useUser()?.permissions.map((permission) => permission.split(" ").at(-1)!) ?? [];
  const resources = [...new Set([...own, ...given.map((word) => word.split(":")[0])])];
  return (
    <Fieldset legend={legend}>
      <SimpleGrid cols={2} spacing="xs">
        {resources.map((name) => (
          <NativeSelect
            key={name}
            name="right"
            size="xs"
            label={name}
            defaultValue={given.find((word) => word.split(":")[0] === name) ?? ""}
            data={[
              { value: "", label: t("None") },
              { value: `${name}:read`, label: t("Read") },
              { value: name, label: t("Read and write") },
            ]}
          />
        ))}
      </SimpleGrid>
    </Fieldset>
  );
}

export const rightsOf = (form: FormData) => form.getAll("right").filter(Boolean);

/** A role and its clusters; `placingOf` reads them. Several in one form differ in `prefix`. */
export function PlacingFields({ prefix = "", given }: { prefix?: string; given?: Placing }) {
  const [role, setRole] = useState(given?.role ?? "guest");
  const [isTenant, setTenant] = useState(Boolean(given?.clusters));
  const [roles, clusters, reach] = [useAll<Role>("roles") ?? [], useAll<Named>("clusters") ?? [], useReach()];
  const ids = [...new Set([...clusters.map(({ id }) => id), ...(given?.clusters ?? [])])];
  return (
    <Stack gap="xs">
      <Group grow>
        <NativeSelect
          name={`${prefix}role`}
          label={t("Role")}
          value={role}
          onChange={({ target }) => setRole(target.value)}
          data={[...new Set(["guest", "root", ...roles.map(({ name }) => name), role])]}
        />
        <NativeSelect
          name={`${prefix}tenant`}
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
  clusters: form.get(`${prefix}tenant`) ? form.getAll(`${prefix}cluster`).map(Number) : null,
});
