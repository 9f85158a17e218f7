import { Group, Text } from "@mantine/core";
import { change, useLive, useMayChange } from "../api";
import { zonedDate } from "../format";
import { t } from "../i18n";
import { Ask, Delete, IN_ROW } from "../parts/forms";
import { scopeOf, useJobClusters } from "../parts/jobs";
import { Loaded, Note, Rows, Section, To } from "../parts/layout";
import { OutcomeBadge } from "../parts/outcome";
import type { Job } from "../types";

type Schedule = {
  id: number;
  cron: string;
  image: string;
  args: Job["args"];
  cluster_ids: number[];
  paused: boolean;
  user_id: number;
  user_name: string | null;
  next_at: string | null;
  last_job_id: number | null;
  last_outcome: Job["outcome"] | null;
  last_cause: string;
};

function Actions({ id, paused, image, user_id }: Schedule) {
  const path = `schedules/${id}`;
  if (!useMayChange(user_id)) return null;
  return (
    <Group gap="xs">
      <Ask verb={paused ? t("Resume") : t("Pause")} look={IN_ROW} submit={() => change("PATCH", path, { paused: !paused })}>
        <Text>{t("Runs that fall within the pause are skipped.")}</Text>
      </Ask>
      <Delete path={path}>
        <Text className="wrap">{t("{0} will no longer be preheated on this schedule.", image)}</Text>
      </Delete>
    </Group>
  );
}

const lastRunOf = ({ last_job_id: job, last_outcome: outcome, last_cause: cause }: Schedule) => (
  <>
    {outcome && <OutcomeBadge outcome={outcome} />} {job ? <To href={`/preheats/${job}`}>#{job}</To> : !outcome && "–"}
    {cause && <div className="wrap">{cause}</div>}
  </>
);

/** Nothing while there is none. */
export function Schedules() {
  const schedules = useLive<Schedule[]>("schedules?per_page=1000");
  const clusters = useJobClusters().last?.clusters;
  const nameOf = (id: number) => clusters?.find((cluster) => cluster.id === id)?.name ?? `#${id}`;
  if (!schedules.error && !schedules.data?.length) return null;
  return (
    <Section title={t("Schedules")}>
      <Loaded of={schedules}>
        {(rows) => (
          <Rows
            rows={rows}
            columns={[
              [
                t("Image"),
                ({ image, args }) => (
                  <div className="wrap">
                    {image}
                    <Note>{t("Platform: {0}", args.own_platforms ? t("each node's own") : args.platform)}</Note>
                  </div>
                ),
              ],
              [
                t("Where"),
                (row) => (
                  <div className="wrap">
                    {row.cluster_ids.map(nameOf).join(", ") || t("All clusters")}
                    <Note>{scopeOf(row)}</Note>
                  </div>
                ),
              ],
              [t("User"), (row) => row.user_name ?? "–", "minor"],
              [t("Times (UTC)"), (row) => <code style={{ whiteSpace: "nowrap" }}>{row.cron}</code>],
              [t("Next run"), (row) => (row.next_at ? zonedDate(row.next_at) : t("Paused"))],
              [t("Last preheat"), lastRunOf],
              [t("Actions"), (row) => <Actions {...row} />],
            ]}
          />
        )}
      </Loaded>
    </Section>
  );
}
