import { Text } from "@mantine/core";
import { change, query, useLive, useMay } from "../api";
import { date } from "../format";
import { t } from "../i18n";
import { Ask, IN_ROW } from "./forms";
import { Dot, Failure, Note, Rows, Section } from "./layout";
import { useUnknownClusters } from "./problems";
import type { OfflinePeer } from "../types";

/** The first 1,000 offline peers that match. */
export const useOffline = (filters: Record<string, string> = {}) =>
  useLive<OfflinePeer[]>(useMay("read peers") ? `peers/offline?${query({ ...filters, per_page: 1000 })}` : null);

export function OfflineSince({ at }: { at: string }) {
  return <Dot tone="failed">{t("Offline since {0}", date(at))}</Dot>;
}

/** Shows nothing while all peers are connected. */
export function OfflinePeers({ search, cluster }: { search: string; cluster: string }) {
  const [{ data: peers = [], total = 0, error }, mayForget] = [
    useOffline({ search, cluster_id: cluster }),
    useMay("write hosts"),
  ];
  const unscheduled = useUnknownClusters().filter(({ schedulers }) => schedulers.length === 0);
  const isUnknown = (row: OfflinePeer) => unscheduled.some(({ id }) => id === row.cluster_id);
  const state = (row: OfflinePeer) =>
    isUnknown(row) ? <Dot tone="step">{t("Unknown: {0}", t("No scheduler"))}</Dot> : <OfflineSince at={row.offline_since} />;
  const forget = ({ name }: OfflinePeer) => (
    <Ask verb={t("Forget")} look={IN_ROW} submit={() => change("DELETE", `peers/offline/${encodeURIComponent(name)}`)}>
      <Text>{t("{0} will not be reported, or counted by preheats, until it connects again.", name)}</Text>
    </Ask>
  );
  if (error)
    return (
      <Section title={t("Offline")}>
        <Failure error={error} />
      </Section>
    );
  return (
    peers.length > 0 && (
      <Section title={t("Offline")} aside={<Note>{t("{0} in total", total)}</Note>}>
        <Rows
          rows={peers}
          columns={[
            [t("Name"), (row) => row.name],
            [t("State"), state],
            [t("Role"), (row) => (row.role === "seed" ? t("Seed") : t("Node"))],
            [t("Address"), (row) => row.address, "minor"],
            [t("Actions"), (row) => mayForget && !isUnknown(row) && forget(row)],
          ]}
        />
      </Section>
    )
  );
}
