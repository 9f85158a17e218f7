import { Grid, Group } from "@mantine/core";
import { useElementSize } from "@mantine/hooks";
import { useState } from "react";
import { query, useLive } from "../api";
import { bytes, clock, percent, rate, sum } from "../format";
import { t } from "../i18n";
import { ColdStarts } from "./cold-starts";
import { Dot, Figures, Loaded, Note, Section } from "./layout";
import { causeOf } from "./problems";
import { Zones } from "./zones";
import type { CountedCluster, LiveCluster, Sample, Traffic } from "../types";

export const SOURCES = { origin: t("Origins"), seed: t("Seeds"), node: t("Nodes") };
const TONES = ["origin", "seed", "node"] as const;

export const received = (traffic?: Traffic | null) =>
  traffic ? traffic.origin_bytes + traffic.seed_bytes + traffic.node_bytes : 0;

export function Legend() {
  return (
    <Group gap="md">
      {TONES.map((tone) => (
        <Dot key={tone} tone={tone}>
          {SOURCES[tone]}
        </Dot>
      ))}
    </Group>
  );
}

/** From where bytes came. */
export function Shares({ traffic }: { traffic?: Traffic | null }) {
  if (!traffic) return t("Unknown");
  const of = (tone: (typeof TONES)[number]) => traffic[`${tone}_bytes`];
  const label = TONES.map((tone) => `${SOURCES[tone]} ${bytes(of(tone))}`).join(", ");
  return (
    <div className="track" role="img" aria-label={label} title={label}>
      {TONES.map((tone) => (
        <div key={tone} style={{ flex: of(tone), background: `var(--${tone})` }} />
      ))}
    </div>
  );
}

/** Stretches of a task, or layers of an image: each as dark as it is present, 0 to 1. */
export function Strip({ cells, label }: { cells: number[]; label: string }) {
  return (
    <div className="track" role="img" aria-label={label} title={label} style={{ gap: cells.length > 32 ? 0 : 1, width: 192 }}>
      {cells.map((share, place) => (
        <div key={place} style={{ flex: 1, background: "var(--mantine-color-cyan-7)", opacity: share && 0.2 + 0.8 * share }} />
      ))}
    </div>
  );
}

/** Compares bytes at the origin with bytes at the origin. Between peers, a layer travels in another form and size. */
function saved(clusters: CountedCluster[]): [share: string, note: string] {
  const plain = sum(clusters, ({ nodes }) => nodes.traffic.plain_pull_bytes);
  const sent = sum(clusters, ({ seeds, nodes }) => seeds.traffic.origin_bytes + nodes.traffic.origin_bytes);
  return [percent(Math.max(0, plain - sent), plain), t("{0} read from origins, {1} with plain pulls", bytes(sent), bytes(plain))];
}

/** Figures, throughput and flow of one cluster, or of all. */
export function Dashboard({ clusters, only }: { clusters: LiveCluster[]; only?: number }) {
  const counted = clusters.filter((cluster): cluster is CountedCluster => !cluster.unknown);
  const missing = clusters.filter((cluster) => cluster.unknown);
  const names = [t("Nodes"), t("Receiving now"), t("Registry traffic saved"), t("Cache")];
  if (counted.length === 0 && missing.length > 0)
    return <Figures figures={names.map((name) => [name, t("Unknown"), causeOf(missing[0])])} />;
  return (
    <>
      {missing.length > 0 && (
        <Note>
          {t("The figures leave out these clusters: {0}", missing.map((row) => `${row.name} (${causeOf(row)})`).join(", "))}
        </Note>
      )}
      <Totals clusters={counted} only={only} />
    </>
  );
}

function Totals({ clusters, only }: { clusters: CountedCluster[]; only?: number }) {
  const all = clusters.flatMap((cluster) => [cluster.seeds, cluster.nodes]);
  const history = useLive<Sample[]>(`live/throughput?${query({ cluster: only ?? "" })}`);
  return (
    <>
      <Figures
        figures={[
          [
            t("Nodes"),
            sum(clusters, (cluster) => cluster.nodes.count).toLocaleString(),
            t(
              "seeds: {0}, schedulers: {1}, offline: {2}",
              sum(clusters, (cluster) => cluster.seeds.count),
              sum(clusters, (cluster) => cluster.schedulers.length),
              sum(clusters, (cluster) => cluster.offline),
            ),
          ],
          [
            t("Receiving now"),
            rate(sum(all, (peers) => received(peers.per_second))),
            t("{0} of it from origins", rate(sum(all, (peers) => peers.per_second.origin_bytes))),
          ],
          [t("Registry traffic saved"), ...saved(clusters)],
          [t("Cache"), bytes(sum(all, (peers) => peers.store_bytes)), t("on the connected peers")],
        ]}
      />
      <Grid>
        <Grid.Col span={{ base: 12, lg: 8 }}>
          <Section title={t("Throughput by source")} aside={<Legend />}>
            <Loaded of={history}>{(samples) => <Throughput samples={samples} />}</Loaded>
          </Section>
        </Grid.Col>
        <Grid.Col span={{ base: 12, lg: 4 }}>
          <Section title={t("Traffic flow")}>
            <Flow clusters={clusters} />
          </Section>
        </Grid.Col>
      </Grid>
      <Zones clusters={clusters} />
      <ColdStarts clusters={clusters} only={only} />
    </>
  );
}

