import { Group, Text } from "@mantine/core";
import { download, everything, usePaged, useParam } from "../api";
import { date } from "../format";
import { language, t } from "../i18n";
import { Ask, Difference, QUIET } from "../parts/forms";
import { Dot, Loaded, Page, Rows, Search, Section } from "../parts/layout";
import type { Audit } from "../types";
import { ZH_ACTIONS } from "../zh-actions";

export function AuditPage() {
  const [search] = useParam("search");
  const records = usePaged<Audit[]>("audits", { search });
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
          <Search hint={t("Name, address, path or value")} />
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
                      <Text size="xs" c="dimmed" className="wrap narrow">
                        {row.credential} · {row.address}
                      </Text>
                    </>
                  ),
                ],
                [
                  t("Action"),
                  (row) => (
                    <>
                      {(language !== "en" && ZH_ACTIONS[row.action]) || row.action}
                      <Text size="xs" c="dimmed" className="wrap narrow">
                        {row.method} {row.path.replace("/api/v1/", "")}
                      </Text>
                    </>
                  ),
                ],
                [t("Target"), (row) => <div className="wrap narrow">{row.target}</div>],
                [t("Result"), (row) => <Result status={row.status} />],
                [
                  t("Change"),
                  // A deleted record is shown as it was.
                  ({ before, after, target }) => (
                    <Difference before={after && readable(before, target)} after={readable(after ?? before, target)} />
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

function Result({ status }: { status: number | null }) {
  if (!status) return <Dot tone="step">{t("Unknown")}</Dot>;
  if (status < 400) return <Dot tone="node">{t("Done")}</Dot>;
  return <Dot tone="failed">{`${status < 500 ? t("Refused") : t("Failed")} (${status})`}</Dot>;
}

/** Leaves out the keys that other columns show, and puts each dependent on one line. */
const readable = (values: object | null, target: Audit["target"]): object | null =>
  JSON.parse(JSON.stringify(values), (key, value) => {
    if (["created_at", "user_id"].includes(key) || (["url", "image"].includes(key) && value === target)) return undefined;
    if (value?.kind && value.name && Object.keys(value).length === 2) return { [value.kind]: value.name };
    return value === "all clusters" ? t("All clusters") : value;
  });
