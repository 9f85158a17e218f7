// The parts that the pages of preheats and removals share.
import { NativeSelect, type NativeSelectProps } from "@mantine/core";
import { useLocation } from "wouter";
import { change, useLive } from "../api";
import { t } from "../i18n";
import type { Job } from "../types";

export const SCOPES: Record<string, string> = {
  single_seed_peer: t("One seed"),
  all_seed_peers: t("All seeds"),
  all_peers: t("All nodes and seeds"),
  share: t("A share of the nodes"),
  count: t("A number of nodes"),
  ips: t("Named peers"),
};

/** Harbor names an image by the URL of its manifest. */
export const namesFiles = (name: string) =>
  name.includes("://") && !name.startsWith("oci://") && !/\/v2\/.+\/manifests\//.test(name);

export const isRemoval = (job?: Job) => job?.type === "delete_task";
export const scopeOf = ({ args, named_peers: named }: Pick<Job, "args" | "named_peers">) =>
  [named ? t("Named peers: {0}", named) : peersOf(args), args.selector].filter(Boolean).join(" · ");

function peersOf({ ips, count, percentage, scope }: Job["args"]) {
  if (ips) return t("Named peers: {0}", ips.length);
  if (count) return scope === "all_seed_peers" ? t("{0} of the seeds", count) : t("{0} of the nodes", count);
  return percentage ? t("{0} % of the nodes", percentage) : SCOPES[scope];
}

/** Posts a request that starts a job, and opens the job's page. */
export function useStartJob() {
  const [, navigate] = useLocation();
  return async (body: object, path = "jobs") => navigate(`/preheats/${(await change<Job>("POST", path, body)).id}`);
}

/** The clusters within the user's reach. It needs only the permission for jobs. */
export const useJobClusters = () =>
  useLive<{ clusters: { id: number; name: string }[] }>("preheat-settings", { refreshInterval: 0 });

/** Its value is a cluster's name, or empty for all. */
export function ClusterSelect(props: NativeSelectProps) {
  const { last, error } = useJobClusters();
  const data = [{ value: "", label: t("All clusters") }, ...(last?.clusters.map(({ name }) => name) ?? [])];
  return <NativeSelect label={t("Cluster")} data={data} error={error?.message} {...props} />;
}
