import { TextInput } from "@mantine/core";
import { change, useMayMakeClusters, useOverview } from "../api";
import { bytes } from "../format";
import { t } from "../i18n";
import { SupportBundle } from "./settings";
import { Ask } from "../parts/forms";
import { Loaded, Note, Page, Rows, Section, To } from "../parts/layout";
import { Health, Problems } from "../parts/problems";
import { Dashboard, Shares, received } from "../parts/traffic";
import type { LiveCluster } from "../types";

/** Clusters whose problems are spelt out; the table has the worst of each other one. */
const TROUBLED = 5;

export function OverviewPage() {
  const overview = useOverview();
  return (
    <Page
      title={t("Overview")}
      about={t("Traffic is counted since the schedulers started.")}
      actions={
        useMayMakeClusters() && (
          <>
            <SupportBundle />
            <NewCluster />
          </>
        )
      }
    >
      <Loaded of={overview}>
        {({ clusters }) => (
          <>
            {clusters
              .filter((cluster) => cluster.problem_count > 0)
              .slice(0, TROUBLED)
              .map((cluster) => (
                <Problems key={cluster.id} cluster={cluster} />
              ))}
            <Dashboard clusters={clusters} />
            <Clusters clusters={clusters} />
          </>
        )}
      </Loaded>
    </Page>
  );
}

export function ClustersPage() {
  const overview = useOverview();
  return (
    <Page
      title={t("Clusters")}
      about={t("Each cluster has its own schedulers, seeds and nodes.")}
      actions={useMayMakeClusters() && <NewCluster />}
    >
      <Loaded of={overview}>{({ clusters }) => <Clusters clusters={clusters} />}</Loaded>
    </Page>
  );
}

function Clusters({ clusters }: { clusters: LiveCluster[] }) {
  return (
    <Section
      title={t("Clusters")}
      aside={
        <Note>
          <To href="/clusters/which">{t("Which cluster would a node get?")}</To>
        </Note>
      }
    >
      <Rows
        rows={clusters}
        columns={[
          [t("Name"), (row) => <To href={`/clusters/${row.id}`}>{row.name}</To>],
          [t("State"), (row) => (row.unknown && row.problem_count === 0 ? t("Unknown") : <Health problems={row.problems} />)],
          [t("Schedulers"), (row) => row.schedulers.length],
          [t("Seeds"), (row) => row.seeds?.count ?? t("Unknown")],
          [t("Nodes"), (row) => row.nodes?.count ?? t("Unknown")],
          [t("Offline"), (row) => (row.schedulers.length > 0 ? row.offline : t("Unknown"))],
          [t("Received by nodes"), (row) => (row.nodes ? bytes(received(row.nodes.traffic)) : t("Unknown")), "minor"],
          [t("From"), (row) => <Shares traffic={row.nodes?.traffic} />, "minor"],
        ]}
      />
    </Section>
  );
}

function NewCluster() {
  return (
    <Ask label={t("New cluster")} verb={t("Create")} submit={(fields) => change("POST", "clusters", fields)}>
      <TextInput
        name="name"
        label={t("Name")}
        description={t("Daemons join it by setting manager.cluster to this name.")}
        required
        data-autofocus
      />
      <TextInput name="bio" label={t("Description")} />
    </Ask>
  );
}
