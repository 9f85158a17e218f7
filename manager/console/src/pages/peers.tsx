import { Alert, Group, NativeSelect } from "@mantine/core";
import { query, useLive, useOverview, usePaged, useParam } from "../api";
import { bytes, date, percent, rate, short } from "../format";
import { t } from "../i18n";
import { Checks, Doctor } from "../parts/checks";
import { SlowestStart } from "../parts/cold-starts";
import { Dot, Figures, Loaded, Note, Page, Rows, Search, Section, To, ToPeer, useCut } from "../parts/layout";
import { OfflinePeers, OfflineSince, useOffline } from "../parts/offline";
import { Health, Problems, SchedulerProblems, causeOf, useUnknownClusters } from "../parts/problems";
import { TENURE } from "../parts/tenure";
import { Legend, Shares, Strip, received } from "../parts/traffic";
import { Waterfall } from "../parts/waterfall";
import type { Inspected, Peer, Start, Task } from "../types";

export const roleOf = (peer: { is_seed: boolean }) => (peer.is_seed ? t("Seed") : t("Node"));

export function useClusterChoices() {
  const clusters = useOverview().data?.clusters ?? [];
  return [{ value: "", label: t("All clusters") }, ...clusters.map(({ id, name }) => ({ value: String(id), label: name }))];
}

export function PeersPage() {
  const [[search], [cluster, setCluster], [sort, setSort]] = [useParam("search"), useParam("cluster"), useParam("sort")];
  const [peers, clusters] = [usePaged<Peer[]>("live/peers", { search, cluster, sort }), useClusterChoices()];
  const [version, [unknown]] = [useOverview().data?.version, useUnknownClusters(cluster)];
  const advice = t("No peer is connected. On each node: d7y setup node --manager {0}", location.hostname);
  const orders = {
    "": t("State"),
    name: t("Name"),
    store: t("Cache"),
    download: t("Receiving now"),
    upload: t("Sending now"),
    waiting: t("Waiting reads"),
    cold_start: t("Slowest start"),
  };
  return (
    <Page title={t("Peers")} about={t("Nodes and seeds, connected or offline.")} actions={<Legend />}>
      <SchedulerProblems only={cluster} />
      <OfflinePeers search={search} cluster={cluster} />
      <Section>
        <Group>
          <Search hint={t("Name, address or version")} />
          <NativeSelect
            label={t("Cluster")}
            data={clusters}
            value={cluster}
            onChange={({ target }) => setCluster(target.value)}
          />
          <NativeSelect
            label={t("Sort by")}
            data={Object.entries(orders).map(([value, label]) => ({ value, label }))}
            value={sort}
            onChange={({ target }) => setSort(target.value)}
          />
        </Group>
        <Loaded of={peers}>
          {(rows) => (
            <Rows
              rows={rows}
              total={peers.total}
              empty={unknown ? t("Unknown: {0}", causeOf(unknown)) : search || !version ? undefined : advice}
              columns={[
                [t("Name"), (row) => <ToPeer cluster={row.cluster_id} name={row.name} />],
                [
                  t("State"),
                  (row) => (row.vitals?.version ? <Health problems={row.problems} /> : <Dot tone="step">{t("Unknown")}</Dot>),
                ],
                [t("Role"), roleOf],
                [t("Cluster"), (row) => clusters.find(({ value }) => value === String(row.cluster_id))?.label, "minor"],
                [
                  t("Version"),
                  ({ vitals }) =>
                    vitals?.version && version && vitals.version !== version ? (
                      <Dot tone="origin">{t("{0} (differs from the manager)", vitals.version)}</Dot>
                    ) : (
                      vitals?.version
                    ),
                  "minor",
                ],
                [
                  t("Cache"),
                  ({ vitals }) => vitals?.version && `${bytes(vitals.store_bytes)} / ${bytes(vitals.store_limit_bytes)}`,
                ],
                [t("Receiving now"), (row) => row.vitals?.version && rate(received(row.per_second))],
                [t("Sending now"), (row) => row.vitals?.version && rate(row.per_second?.uploaded_bytes), "minor"],
                [t("Waiting reads"), (row) => row.vitals?.version && row.vitals.waiting_reads, "minor"],
                [t("Slowest start"), (row) => <SlowestStart counts={row.vitals?.cold_starts} />, "minor"],
                [t("From"), (row) => <Shares traffic={row.vitals?.traffic} />, "minor"],
              ]}
            />
          )}
        </Loaded>
      </Section>
    </Page>
  );
}

export function PeerPage() {
  const [[cluster], [name]] = [useParam("cluster"), useParam("name")];
  return /^\d{1,15}$/.test(cluster) && name ? (
    <OnePeer id={String(Number(cluster))} name={name} />
  ) : (
    <Page title={t("Page not found")} />
  );
}

