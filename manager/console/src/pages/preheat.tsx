import { Alert, Text } from "@mantine/core";
import { change, isRefusal, useLive, useMay, useMayChange } from "../api";
import { bytes, date, duration, percent, rate, short, sum } from "../format";
import { t } from "../i18n";
import { Ask, QUIET } from "../parts/forms";
import { isRemoval, scopeOf, useJobClusters, useStartJob } from "../parts/jobs";
import { Dot, Figures, Loaded, Page, Rows, Section, To, ToPeer, useCut } from "../parts/layout";
import { OfflineSince } from "../parts/offline";
import { OUTCOMES, OutcomeBadge } from "../parts/outcome";
import { RemoveButton } from "../parts/removal";
import { Strip } from "../parts/traffic";
import type { Job, Missed, Placement } from "../types";

type Progress = NonNullable<Job["progress"]>;
type JobPeer = ReturnType<typeof byPeer>[number];

const NOTE_COLORS: Partial<Record<Job["outcome"], string>> = { failed: "red", partial: "orange" };
const whileUnderWay = (last?: { data: Job }) => (!last || last.data.outcome === "running" ? 2000 : 0);

export function PreheatPage({ params: { id } }: { params: { id: string } }) {
  const live = useLive<Job & { progress: Progress }>(`jobs/${Number(id)}`, { refreshInterval: whileUnderWay });
  const job = live.data;
  if (isRefusal(live.error, 404)) return <Page title={t("Page not found")} />;
  return (
    <Page
      title={t(isRemoval(job) ? "Removal {0}" : "Preheat {0}", id)}
      about={job && aboutOf(job)}
      actions={job && <Actions {...job} />}
    >
      <Loaded of={live}>
        {(job) => {
          const peers = byPeer(job.progress);
          return (
            <>
              {job.note && <Alert color={NOTE_COLORS[job.outcome]}>{job.note}</Alert>}
              <Summary job={job} progress={job.progress} peers={peers} />
              {job.progress.missed.length > 0 && <NotReached rows={job.progress.missed} />}
              {peers.length > 0 && <Peers job={job} peers={peers} />}
            </>
          );
        }}
      </Loaded>
    </Page>
  );
}

function aboutOf({ args, platforms, bio, user_name: user }: Job) {
  const named = args.type || args.own_platforms ? [] : [args.platform];
  const resolved = platforms.map(({ platform, manifest }) => `${platform ?? ""} ${short(manifest)}`.trim());
  return [args.url, ...(resolved.length ? resolved : named), bio, user && t("Started by {0}", user)].filter(Boolean).join(" · ");
}

function Actions(job: Job) {
  const [start, mayWrite, mayChange] = [useStartJob(), useMay("write jobs"), useMayChange(job.user_id)];
  const [path, { args, type }, ids] = [`jobs/${job.id}`, job, job.scheduler_clusters.map(({ id }) => id)];
  const cluster = useJobClusters().last?.clusters.find(({ id }) => ids.length === 1 && id === ids[0])?.name;
  const { own_platforms, ...asked } = args;
  // A pin in the past would end a newer pin of the same content.
  const pin_until = Date.parse(args.pin_until ?? "") > Date.now() ? args.pin_until : undefined;
  const again = { type, args: { ...asked, platform: own_platforms ? "" : args.platform, pin_until }, scheduler_cluster_ids: ids };
  if (job.outcome === "running")
    return (
      mayChange && (
        <Ask verb={t("Stop")} look={QUIET} danger submit={() => change("DELETE", path)}>
          <Text>{t("Peers keep what they have downloaded.")}</Text>
        </Ask>
      )
    );
  return (
    <>
      {mayChange && job.outcome !== "done" && (
        <Ask key="retry" verb={t("Retry")} submit={() => start({}, `${path}/retry`)}>
          <Text>{t("Starts a job for the peers that this one missed or did not finish.")}</Text>
        </Ask>
      )}
      {(isRemoval(job) ? mayChange : mayWrite) && (
        <Ask key="again" verb={t("Run again")} look={QUIET} submit={() => start(again)}>
          <Text>
            {isRemoval(job)
              ? t("Removes the content from the same peers again. Content that is in use stays.")
              : t("Preheats the same name and scope again, with the stored registry login. Peers download only missing data.")}
          </Text>
        </Ask>
      )}
      {!isRemoval(job) && job.manifest && <RemoveButton url={args.url} type={args.type} owner={job.user_id} cluster={cluster} />}
    </>
  );
}

