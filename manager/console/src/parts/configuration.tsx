import { Button, Checkbox, Group, Paper, SimpleGrid, Text, TextInput } from "@mantine/core";
import { useLocalStorage } from "@mantine/hooks";
import { useLive, useMay, useMayMakeClusters, useUser } from "../api";
import { type Draft, draftOf, same, save } from "../drafts";
import { t } from "../i18n";
import { Dialog, DialogForm, Difference, QUIET } from "./forms";
import { Loaded, Note, Section } from "./layout";
import { Entries, type EntryField, Lines } from "./lists";
import type { Cluster, Daemons } from "../types";

const perSecond = t("Per second, such as 100MiB");
const HINTS: Record<string, string> = {
  "log.level": "error, warn, info, debug, trace",
  "rates.backToSource": perSecond,
  "rates.download": perSecond,
  "rates.taskUpload": perSecond,
  "rates.upload": perSecond,
  "store.scrub.rate": perSecond,
  "shedding.delay": t("Such as {0}", "50ms"),
  applications: t("Rate limits, cache quota and priority for each application name."),
  originBudgets: t("Limits on the combined load that all peers put on one origin host."),
  "proxy.block": t("Regular expressions of URLs and images that peers refuse."),
  "store.limit": t("Such as {0}", "200GiB"),
  "store.scrub.interval": t("Such as {0}", "24h"),
};

/** The keys that are lists: of objects with these fields, or of texts. */
const LISTS: Record<string, EntryField[]> = {
  applications: [
    { key: "name", example: "training" },
    { key: "priority", choices: ["low", "normal", "high"] },
    { key: "rate", example: "100MiB" },
    { key: "uploadRate", example: "100MiB" },
    { key: "quota", example: "50GiB" },
  ],
  originBudgets: [
    { key: "host", example: "registry.example" },
    { key: "requestsPerSecond", example: "50", isNumber: true },
    { key: "bytesPerSecond", example: "100MiB" },
    { key: "connections", example: "16", isNumber: true },
  ],
  "proxy.block": [],
};

/** Only the values that the user has changed. A daemon's key is unset with null. */
function patchOf({ base, mine }: Draft<Cluster>) {
  const changed = <T extends object>(was: T, is: T) =>
    Object.entries(is).filter(([key, value]) => !same(was[key as keyof T], value));
  const keys = (of: Daemons) =>
    Object.fromEntries(changed(base[of], mine[of]).map(([key, value]) => [key, value?.trim() || null]));
  return {
    ...Object.fromEntries(changed(base, mine)),
    peer_cluster_config: keys("peer_cluster_config"),
    scheduler_cluster_config: keys("scheduler_cluster_config"),
  };
}

/** As the audit names them. */
const compared = ({ peer_cluster_config, scheduler_cluster_config, ...rest }: Cluster) => ({
  ...rest,
  peers: peer_cluster_config,
  schedulers: scheduler_cluster_config,
});

/** The browser stores unapplied changes, so they outlive a link, a closed tab and an outage. */
const useDraft = (path: string) =>
  useLocalStorage<Draft<Cluster> | null>({
    key: `d7y.draft.${useUser()?.id}.${path}`,
    defaultValue: null,
    getInitialValueInEffect: false,
  });

export function Configuration({ path }: { path: string }) {
  const [{ data, etag, error }, [draft, setDraft, discard]] = [useLive<Cluster>(path), useDraft(path)];
  return (
    <>
      <Loaded of={draft ? { data: draft } : { data: data && draftOf({ data, etag }), error }}>
        {(shown) => <Inputs shown={shown.mine} edit={(more) => setDraft({ ...shown, mine: { ...shown.mine, ...more } })} />}
      </Loaded>
      {draft && (
        <Paper withBorder shadow="md" p="sm" pos="sticky" bottom={12} style={{ zIndex: 2 }}>
          <Group justify="end" gap="xs">
            <Text size="sm" mr="auto">
              {t("Not applied yet")}
            </Text>
            <Button {...QUIET} onClick={discard}>
              {t("Discard")}
            </Button>
            <Dialog label={t("Review changes")}>
              <Review path={path} />
            </Dialog>
          </Group>
        </Paper>
      )}
    </>
  );
}

function Review({ path }: { path: string }) {
  const [draft, setDraft, discard] = useDraft(path);
  return (
    draft && (
      <DialogForm verb={t("Apply")} submit={() => save("PATCH", path, patchOf(draft), draft, setDraft).then(discard)}>
        <div>
          <Difference before={compared(draft.base)} after={compared(draft.mine)} />
        </div>
        <Note>{t("Daemons apply the change without a restart. A host's own configuration takes precedence.")}</Note>
      </DialogForm>
    )
  );
}

