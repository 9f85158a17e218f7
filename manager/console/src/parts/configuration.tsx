import { Button, Checkbox, Group, Paper, SimpleGrid, Text, TextInput } from "@mantine/core";
import { useState } from "react";
import { Outdated, change, request, useMay, useLive } from "../api";
import { t } from "../i18n";
import { Ask, Difference, QUIET } from "./forms";
import { Note, Section } from "./layout";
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

type Version = { cluster: Cluster; etag?: string };
type Part = "scopes" | Daemons;
type Edits = Partial<Omit<Cluster, Part>> & { [P in Part]?: Partial<Cluster[P]> };

function edited(cluster: Cluster, edits: Edits): Cluster {
  const both = <P extends Part>(part: P) => ({ ...cluster[part], ...edits[part] });
  return {
    ...cluster,
    ...edits,
    scopes: both("scopes"),
    peer_cluster_config: both("peer_cluster_config"),
    scheduler_cluster_config: both("scheduler_cluster_config"),
  };
}

function patchOf(cluster: Cluster, edits: Edits) {
  const keys = (of: Daemons) =>
    Object.fromEntries(Object.entries(edits[of] ?? {}).map(([key, value]) => [key, value?.trim() || null]));
  return {
    ...edits,
    scopes: edits.scopes && edited(cluster, edits).scopes,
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

/** Edits are of the version that was shown at the first one, and are applied to no other that has not been shown. */
export function Configuration({ path, ...now }: Version & { path: string }) {
  const [draft, setDraft] = useState<Version & { edits: Edits }>();
  const { cluster, etag, edits } = draft ?? { ...now, edits: {} as Edits };
  const [shown, readOnly] = [edited(cluster, edits), !useMay("write clusters")];
  const edit = (more: Edits) => setDraft({ cluster, etag, edits: { ...edits, ...more } });
  const scope = (more: Edits["scopes"]) => edit({ scopes: { ...edits.scopes, ...more } });
  const apply = async () => {
    try {
      await change("PATCH", path, patchOf(cluster, edits), etag);
      setDraft(undefined);
    } catch (error) {
      if (!(error instanceof Outdated)) throw error;
      const theirs = await request<Cluster>("GET", path);
      setDraft({ cluster: theirs.data, etag: theirs.etag, edits });
      throw new Error(
        t(
          "Another user has changed this cluster. The differences from that version are shown above. Review them and apply again.",
        ),
      );
    }
  };
  const keysOf = (of: Daemons) => ({
    of,
    readOnly,
    values: shown[of],
    set: (key: string, value: string) => edit({ [of]: { ...edits[of], [key]: value } }),
  });
  return (
    <>
      <Section title={t("General")}>
        <SimpleGrid cols={{ base: 1, sm: 2 }}>
          <div>
            <TextInput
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
            label={t("Images to download on a new node before it is ready")}
            readOnly={readOnly}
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
            label={t("Networks")}
            description={t("Such as {0}", "10.0.0.0/8")}
            readOnly={readOnly}
            value={shown.scopes.cidrs}
            onChange={(cidrs) => scope({ cidrs })}
          />
          <Lines
            label={t("Host names")}
            description={t("Regular expressions, such as {0}", "^gpu-")}
            readOnly={readOnly}
            value={shown.scopes.hostnames}
            onChange={(hostnames) => scope({ hostnames })}
          />
          <TextInput
            label={t("Data centres")}
            description={t("Such as {0}", "fra1|fra2")}
            readOnly={readOnly}
            value={shown.scopes.idc}
            onChange={({ target }) => scope({ idc: target.value })}
          />
          <TextInput
            label={t("Location")}
            description={t("Such as {0}", "eu|de|frankfurt")}
            readOnly={readOnly}
            value={shown.scopes.location}
            onChange={({ target }) => scope({ location: target.value })}
          />
        </SimpleGrid>
      </Section>
      <Keys title={t("Settings of peers")} {...keysOf("peer_cluster_config")} />
      <Keys title={t("Settings of schedulers")} {...keysOf("scheduler_cluster_config")} />
      {draft && (
        <Paper withBorder shadow="md" p="sm" pos="sticky" bottom={12} style={{ zIndex: 2 }}>
          <Group justify="end" gap="xs">
            <Text size="sm" mr="auto">
              {t("Not applied yet")}
            </Text>
            <Button {...QUIET} onClick={() => setDraft(undefined)}>
              {t("Discard")}
            </Button>
            <Ask label={t("Review changes")} verb={t("Apply")} submit={apply}>
              <div>
                <Difference before={compared(cluster)} after={compared(shown)} />
              </div>
              <Note>{t("Daemons apply the change without a restart. A host's own configuration takes precedence.")}</Note>
            </Ask>
          </Group>
        </Paper>
      )}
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
  const keys = useLive<Record<Daemons, string[]>>("cluster-keys", { refreshInterval: 0 }).data?.[of] ?? [];
  const editor = (key: string) => {
    const [look, text, fields] = [{ label: key, description: HINTS[key], readOnly }, values[key] ?? "", LISTS[key]];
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
