import { Alert, Box, Button, Group, NativeSelect, Text, TextInput } from "@mantine/core";
import { useState } from "react";
import { Link, useLocation } from "wouter";
import { ONCE, change, query, useMay, useLive, useOverview, usePaged, useParam } from "../api";
import { bytes, date, duration, percent, short, sum } from "../format";
import { t } from "../i18n";
import { PlatformInput, namesFiles } from "./images";
import { useClusterChoices } from "./peers";
import { Schedules } from "./schedules";
import { Ask, Form, QUIET } from "../parts/forms";
import { Dot, Figures, Loaded, Page, Rows, Section, To, ToPeer, type Tone, useCut } from "../parts/layout";
import { OfflineSince } from "../parts/offline";
import { Strip } from "../parts/traffic";
import type { Image, Job, LiveCluster, Placement } from "../types";

const SCOPES: Record<string, string> = {
  single_seed_peer: t("One seed"),
  all_seed_peers: t("All seeds"),
  all_peers: t("All nodes and seeds"),
  share: t("A share of the nodes"),
  count: t("A number of nodes"),
  ips: t("Named peers"),
};
const STATES: Record<Job["state"], [Tone, string]> = {
  PENDING: ["seed", t("Running")],
  SUCCESS: ["node", t("Done")],
  FAILURE: ["failed", t("Failed")],
};

const stateOf = ({ state }: Pick<Job, "state">) => <Dot tone={STATES[state][0]}>{STATES[state][1]}</Dot>;
const isRemoval = (job?: Job) => job?.type === "delete_task";
const scopeOf = ({ args }: Pick<Job, "args">) => (args.selector ? `${peersOf(args)} · ${args.selector}` : peersOf(args));
function peersOf({ ips, count, percentage, scope }: Job["args"]) {
  if (ips) return t("Named peers: {0}", ips.length);
  if (count) return scope === "all_seed_peers" ? t("{0} of the seeds", count) : t("{0} of the nodes", count);
  return percentage ? t("{0} % of the nodes", percentage) : SCOPES[scope];
}
const tookOf = (job: Job) => (job.state === "PENDING" ? "–" : duration(Date.parse(job.updated_at) - Date.parse(job.created_at)));

function useBegin() {
  const [, navigate] = useLocation();
  return async (args: object, clusters: number[], type: Job["type"] = "preheat") => {
    const job = await change<Job>("POST", "jobs", { type, args, scheduler_cluster_ids: clusters });
    navigate(`/preheats/${job.id}`);
  };
}

export function PreheatsPage() {
  const jobs = usePaged<Job[]>("jobs");
  return (
    <Page
      title={t("Preheats")}
      about={t("Download images, models and files to the nodes before they are needed.")}
      actions={
        useMay("write jobs") && (
          <Button component={Link} href="/preheats/new">
            {t("New preheat")}
          </Button>
        )
      }
    >
      <Schedules scopeOf={scopeOf} />
      <Section>
        <Loaded of={jobs}>
          {(rows) => (
            <Rows
              rows={rows}
              total={jobs.total}
              empty={t("Nothing has been preheated yet.")}
              columns={[
                ["#", (row) => row.id],
                [
                  t("Content"),
                  (row) => (
                    <div className="wrap">
                      <To href={`/preheats/${row.id}`}>{isRemoval(row) ? t("Removal of {0}", row.args.url) : row.args.url}</To>
                    </div>
                  ),
                ],
                [t("State"), stateOf],
                [t("Where"), scopeOf],
                [t("Created"), (row) => date(row.created_at)],
                [t("Duration"), tookOf],
              ]}
            />
          )}
        </Loaded>
      </Section>
    </Page>
  );
}

