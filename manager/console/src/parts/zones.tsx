import { bytes, percent, rate } from "../format";
import { t } from "../i18n";
import { Rows, Section } from "./layout";
import type { LiveCluster } from "../types";

/** The zones of one cluster, or of all, and the traffic that entered each. Nothing if no cluster has several. */
export function Zones({ clusters }: { clusters: LiveCluster[] }) {
  const rows = clusters
    .filter((cluster) => cluster.zones.length > 1)
    .flatMap((cluster) =>
      cluster.zones.map((zone) => ({ ...zone, name: clusters.length > 1 ? `${cluster.name} / ${zone.name}` : zone.name })),
    );
  if (rows.length === 0) return null;
  return (
    <Section title={t("Zones")}>
      <Rows
        rows={rows}
        columns={[
          [t("Name"), (zone) => zone.name],
          [t("Peers"), (zone) => zone.peers.toLocaleString()],
          [t("Received from other zones"), (zone) => bytes(zone.traffic.cross_zone_bytes)],
          [
            t("Share of peer traffic"),
            ({ traffic }) => percent(traffic.cross_zone_bytes, traffic.seed_bytes + traffic.node_bytes),
            "minor",
          ],
          [t("From other zones now"), (zone) => rate(zone.per_second.cross_zone_bytes)],
        ]}
      />
    </Section>
  );
}
