import { Paper, Text } from "@mantine/core";
import { t } from "../i18n";
import { Dot, Note, To, ToPeer } from "./layout";
import type { LiveCluster, Problem, Trouble } from "../types";

/** What is wrong, and what to do. */
export const TROUBLES: Record<Trouble, [string, string]> = {
  unhealthy_manager: [t("Unhealthy"), t("What is shown may be old. Containers start without the manager.")],
  no_scheduler: [
    t("No scheduler"),
    t(
      "Nodes go on with the seeds that they know, and are not seen here. Start d7y-scheduler with manager.address and manager.cluster set.",
    ),
  ],
  scheduler_unreachable: [
    t("A scheduler cannot be asked"),
    t("Its peers are missing here. Check its key advertise, its version, and that the manager may reach its port."),
  ],
  no_seed: [t("No seed"), t("Nodes read registries themselves. Start d7y-peer with role: seed.")],
  unhealthy: [t("Unhealthy"), t("Run d7y doctor on its host.")],
  untrusted_seed: [
    t("Does not trust a seed"),
    t("It takes layers apart itself, and starts slower. d7y doctor on its host names the key that is missing."),
  ],
  damaged_disk: [t("Damaged chunks on its disk"), t("They are fetched again. If the count grows, replace the disk.")],
  version_skew: [t("Several versions"), t("Finish the upgrade. The search of Peers finds a version.")],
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

export function Health({ problems: [worst] }: { problems: Problem[] }) {
  return <Dot tone={worst ? "failed" : "node"}>{worst ? TROUBLES[worst.kind][0] : t("Healthy")}</Dot>;
}