export function NewPreheatPage() {
  const [fields, setFields] = useState({
    url: useParam("image")[0],
    platform: useParam("platform")[0],
    cluster: "",
    scope: "all_peers",
    share: "25",
    count: "1",
  });
  const [named, setNamed] = useState<string | null>(null);
  const bound = (key: keyof typeof fields) => ({
    value: fields[key],
    onChange: ({ target }: { target: { value: string } }) => {
      setFields({ ...fields, [key]: target.value.trim() });
      if (key === "url" || key === "platform") setNamed(null);
    },
  });
  const [[listed, setListed], [cron, setCron], [, navigate]] = [useState(""), useState(""), useLocation()];
  const [labels, setLabels] = useState("");
  const { url, platform, cluster, scope, share, count } = fields;
  const selector = scope === "ips" ? "" : labels.trim();
  const isFiles = namesFiles(url);
  const isScheduled = !isFiles && cron.trim() !== "";
  const ips = listed.split(/[\s,]+/).filter(Boolean);
  const aim = { share: { scope: `${share}%` }, count: { count: Number(count) }, ips: { ips } }[scope] ?? { scope };
  const [begin, image] = [useBegin(), useLive<Image>(named, ONCE)];
  const clusters = useOverview().data?.clusters.filter(({ id }) => !cluster || id === Number(cluster)) ?? [];
  const targets = ({ seeds, nodes }: LiveCluster) =>
    ({
      single_seed_peer: Math.min(1, seeds.count),
      all_seed_peers: seeds.count,
      all_peers: seeds.count + nodes.count,
      count: Math.min(Number(count), nodes.count),
    })[scope] ?? Math.ceil((nodes.count * Number(share)) / 100);
  const schedule = async () => {
    const names = cluster ? clusters.map(({ name }) => name) : [];
    await change("POST", "schedules", { cron: cron.trim(), image: url, platform, selector, ...aim, clusters: names });
    navigate("/preheats");
  };
  const estimate = ({ layers }: Image) => {
    const [size, peers] = [sum(layers, (layer) => layer.size), scope === "ips" ? ips.length : sum(clusters, targets)];
    return (
      <Alert>
        {t(
          "Layers: {0}, {1}. Peers: {2}. Up to about {3} will be transferred; cached data is skipped.",
          layers.length,
          bytes(size),
          peers,
          bytes(size * peers),
        )}
      </Alert>
    );
  };
  return (
    <Page title={t("New preheat")}>
      <Box maw={640}>
        <Section>
          <Form
            verb={isScheduled ? t("Schedule") : t("Start")}
            submit={
              isScheduled
                ? schedule
                : () =>
                    begin({ url, type: isFiles ? "file" : "image", platform, selector, ...aim }, cluster ? [Number(cluster)] : [])
            }
          >
            <TextInput
              label={t("Image, model or URL")}
              placeholder="registry.example/app:1.2"
              description={
                isFiles
                  ? t("Models (hf://ORG/NAME) and URLs must be public. For private ones, run d7y preheat.")
                  : t("An image, hf://ORG/NAME or an https:// URL. A private image needs a login on the Registries page.")
              }
              required
              {...bound("url")}
            />
            {!isFiles && <PlatformInput placeholder={t("each node's own")} {...bound("platform")} />}
            <NativeSelect label={t("Cluster")} data={useClusterChoices()} {...bound("cluster")} />
            <NativeSelect
              label={t("Where")}
              data={Object.entries(SCOPES).map(([value, label]) => ({ value, label }))}
              {...bound("scope")}
            />
            {scope === "share" && <TextInput type="number" min={1} max={100} label={t("Percent")} required {...bound("share")} />}
            {scope === "count" && (
              <TextInput type="number" min={1} label={t("Nodes of each cluster")} required {...bound("count")} />
            )}
            {scope === "ips" && (
              <TextInput
                label={t("Addresses or names")}
                placeholder="10.0.0.7, gpu-3"
                required
                pattern=".*[^\s,].*"
                value={listed}
                onChange={({ target }) => setListed(target.value)}
              />
            )}
            {scope !== "ips" && (
              <TextInput
                label={t("Node selector")}
                placeholder="accelerator=gpu"
                description={t("Labels in the syntax of kubectl get -l. Leave it empty for all nodes.")}
                value={labels}
                onChange={({ target }) => setLabels(target.value)}
              />
            )}
            <TextInput
              label={t("Times (UTC)")}
              placeholder="0 3 * * *"
              description={t("A five-field cron schedule, for images only. Leave it empty to preheat once, now.")}
              disabled={isFiles}
              value={cron}
              onChange={({ target }) => setCron(target.value)}
            />
            {named && !selector ? (
              <Loaded of={image}>{estimate}</Loaded>
            ) : (
              <Button
                {...QUIET}
                disabled={!url || isFiles || selector !== ""}
                onClick={() => setNamed(`images?${query({ name: url, platform })}`)}
              >
                {t("Estimate")}
              </Button>
            )}
          </Form>
        </Section>
      </Box>
    </Page>
  );
}

const shareOf = (row: Placement) => (row.state === "done" ? 1 : row.bytes_total && row.bytes_done / row.bytes_total);

/** Those who failed first, then the slowest. */
function byPeer({ layers, placements }: NonNullable<Job["progress"]>) {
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
    bytes: sum(rows, (row) => shareOf(row) * layers[row.layer].size),
    // Peers of different platforms get different layers.
    size: sum(rows, (row) => layers[row.layer].size),
    freed: sum(rows, (row) => row.bytes_done),
  }));
  return peers.sort((a, b) => Number(b.failed) - Number(a.failed) || a.bytes - b.bytes);
}

type JobPeer = ReturnType<typeof byPeer>[number];

/** A job may end before its slower peers. Their progress is not recorded after that. */
function peerStateOf({ done, failed }: JobPeer, job: Job) {
  if (done || failed) return stateOf({ state: failed ? "FAILURE" : "SUCCESS" });
  return job.state === "PENDING" ? stateOf(job) : <Dot tone="step">{t("Unfinished when the job ended")}</Dot>;
}

