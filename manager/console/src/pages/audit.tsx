import { Group, Text } from "@mantine/core";
import { download, everything, usePaged, useParam } from "../api";
import { date } from "../format";
import { t } from "../i18n";
import { Ask, Difference, QUIET } from "../parts/forms";
import { Dot, Loaded, Page, Rows, Search, Section } from "../parts/layout";
import type { Audit } from "../types";

export function AuditPage() {
  const [search] = useParam("search");
  const records = usePaged<Audit[]>("audits", { search }, { refreshInterval: 0 });
  // Records that come meanwhile shift the pages.
  const save = async () => {
    const lines = new Map((await everything<Audit>("audits", { search })).map((row) => [row.id, `${JSON.stringify(row)}\n`]));
    download("d7y-audit.jsonl", [...lines.values()].join(""));
  };
  const exported = (
    <Ask label={t("Export")} verb={t("Download")} look={QUIET} submit={save}>
      <Text>{t("{0} records, one JSON object per line.", records.total ?? 0)}</Text>
    </Ask>
  );
  return (
    <Page title={t("Audit")} about={t("Every requested change and every refused request.")} actions={records.data && exported}>
      <Section>
        <Group>
          <Search hint={t("User, address, path or value")} />
        </Group>
        <Loaded of={records}>
          {(rows) => (
            <Rows
              rows={rows}
              total={records.total}
              columns={[
                [t("When"), (row) => date(row.created_at)],
                [
                  t("User"),
                  (row) => (
                    <>
                      {row.actor || t("Unknown")}
                      <Text size="xs" c="dimmed">
                        {row.credential} · {row.address}
                      </Text>
                    </>
                  ),
                ],
                [t("Request"), (row) => `${row.method} ${row.path.replace("/api/v1/", "")}`],
                [
                  t("Result"),
                  ({ status }) => <Dot tone={!status ? "step" : status < 400 ? "node" : "failed"}>{status ?? t("Unknown")}</Dot>,
                ],
                [
                  t("Change"),
                  (row) => (
                    <Difference
                      before={row.before}
                      after={row.after && { ...row.after, ...(!row.before && { created_at: null, state: null, user_id: null }) }}
                    />
                  ),
                ],
              ]}
            />
          )}
        </Loaded>
      </Section>
    </Page>
  );
}
