import { Paper, Text } from "@mantine/core";
import { useOverview } from "../api";
import { t } from "../i18n";
import { Dot, Note, To, ToPeer } from "./layout";
import type { LiveCluster, Problem, Trouble } from "../types";

/** What is wrong, and what to do. */
export const TROUBLES: Record<Trouble, [string, string]> = {
  unhealthy_manager: [t("Unhealthy"), t("Containers start without the manager.")],
  no_scheduler: [
    t("No scheduler"),
    t(
      "Nodes keep using the seeds that they know, but appear offline here. Start d7y-scheduler with manager.address and manager.cluster set.",
    ),
  ],
  scheduler_unreachable: [
    t("A scheduler is unreachable"),
    t("Its peers are not shown. Check its advertise setting, its version, and that the manager can reach its port."),
  ],
  no_seed: [t("No seed"), t("Nodes download from registries directly. Start d7y-peer with role: seed.")],
  peers_offline: [
    t("Nodes or seeds are offline"),
    t("Preheats do not reach them. Run d7y doctor on each host. If one was removed on purpose, forget it on the Peers page."),
  ],
  unhealthy: [t("Unhealthy"), t("Run d7y doctor on its host.")],
  images_at_risk: [
    t("Images are at risk"),
    t("Their downloads are stuck, so containers may get I/O errors. Run d7y status on its host."),
  ],
  images_not_shared: [
    t("An image is not shared"),
    t("This node downloaded it from the registry, and could not start it lazily. Run d7y doctor --registry HOST on the seed."),
  ],
  untrusted_seed: [
    t("Does not trust a seed"),
    t("This node indexes layers itself, so containers start more slowly. Run d7y doctor on its host to find the missing key."),
  ],
  damaged_disk: [t("Damaged chunks on its disk"), t("They are fetched again. If the count grows, replace the disk.")],
  version_skew: [t("Several versions"), t("Finish the upgrade. On the Peers page you can search by version.")],
};

export function Problems({ cluster }: { cluster: Pick<LiveCluster, "id" | "name" | "problems" | "problem_count"> }) {
  const shown = cluster.problems.slice(0, 5);
  return (
    <>
      {shown.map(({ kind, peer, detail }, place) => (
        <Paper key={place} role="status" withBorder p="sm" style={{ borderLeft: "4px solid var(--origin)" }}>
          <Text size="sm">
            <b>{TROUBLES[kind][0]}</b> · {peer ? <ToPeer cluster={cluster.id} name={peer} /> : cluster.name}
            {detail && ` · ${detail}`}
          </Text>
          <Note>{TROUBLES[kind][1]}</Note>
        </Paper>
      ))}
      {cluster.problem_count > shown.length && (
        <To href={`/peers?cluster=${cluster.id}`}>{t("and {0} more", cluster.problem_count - shown.length)}</To>
      )}
    </>
  );
}

/** The clusters whose peers are not all known: all of them, or the one with this id. */
export const useUnknownClusters = (only = "") =>
  (useOverview().data?.clusters ?? []).filter(({ id, unknown }) => unknown && (!only || only === String(id)));

export function SchedulerProblems({ only }: { only?: string }) {
  return useUnknownClusters(only).map((cluster) => {
    const problems = cluster.problems.filter(({ kind }) => kind === "no_scheduler" || kind === "scheduler_unreachable");
    return <Problems key={cluster.id} cluster={{ ...cluster, problems, problem_count: problems.length }} />;
  });
}

/** The short reason why a cluster's figures are unknown. */
export const causeOf = ({ schedulers }: LiveCluster) => TROUBLES[schedulers.length ? "scheduler_unreachable" : "no_scheduler"][0];

export function Health({ problems: [worst] }: { problems: Problem[] }) {
  return <Dot tone={worst ? "failed" : "node"}>{worst ? TROUBLES[worst.kind][0] : t("Healthy")}</Dot>;
}
