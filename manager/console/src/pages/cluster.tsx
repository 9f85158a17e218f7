import { Button, SimpleGrid, TextInput } from "@mantine/core";
import { useState } from "react";
import { Link } from "wouter";
import { change, useIsRoot, useLive, useOverview } from "../api";
import { t } from "../i18n";
import { Ask, Difference, type Fields, QUIET } from "../parts/forms";
import { Loaded, Note, Page, Rows, Section } from "../parts/layout";
import { Problems } from "../parts/problems";
import { Dashboard } from "../parts/traffic";
import type { Cluster, Daemons } from "../types";

export function ClusterPage({ params: { id } }: { params: { id: string } }) {
  const path = `clusters/${Number(id)}`;
  const cluster = useLive<Cluster>(path);
  const live = useOverview().data?.clusters.find((row) => row.id === Number(id));
  return (
    <Page
      title={t("Cluster {0}", live?.name ?? id)}
      about={cluster.data?.bio}
      actions={
        <Button component={Link} href={`/peers?cluster=${id}`} {...QUIET}>
          {t("Its peers")}
        </Button>
      }
    >
      {live && (
        <>
          <Problems cluster={live} />
          <Dashboard clusters={[live]} only={live.id} />
          <Section title={t("Schedulers")}>
            <Rows
              rows={live.schedulers}
              columns={[
                [t("Name"), (row) => row.name],
                [t("Address"), (row) => row.address],
                [t("Version"), (row) => row.version],
              ]}
            />
          </Section>
        </>
      )}
      <Loaded of={cluster}>
        {(cluster) => (
          <>
            <Settings title={t("Settings of peers")} path={path} cluster={cluster} of="peer_cluster_config" />
            <Settings title={t("Settings of schedulers")} path={path} cluster={cluster} of="scheduler_cluster_config" />
          </>
        )}
      </Loaded>
    </Page>
  );
}

const perSecond = t("Per second, such as 100MiB");
const HINTS: Record<string, string> = {
  "log.level": "error, warn, info, debug, trace",
  "rates.backToSource": perSecond,
  "rates.download": perSecond,
  "rates.taskUpload": perSecond,
  "rates.upload": perSecond,
  "store.scrub.rate": perSecond,
  "shedding.delay": t("Such as {0}", "50ms"),
  applications: t("Such as {0}", "[{name: training, rate: 100MiB, quota: 50GiB, priority: low}]"),
  originBudgets: t("Such as {0}", "[{host: registry.example, requestsPerSecond: 50, connections: 16}]"),
  "store.limit": t("Such as {0}", "200GiB"),
  "store.scrub.interval": t("Such as {0}", "24h"),
};

/** Sends only the keys that were edited: what somebody else has changed meanwhile stays. */
function Settings({ title, path, cluster, of }: { title: string; path: string; cluster: Cluster; of: Daemons }) {
  const keys = useLive<Record<Daemons, string[]>>("cluster-keys", { refreshInterval: 0 }).data?.[of] ?? [];
  const [typed, setTyped] = useState<Fields>({});
  const [isRoot, before] = [useIsRoot(), cluster[of]];
  const edits = Object.entries(typed).filter(([key, value]) => value.trim() !== (before[key] ?? ""));
  const patch = Object.fromEntries(edits.map(([key, value]) => [key, value.trim() || null]));
  const review = (
    <Ask
      label={t("Review changes")}
      verb={t("Apply")}
      look={{ disabled: edits.length === 0, size: "xs" }}
      submit={() => change("PATCH", path, { [of]: patch }).then(() => setTyped({}))}
    >
      <div>
        <Difference before={before} after={{ ...before, ...patch }} />
      </div>
      <Note>{t("Daemons take it over while they run. What a host sets itself comes first.")}</Note>
    </Ask>
  );
  return (
    <Section title={title} aside={isRoot && review}>
      <SimpleGrid cols={{ base: 1, xs: 2, lg: 4 }}>
        {keys.map((key) => (
          <TextInput
            key={key}
            label={key}
            description={HINTS[key]}
            placeholder={t("not set")}
            readOnly={!isRoot}
            value={typed[key] ?? before[key] ?? ""}
            onChange={({ target }) => setTyped({ ...typed, [key]: target.value })}
          />
        ))}
      </SimpleGrid>
    </Section>
  );
}