function Summary({ job, progress, peers }: { job: Job; progress: Progress; peers: JobPeer[] }) {
  const { bytes_done: done, bytes_total: total, bytes_per_second: speed, seconds_left: left, layers, missed } = progress;
  const known = (value: number | null, format: (value: number) => string) => (value === null ? t("Unknown") : format(value));
  const isFetching = job.outcome === "running" && !isRemoval(job);
  const [count, isSized] = [peers.length + missed.length, layers.length > 0 && layers.every(({ size }) => size !== null)];
  const size = t(
    job.args.type ? "Files: {0}, {1}" : "Layers: {0}, {1}",
    layers.length,
    isSized ? bytes(sum(layers, (layer) => layer.size)) : t("Unknown"),
  );
  const figures: Parameters<typeof Figures>[0]["figures"] = [
    [t("State"), OUTCOMES[job.outcome][1], isFetching && total ? percent(done ?? 0, total) : undefined],
    [t("Peers done"), count ? `${peers.filter((peer) => peer.done).length} / ${count}` : "–", scopeOf(job)],
    [
      isRemoval(job) ? t("Freed") : t("On the peers"),
      known(done, bytes),
      isFetching && total ? t("of {0}", bytes(total)) : layers.length ? size : undefined,
    ],
    [t("Duration"), duration(job.duration_ms), date(job.created_at)],
  ];
  if (isFetching)
    figures.splice(3, 0, [
      t("Rate"),
      known(speed, rate),
      t(
        "Time left: {0}",
        known(left, (seconds) => duration(seconds * 1000)),
      ),
    ]);
  return <Figures figures={figures} />;
}

function NotReached({ rows }: { rows: Missed[] }) {
  const stateOf = ({ offline_since: since, reason }: Missed) =>
    since ? <OfflineSince at={since} /> : (reason ?? t("Connected after the preheat began"));
  return (
    <Section title={t("Not reached")}>
      <Rows
        rows={rows}
        columns={[
          [t("Name"), (row) => row.peer],
          [t("State"), stateOf],
        ]}
      />
    </Section>
  );
}

function Peers({ job, peers }: { job: Job; peers: JobPeer[] }) {
  const copies = useMay("read tasks") && job.manifest && (
    <Text size="sm">
      <To href={`/images?job=${job.id}`}>{t("Show current copies")}</To>
    </Text>
  );
  return (
    <Section title={t("Progress")} aside={copies}>
      <Rows
        {...useCut(peers)}
        columns={[
          [t("Name"), ({ rows: [first] }) => <ToPeer cluster={first.scheduler_cluster_id} name={first.peer} />],
          [t("State"), (peer) => peerStateOf(peer, job)],
          [
            job.args.type ? t("Files") : t("Layers"),
            ({ rows }) => (
              <Strip cells={rows.map((row) => row.share)} label={rows.map((row) => percent(row.share, 1)).join(", ")} />
            ),
            "minor",
          ],
          isRemoval(job) ? [t("Freed"), (peer) => bytes(peer.freed)] : [t("Present"), (peer) => percent(peer.bytes, peer.size)],
          [t("Note"), ({ rows }) => <div className="wrap">{rows.find((row) => row.error)?.error}</div>],
        ]}
      />
    </Section>
  );
}

/** Those who failed first, then the slowest. */
function byPeer({ layers, placements }: Progress) {
  const groups = new Map<string, Placement[]>();
  for (const row of placements) {
    const id = `${row.scheduler_cluster_id} ${row.peer}`;
    groups.set(id, [...(groups.get(id) ?? []), row]);
  }
  const peers = [...groups].map(([id, rows]) => ({
    id,
    rows,
    done: rows.every((row) => row.state === "done"),
    failed: rows.some((row) => row.state === "failed"),
    bytes: sum(rows, (row) => row.share * layers[row.layer].size),
    // Peers of different platforms get different layers.
    size: sum(rows, (row) => layers[row.layer].size),
    freed: sum(rows, (row) => row.bytes_done),
  }));
  return peers.sort((a, b) => Number(b.failed) - Number(a.failed) || a.bytes - b.bytes);
}

/** A job may end before its slower peers. Their progress is not recorded after that. */
function peerStateOf({ done, failed }: JobPeer, job: Job) {
  if (done || failed) return <OutcomeBadge outcome={failed ? "failed" : "done"} />;
  return job.outcome === "running" ? (
    <OutcomeBadge outcome="running" />
  ) : (
    <Dot tone="step">{t("Unfinished when the job ended")}</Dot>
  );
}
