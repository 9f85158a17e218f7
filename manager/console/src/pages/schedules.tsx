import { Group, Text } from "@mantine/core";
import { change, useMay, useLive } from "../api";
import { date } from "../format";
import { t } from "../i18n";
import { Ask, IN_ROW } from "../parts/forms";
import { Loaded, Rows, Section, To } from "../parts/layout";
import type { Job } from "../types";

type Schedule = {
  id: number;
  cron: string;
  image: string;
  args: Job["args"];
  paused: boolean;
  next_at: string | null;
  last_job_id: number | null;
  note: string;
};

function Actions({ id, paused, image }: Schedule) {
  const path = `schedules/${id}`;
  return (
    <Group gap="xs" justify="end" wrap="nowrap">
      <Ask verb={paused ? t("Resume") : t("Pause")} look={IN_ROW} submit={() => change("PATCH", path, { paused: !paused })}>
        <Text>{t("Runs that fall within the pause are skipped.")}</Text>
      </Ask>
      <Ask verb={t("Delete")} look={IN_ROW} danger submit={() => change("DELETE", path)}>
        <Text className="wrap">{t("{0} will no longer be preheated on this schedule.", image)}</Text>
      </Ask>
    </Group>
  );
}

/** Nothing while there is none. */
export function Schedules({ scopeOf }: { scopeOf: (of: Pick<Job, "args">) => string }) {
  const [schedules, mayWrite] = [useLive<Schedule[]>("schedules?per_page=1000"), useMay("write jobs")];
  if (!schedules.data?.length) return null;
  return (
    <Section title={t("Schedules")}>
      <Loaded of={schedules}>
        {(rows) => (
          <Rows
            rows={rows}
            columns={[
              [t("Image"), (row) => <div className="wrap">{row.image}</div>],
              [t("Times (UTC)"), (row) => <code>{row.cron}</code>],
              [t("Where"), scopeOf],
              [t("Next run"), (row) => (row.next_at ? date(row.next_at) : t("Paused"))],
              [
                t("Last preheat"),
                ({ last_job_id: job, note }) => (
                  <>
                    {job ? <To href={`/preheats/${job}`}>#{job}</To> : "–"}
                    {note && <div className="wrap">{note}</div>}
                  </>
                ),
              ],
              ["", (row) => mayWrite && <Actions {...row} />],
            ]}
          />
        )}
      </Loaded>
    </Section>
  );
}
