import { Button, Group, NativeSelect } from "@mantine/core";
import { Link } from "wouter";
import { useMay, usePaged, useParam } from "../api";
import { date, duration } from "../format";
import { t } from "../i18n";
import { Schedules } from "./schedules";
import { isRemoval, scopeOf } from "../parts/jobs";
import { Loaded, Note, Page, Rows, Section, To } from "../parts/layout";
import { OUTCOMES, OutcomeBadge } from "../parts/outcome";
import type { Job } from "../types";

export function PreheatsPage() {
  const [outcome, setOutcome] = useParam("outcome");
  const jobs = usePaged<Job[]>("jobs", { outcome });
  const outcomes = Object.entries(OUTCOMES).map(([value, [, label]]) => ({ value, label }));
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
      <Schedules />
      <Section>
        <Group>
          <NativeSelect
            label={t("Show")}
            data={[{ value: "", label: t("All jobs") }, ...outcomes]}
            value={outcome}
            onChange={({ target }) => setOutcome(target.value)}
          />
        </Group>
        <Loaded of={jobs}>
          {(rows) => (
            <Rows
              rows={rows}
              total={jobs.total}
              empty={outcome ? undefined : t("Nothing has been preheated yet.")}
              columns={[
                ["#", (row) => row.id],
                [
                  t("Content"),
                  (row) => (
                    <div className="wrap">
                      <To href={`/preheats/${row.id}`}>{isRemoval(row) ? t("Removal of {0}", row.args.url) : row.args.url}</To>
                      {row.bio && <Note>{row.bio}</Note>}
                    </div>
                  ),
                ],
                [t("State"), (row) => <OutcomeBadge outcome={row.outcome} missed={row.missed_peers} />],
                [t("Where"), scopeOf],
                [t("User"), (row) => row.user_name ?? "–", "minor"],
                [t("Created"), (row) => date(row.created_at)],
                [t("Duration"), (row) => duration(row.duration_ms), "minor"],
              ]}
            />
          )}
        </Loaded>
      </Section>
    </Page>
  );
}
