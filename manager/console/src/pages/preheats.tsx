import { Alert, Box, Button, Group, NativeSelect, Text, TextInput } from "@mantine/core";
import { useState } from "react";
import { Link, useLocation } from "wouter";
import { ONCE, change, query, useMay, useLive, useOverview, usePaged, useParam } from "../api";
import { bytes, date, duration, percent, sum } from "../format";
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
function scopeOf({ args: { ips, count, percentage, scope } }: Pick<Job, "args">) {
  if (ips) return t("Named peers: {0}", ips.length);
  if (count) return scope === "all_seed_peers" ? t("{0} of the seeds", count) : t("{0} of the nodes", count);
  return percentage ? t("{0} % of the nodes", percentage) : SCOPES[scope];
}
const tookOf = (job: Job) => (job.state === "PENDING" ? "–" : duration(Date.parse(job.updated_at) - Date.parse(job.created_at)));

function useBegin() {
  const [, navigate] = useLocation();
  return async (args: object, clusters: number[]) => {
    const job = await change<Job>("POST", "jobs", { type: "preheat", args, scheduler_cluster_ids: clusters });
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
                      <To href={`/preheats/${row.id}`}>{row.args.url}</To>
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
  const { url, platform, cluster, scope, share, count } = fields;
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
    await change("POST", "schedules", { cron: cron.trim(), image: url, platform, ...aim, clusters: names });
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
                : () => begin({ url, type: isFiles ? "file" : "image", platform, ...aim }, cluster ? [Number(cluster)] : [])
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
            {!isFiles && <PlatformInput {...bound("platform")} />}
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
            <TextInput
              label={t("Times (UTC)")}
              placeholder="0 3 * * *"
              description={t("A five-field cron schedule, for images only. Leave it empty to preheat once, now.")}
              disabled={isFiles}
              value={cron}
              onChange={({ target }) => setCron(target.value)}
            />
            {named ? (
              <Loaded of={image}>{estimate}</Loaded>
            ) : (
              <Button {...QUIET} disabled={!url || isFiles} onClick={() => setNamed(`images?${query({ name: url, platform })}`)}>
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
  }));
  return peers.sort((a, b) => Number(b.failed) - Number(a.failed) || a.bytes - b.bytes);
}

export function PreheatPage({ params: { id } }: { params: { id: string } }) {
  const path = `jobs/${Number(id)}`;
  const live = useLive<Job>(path, { refreshInterval: whileUnderWay });
  const [job, begin, mayWrite] = [live.data, useBegin(), useMay("write jobs")];
  const progress = job?.progress ?? { layers: [], placements: [], missed: [] };
  const [peers, size] = [byPeer(progress), sum(progress.layers, (layer) => layer.size)];
  const page = useCut(peers);
  const [, navigate] = useLocation();
  const retry = job?.state === "FAILURE" && (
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
              job.args,
              job.scheduler_clusters.map(({ id }) => id),
            )
          }
        >
          <Text>
            {t("Preheats the same name and scope again, with the stored registry login. Peers download only missing data.")}
          </Text>
        </Ask>
      )
    );
  return (
    <Page
      title={t("Preheat {0}", id)}
      about={job && (job.args.type ? job.args.url : `${job.args.url} · ${job.args.platform}`)}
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
                    size * peers.length,
                  ),
                ],
                [
                  t("Peers done"),
                  `${peers.filter((peer) => peer.done).length} / ${peers.length + progress.missed.length}`,
                  scopeOf(job),
                ],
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
                        row.offline_since ? <OfflineSince at={row.offline_since} /> : t("Connected after the preheat began"),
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
                  [t("State"), (peer) => stateOf({ state: peer.failed ? "FAILURE" : peer.done ? "SUCCESS" : job.state })],
                  [
                    job.args.type ? t("Files") : t("Layers"),
                    ({ rows }) => (
                      <Strip cells={rows.map(shareOf)} label={rows.map((row) => percent(shareOf(row), 1)).join(", ")} />
                    ),
                  ],
                  [t("Present"), (peer) => percent(peer.bytes, size)],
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
