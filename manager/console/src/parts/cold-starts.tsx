import { Text } from "@mantine/core";
import { query, useOverview } from "../api";
import { duration, sum } from "../format";
import { t } from "../i18n";
import { Note, Section, To } from "./layout";
import type { CountedCluster } from "../types";

const HEIGHT = 96;

/** A histogram over the nodes of one cluster, or of all. */
export function ColdStarts({ clusters, only }: { clusters: CountedCluster[]; only?: number }) {
  const bounds = useOverview().data?.cold_start_bounds_ms ?? [];
  const counts = [...bounds, Infinity].map((_, place) => sum(clusters, (cluster) => cluster.nodes.cold_starts[place]));
  const [all, most, longest] = [sum(counts, Number), Math.max(...counts), bounds.at(-1) ?? 0];
  const nameOf = (place: number) => classOf(bounds, place);
  const within = (share: number) =>
    nameOf(counts.findIndex((_, place) => sum(counts.slice(0, place + 1), Number) >= share * all));
  const slowest = (
    <Note>
      <To href={`/peers?${query({ cluster: only ?? "", sort: "cold_start" })}`}>{t("The slowest nodes")}</To>
    </Note>
  );
  return (
    <Section title={t("Cold starts")} aside={all > 0 && slowest}>
      {all > 0 ? (
        <>
          <Text size="sm">{t("{0} in total; median {1}, 95th percentile {2}", all, within(0.5), within(0.95))}</Text>
          <div
            className="histogram"
            role="img"
            aria-label={counts.map((count, place) => `${nameOf(place)}: ${count}`).join(", ")}
          >
            {counts.map((count, place) => (
              <div key={place} title={`${nameOf(place)}: ${count}`}>
                {count > 0 && count.toLocaleString()}
                <div style={{ height: count && Math.max(2, (HEIGHT * count) / most) }} />
                {place < bounds.length ? bounds[place] / 1000 : `>${longest / 1000}`}
              </div>
            ))}
          </div>
          <Note>
            {t(
              "Seconds that an image's first container on a node waited for the pull, the mount and reads. Each bar is labelled with its upper bound.",
            )}
          </Note>
        </>
      ) : (
        <Note>{t("The connected nodes have reported no cold start since their snapshotters began.")}</Note>
      )}
    </Section>
  );
}

/** The class of a node's slowest one. */
export function SlowestStart({ counts = [] }: { counts?: number[] }) {
  const [bounds, place] = [useOverview().data?.cold_start_bounds_ms, counts.findLastIndex((count) => count > 0)];
  return bounds && place >= 0 ? classOf(bounds, place) : "–";
}

const classOf = (bounds: number[], place: number) =>
  place < bounds.length ? `≤ ${duration(bounds[place])}` : `> ${duration(bounds[bounds.length - 1])}`;