function Inputs({ shown, edit }: { shown: Cluster; edit: (more: Partial<Cluster>) => void }) {
  const readOnly = !useMay("write clusters");
  // A tenant may not set warm-up images or select nodes.
  const isFixed = !useMayMakeClusters();
  const scope = (more: Partial<Cluster["scopes"]>) => edit({ scopes: { ...shown.scopes, ...more } });
  const keysOf = (of: Daemons) => ({
    of,
    readOnly,
    values: shown[of],
    set: (key: string, value: string) => edit({ [of]: { ...shown[of], [key]: value } }),
  });
  return (
    <>
      <Section title={t("General")}>
        <SimpleGrid cols={{ base: 1, sm: 2 }}>
          <div>
            <TextInput
              name="bio"
              label={t("Description")}
              readOnly={readOnly}
              value={shown.bio}
              onChange={({ target }) => edit({ bio: target.value })}
            />
            <Checkbox
              mt="md"
              label={t("Allow preheats")}
              disabled={readOnly}
              checked={shown.preheats}
              onChange={({ target }) => edit({ preheats: target.checked })}
            />
            <Checkbox
              mt="xs"
              label={t("Schedulers accept peers")}
              disabled={readOnly}
              checked={shown.schedule}
              onChange={({ target }) => edit({ schedule: target.checked })}
            />
          </div>
          <Lines
            name="warm_up"
            label={t("Images to download on a new node before it is ready")}
            readOnly={isFixed}
            value={shown.warm_up}
            onChange={(warm_up) => edit({ warm_up })}
          />
        </SimpleGrid>
      </Section>
      <Section
        title={t("Node selection")}
        aside={<Note>{t("A node without a configured cluster joins the one that matches best.")}</Note>}
      >
        <SimpleGrid cols={{ base: 1, sm: 2 }}>
          <Lines
            name="cidrs"
            label={t("Networks")}
            description={t("Such as {0}", "10.0.0.0/8")}
            readOnly={isFixed}
            value={shown.scopes.cidrs}
            onChange={(cidrs) => scope({ cidrs })}
          />
          <Lines
            name="hostnames"
            label={t("Host names")}
            description={t("Regular expressions, such as {0}", "^gpu-")}
            readOnly={isFixed}
            value={shown.scopes.hostnames}
            onChange={(hostnames) => scope({ hostnames })}
          />
          <TextInput
            name="idc"
            label={t("Data centres")}
            description={t("Such as {0}", "fra1|fra2")}
            readOnly={isFixed}
            value={shown.scopes.idc}
            onChange={({ target }) => scope({ idc: target.value })}
          />
          <TextInput
            name="location"
            label={t("Location")}
            description={t("Such as {0}", "eu|de|frankfurt")}
            readOnly={isFixed}
            value={shown.scopes.location}
            onChange={({ target }) => scope({ location: target.value })}
          />
        </SimpleGrid>
      </Section>
      <Keys title={t("Settings of peers")} {...keysOf("peer_cluster_config")} />
      <Keys title={t("Settings of schedulers")} {...keysOf("scheduler_cluster_config")} />
    </>
  );
}

type KeysProps = {
  title: string;
  of: Daemons;
  readOnly: boolean;
  values: Cluster[Daemons];
  set: (key: string, value: string) => void;
};

function Keys({ title, of, readOnly, values, set }: KeysProps) {
  const keys = useLive<Record<Daemons, string[]>>("cluster-keys", { refreshInterval: 0 }).last?.[of] ?? [];
  const editor = (key: string) => {
    const [look, text, fields] = [
      { name: `${of}.${key}`, label: key, description: HINTS[key], readOnly },
      values[key] ?? "",
      LISTS[key],
    ];
    const [value, onChange] = [fields && listOf(text), (list: unknown[]) => set(key, list.length ? JSON.stringify(list) : "")];
    if (value && fields.length > 0) return <Entries key={key} {...look} {...{ fields, value, onChange }} />;
    if (value) return <Lines key={key} {...look} {...{ value, onChange }} />;
    return (
      <TextInput key={key} {...look} placeholder={t("not set")} value={text} onChange={({ target }) => set(key, target.value)} />
    );
  };
  return (
    <Section title={title}>
      <SimpleGrid cols={{ base: 1, xs: 2, lg: 4 }}>{keys.filter((key) => !LISTS[key]).map(editor)}</SimpleGrid>
      {keys.filter((key) => LISTS[key]).map(editor)}
    </Section>
  );
}

/** Nothing for YAML that is no JSON: that stays text. */
function listOf(text: string) {
  try {
    const list = JSON.parse(text || "[]");
    return Array.isArray(list) ? list : undefined;
  } catch {}
}