const [HEIGHT, LEFT, TOP, BOTTOM] = [240, 68, 24, 216];
const SAMPLE_MS = 5000;

/** Stacked bars, one a sample. */
function Throughput({ samples }: { samples: Sample[] }) {
  const { ref, width: measured } = useElementSize();
  const width = Math.max(measured, 4 * LEFT);
  const [pointer, setPointer] = useState<number>();
  const end = samples.at(-1)?.[0] ?? Date.now();
  const span = Math.min(3_600_000, Math.max(120_000, end - (samples[0]?.[0] ?? end) + SAMPLE_MS));
  const shown = samples.filter(([at]) => at - SAMPLE_MS >= end - span);
  const upTo = (sample: Sample, sources: number) => sum(sample.slice(1, 1 + sources), Number);
  const peak = Math.max(0, ...shown.map((sample) => upTo(sample, 3)));
  const most = Math.max(1e6, peak);
  const unit = 10 ** Math.floor(Math.log10(most));
  const top = Math.ceil(most / unit) * unit;
  const x = (at: number) => width - ((end - at) / span) * (width - LEFT);
  const y = (value: number) => BOTTOM - (value / top) * (BOTTOM - TOP);
  const bars = (place: number) =>
    shown.map(
      (sample) =>
        `M${x(sample[0] - SAMPLE_MS)} ${y(upTo(sample, place))}H${x(sample[0])}V${y(upTo(sample, place + 1))}H${x(sample[0] - SAMPLE_MS)}z`,
    );
  const pointed = shown.find(([at]) => pointer && x(at - SAMPLE_MS) <= pointer && pointer <= x(at));
  return (
    <div ref={ref} style={{ height: HEIGHT }}>
      <svg
        className="chart"
        width="100%"
        height={HEIGHT}
        role="img"
        aria-label={t("Peak of {0} since {1}", rate(peak), clock(end - span))}
        onPointerMove={(event) => setPointer(event.clientX - event.currentTarget.getBoundingClientRect().left)}
        onPointerLeave={() => setPointer(undefined)}
      >
        {[0, 0.5, 1].map((share, place) => (
          <g key={share}>
            <path d={`M${LEFT} ${y(share * top)}H${width}`} stroke="var(--track)" />
            <text x={LEFT - 8} y={y(share * top) + 4} textAnchor="end">
              {rate(share * top)}
            </text>
            <text x={x(end - share * span)} y={HEIGHT - 4} textAnchor={(["end", "middle", "start"] as const)[place]}>
              {clock(end - share * span)}
            </text>
          </g>
        ))}
        {TONES.map((tone, place) => (
          <path key={tone} d={bars(place).join("")} fill={`var(--${tone})`} />
        ))}
        {pointed && (
          <text x={width} y={12} textAnchor="end">
            {clock(pointed[0])}
            {TONES.map((tone, place) => (
              <tspan key={tone}>
                <tspan fill={`var(--${tone})`}> ● </tspan>
                {rate(pointed[place + 1])}
              </tspan>
            ))}
          </text>
        )}
      </svg>
    </div>
  );
}

/** By role, so that it reads the same with two nodes and with thousands. */
function Flow({ clusters }: { clusters: CountedCluster[] }) {
  const edges = (
    [
      ["origin", "seeds", "M160 36V102", 176, 74],
      ["seed", "nodes", "M160 138V204", 176, 168],
      ["origin", "nodes", "M112 18C50 18 50 222 112 222", 0, 124],
      ["node", "nodes", "M208 211C262 196 262 244 208 231", 262, 226],
    ] as const
  ).map(([from, to, path, x, y]) => ({
    from,
    to,
    path,
    x,
    y,
    count: sum(clusters, (cluster) => cluster[to].traffic[`${from}_bytes`]),
  }));
  const most = Math.max(1, ...edges.map((edge) => edge.count));
  const label = edges.map(
    ({ from, to, count }) => `${SOURCES[from]} → ${to === "seeds" ? SOURCES.seed : SOURCES.node}: ${bytes(count)}`,
  );
  return (
    <svg className="chart" viewBox="0 0 320 240" width="100%" height={HEIGHT} role="img" aria-label={label.join(", ")}>
      {edges.map(({ from, path, x, y, count }) => (
        <g key={path}>
          <path
            d={path}
            fill="none"
            stroke={`var(--${from})`}
            strokeWidth={1 + (11 * count) / most}
            strokeDasharray={count ? undefined : "3 4"}
          />
          <text x={x || 56} y={y} textAnchor={x ? "start" : "end"}>
            {bytes(count)}
          </text>
        </g>
      ))}
      {TONES.map((tone, place) => (
        <g key={tone} transform={`translate(160 ${place * 101 + 1})`}>
          <rect
            x={-50}
            width={100}
            height={36}
            rx={8}
            fill="var(--mantine-color-body)"
            stroke={`var(--${tone})`}
            strokeWidth={2}
          />
          <text className="strong" y={23} textAnchor="middle">
            {SOURCES[tone]}
          </text>
        </g>
      ))}
    </svg>
  );
}