function aboutOf({ args, platforms }: Job) {
  const named = args.type || args.own_platforms ? [] : [args.platform];
  const resolved = platforms.map(({ platform, manifest }) => `${platform ?? ""} ${short(manifest)}`.trim());
  return [args.url, ...(resolved.length ? resolved : named)].join(" · ");
}

export function PreheatPage({ params: { id } }: { params: { id: string } }) {
  const path = `jobs/${Number(id)}`;
  const live = useLive<Job>(path, { refreshInterval: whileUnderWay });
  const [job, begin, mayWrite] = [live.data, useBegin(), useMay("write jobs")];
  const progress = job?.progress ?? { layers: [], placements: [], missed: [] };
  const [peers, size] = [byPeer(progress), sum(progress.layers, (layer) => layer.size)];
  const doneCount = job?.holders ? job.holders.seeds + job.holders.nodes : peers.filter((peer) => peer.done).length;
  const page = useCut(peers);
  const [, navigate] = useLocation();
  const retry = job?.state === "FAILURE" && !isRemoval(job) && (
    <Ask
      verb={t("Retry the failed ones")}
      submit={async () => navigate(`/preheats/${(await change<Job>("POST", `${path}/retry`, {})).id}`)}
    >
      <Text>{t("Preheats the same layers again on the peers that failed or did not finish.")}</Text>
    </Ask>
  );
  const action =
    job?.state === "PENDING" ? (
      <Ask key="stop" verb={t("Stop")} look={QUIET} danger submit={() => change("DELETE", path)}>
        <Text>{t("Peers keep what they have downloaded.")}</Text>
      </Ask>
    ) : (
      job && (
        <Ask
          key="again"
          verb={t("Run again")}
          look={QUIET}
          submit={() =>
            begin(
              { ...job.args, platform: job.args.own_platforms ? "" : job.args.platform },
              job.scheduler_clusters.map(({ id }) => id),
              job.type,
            )
          }
        >
          <Text>
            {isRemoval(job)
              ? t("Removes the content from the same peers again. Content that is in use stays.")
              : t("Preheats the same name and scope again, with the stored registry login. Peers download only missing data.")}
          </Text>
        </Ask>
      )
    );
  return (
    <Page
      title={t(isRemoval(job) ? "Removal {0}" : "Preheat {0}", id)}
      about={job && aboutOf(job)}
      actions={
        mayWrite && (
          <Group gap="xs">
            {retry}
            {action}
          </Group>
        )
      }
    >
      <Loaded of={live}>
        {(job) => (
          <>
            {job.note && <Alert color={job.state === "FAILURE" ? "red" : undefined}>{job.note}</Alert>}
            <Figures
              figures={[
                [
                  t("State"),
                  STATES[job.state][1],
                  percent(
                    sum(peers, (peer) => peer.bytes),
                    sum(peers, (peer) => peer.size),
                  ),
                ],
                [t("Peers done"), `${doneCount} / ${peers.length + progress.missed.length}`, scopeOf(job)],
                [t("Size"), bytes(size), t(job.args.type ? "files: {0}" : "layers: {0}", progress.layers.length)],
                [t("Duration"), tookOf(job), date(job.created_at)],
              ]}
            />
            {progress.missed.length > 0 && (
              <Section title={t("Not reached")}>
                <Rows
                  rows={progress.missed}
                  columns={[
                    [t("Name"), (row) => row.peer],
                    [
                      t("State"),
                      (row) =>
                        row.offline_since ? (
                          <OfflineSince at={row.offline_since} />
                        ) : (
                          (row.reason ?? t("Connected after the preheat began"))
                        ),
                    ],
                  ]}
                />
              </Section>
            )}
            <Section
              title={t("Progress")}
              aside={
                size > 0 && (
                  <Text size="sm">
                    <To href={`/images?job=${job.id}`}>{t("Show current copies")}</To>
                  </Text>
                )
              }
            >
              <Rows
                {...page}
                columns={[
                  [t("Name"), ({ rows: [first] }) => <ToPeer cluster={first.scheduler_cluster_id} name={first.peer} />],
                  [t("State"), (peer) => peerStateOf(peer, job)],
                  [
                    job.args.type ? t("Files") : t("Layers"),
                    ({ rows }) => (
                      <Strip cells={rows.map(shareOf)} label={rows.map((row) => percent(shareOf(row), 1)).join(", ")} />
                    ),
                  ],
                  isRemoval(job)
                    ? [t("Freed"), (peer) => bytes(peer.freed)]
                    : [t("Present"), (peer) => percent(peer.bytes, peer.size)],
                  [t("Note"), ({ rows }) => <div className="wrap">{rows.find((row) => row.error)?.error}</div>],
                ]}
              />
            </Section>
          </>
        )}
      </Loaded>
    </Page>
  );
}

const whileUnderWay = (last?: { data: Job }) => (!last || last.data.state === "PENDING" ? 2000 : 0);