/** `id` is that of the peer's cluster. */
function OnePeer({ id, name }: { id: string; name: string }) {
  const [[unknown], offline] = [useUnknownClusters(id), useOffline({ name, cluster_id: id }).data?.[0]];
  const live = useLive<Inspected>(offline ? null : `live/peers/${id}/${encodeURIComponent(name)}`);
  if (offline)
    return (
      <Page title={name} about={offline.address}>
        <SchedulerProblems only={id} />
        <Section title={t("State")}>
          {unknown?.schedulers.length === 0 ? t("Unknown: {0}", causeOf(unknown)) : <OfflineSince at={offline.offline_since} />}
        </Section>
      </Page>
    );
  return (
    <Page
      title={name}
      about={
        live.data && [roleOf(live.data), live.data.address, live.data.zone, live.data.vitals?.version].filter(Boolean).join(" · ")
      }
      actions={<Legend />}
    >
      <SchedulerProblems only={id} />
      <Loaded of={live}>
        {({ vitals, problems, ...peer }) => (
          <>
            <Problems cluster={{ id: peer.cluster_id, name, problems, problem_count: problems.length }} />
            {vitals?.version && (
              <Figures
                figures={[
                  [
                    t("Receiving now"),
                    rate(received(peer.per_second)),
                    t("{0} since it started", bytes(received(vitals.traffic))),
                  ],
                  [
                    t("Sending now"),
                    rate(peer.per_second?.uploaded_bytes),
                    t("{0} since it started", bytes(vitals.traffic?.uploaded_bytes)),
                  ],
                  [t("Cache"), bytes(vitals.store_bytes), t("limit {0}", bytes(vitals.store_limit_bytes))],
                  [t("Waiting reads"), vitals.waiting_reads],
                ]}
              />
            )}
            {peer.parents.length > 0 && (
              <Group gap="xs" fz="sm">
                <Note>{t("Downloads from")}</Note>
                {peer.parents.map((name) => (
                  <ToPeer key={name} cluster={peer.cluster_id} name={name} />
                ))}
              </Group>
            )}
            {peer.silent ? (
              <Alert color="red">{t("Unknown: {0}", peer.silent)}</Alert>
            ) : (
              <>
                {(peer.starts || !peer.is_seed) && (
                  <Section title={t("Container starts")}>
                    <Starts starts={peer.starts} />
                  </Section>
                )}
                <Tasks tasks={peer.tasks} count={peer.task_count ?? peer.tasks.length} other={peer.other_bytes} />
              </>
            )}
            <Checks peer={{ vitals, problems, ...peer }} />
            {!peer.silent && <Doctor said={peer.doctor} />}
          </>
        )}
      </Loaded>
    </Page>
  );
}

function Starts({ starts }: { starts: Start[] | null }) {
  const [chosen, choose] = useParam("start");
  if (!starts) return <Note>{t("Its snapshotter does not answer, or it has none.")}</Note>;
  if (starts.length === 0) return <Note>{t("No container has started lazily since its snapshotter began.")}</Note>;
  const key = (start: Start) => `${start.container}@${start.unixMs}`;
  const label = (start: Start) => `${date(start.unixMs)} · ${start.image} · ${start.container.split("/").at(-1)?.slice(0, 12)}`;
  const start = starts.find((start) => key(start) === chosen) ?? starts[0];
  return (
    <>
      {chosen && chosen !== key(start) && <Alert>{t("That start is no longer recorded. The latest one is shown.")}</Alert>}
      <NativeSelect
        aria-label={t("Container")}
        data={starts.map((start) => ({ value: key(start), label: label(start) }))}
        value={key(start)}
        onChange={({ target }) => choose(target.value)}
      />
      <Waterfall start={start} />
    </>
  );
}

function Tasks({ tasks, count, other }: { tasks: Task[]; count: number; other: number | null }) {
  return (
    <Section
      title={t("Layers and files")}
      aside={count > tasks.length && <Note>{t("the {0} most recently used of {1}", tasks.length, count)}</Note>}
    >
      <Rows
        {...useCut(tasks)}
        columns={[
          [t("Task"), (row) => <To href={`/images?${query({ name: row.id })}`}>{short(row.id)}</To>],
          [t("Origin"), (row) => <div className="wrap narrow">{row.is_layer ? row.name : t("file from {0}", row.name)}</div>],
          [t("Size"), (row) => bytes(row.bytes), "minor"],
          [t("In the cache"), (row) => (row.kept_bytes === null ? t("Unknown") : bytes(row.kept_bytes))],
          [
            t("Pieces"),
            (row) => <Strip cells={row.strip.map((share) => share / 100)} label={`${row.pieces_present} / ${row.pieces}`} />,
            "minor",
          ],
          [t("Present"), (row) => percent(row.pieces_present, row.pieces)],
          [t("From"), (row) => <Shares traffic={row.traffic} />, "minor"],
          ...TENURE,
        ]}
      />
      {!!other && (
        <Note>{t("Unfinished downloads, small files and other data take another {0} of the cache.", bytes(other))}</Note>
      )}
    </Section>
  );
}
