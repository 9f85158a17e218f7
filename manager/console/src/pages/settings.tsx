import { Anchor, Text } from "@mantine/core";
import { download, request, useLive, useParam } from "../api";
import { t } from "../i18n";
import { Ask, QUIET, flatten } from "../parts/forms";
import { Figures, Loaded, Note, Page, Rows, Search, Section, useCut } from "../parts/layout";
import type { Replica } from "../types";

export function SettingsPage() {
  const replica = useLive<Replica>("support/settings");
  const api = (
    <Anchor href="/api/v1/openapi.json" inherit>
      OpenAPI
    </Anchor>
  );
  return (
    <Page title={t("Settings")} about={t("The settings that this manager was started with.")} actions={<SupportBundle />}>
      <Loaded of={replica}>
        {({ version, database, configuration }) => (
          <>
            <Figures
              figures={[
                [t("Version"), version],
                [t("Database"), database],
                ["API", api],
              ]}
            />
            <Keys configuration={configuration} />
          </>
        )}
      </Loaded>
    </Page>
  );
}

function Keys({ configuration }: { configuration: object }) {
  const search = useParam("search")[0].toLowerCase();
  const found = flatten(configuration).filter((pair) => pair.join(" ").toLowerCase().includes(search));
  return (
    <Section title={t("Configuration")} aside={<Note>{t("Secrets are shown as ***, whether or not they are set.")}</Note>}>
      <div>
        <Search hint={t("Key or value")} />
      </div>
      <Rows
        {...useCut(found)}
        columns={[
          [t("Key"), ([key]) => <div className="wrap narrow">{key}</div>],
          [t("Value"), ([, value]) => <div className="wrap narrow">{value}</div>],
        ]}
      />
    </Section>
  );
}

export function SupportBundle() {
  const save = async () => download("d7y-support.json", JSON.stringify((await request("GET", "support/bundle")).data, null, 1));
  return (
    <Ask label={t("Support bundle")} verb={t("Download")} look={QUIET} submit={save}>
      <Text>
        {t(
          "Versions, configuration, clusters, peers, problems, the last preheats and metrics, as JSON. It names hosts and images; it has no passwords or tokens.",
        )}
      </Text>
    </Ask>
  );
}
