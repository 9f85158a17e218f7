import { Text, TextInput } from "@mantine/core";
import { change, download, everything, request, useIsRoot, useOverview } from "../api";
import { bytes } from "../format";
import { t } from "../i18n";
import { Ask, QUIET } from "../parts/forms";
import { Loaded, Page, Rows, Section, To } from "../parts/layout";
import { Health, Problems } from "../parts/problems";
import { Dashboard, Shares, received } from "../parts/traffic";

export function OverviewPage() {
  const overview = useOverview();
  return (
    <Page
      title={t("Overview")}
      about={t("Traffic is counted since the schedulers started.")}
      actions={
        <>
          <SupportBundle />
          {useIsRoot() && <NewCluster />}
        </>
      }
    >
      <Loaded of={overview}>
        {({ clusters }) => (
          <>
            {clusters.map((cluster) => (
              <Problems key={cluster.id} cluster={cluster} />
            ))}
            <Dashboard clusters={clusters} />
            <Section title={t("Clusters")}>
              <Rows
                rows={clusters}
                columns={[
                  [t("Name"), (row) => <To href={`/clusters/${row.id}`}>{row.name}</To>],
                  [
                    t("State"),
                    (row) => (row.schedulers.length + row.problem_count > 0 ? <Health problems={row.problems} /> : t("Unknown")),
                  ],
                  [t("Schedulers"), (row) => row.schedulers.length],
                  [t("Seeds"), (row) => row.seeds.count],
                  [t("Nodes"), (row) => row.nodes.count],
                  [t("Received by nodes"), (row) => bytes(received(row.nodes.traffic))],
                  [t("From"), (row) => <Shares traffic={row.nodes.traffic} />],
                ]}
              />
            </Section>
          </>
        )}
      </Loaded>
    </Page>
  );
}

function NewCluster() {
  return (
    <Ask label={t("New cluster")} verb={t("Create")} submit={(fields) => change("POST", "clusters", fields)}>
      <TextInput
        name="name"
        label={t("Name")}
        description={t("Its daemons name it in manager.cluster.")}
        required
        data-autofocus
      />
      <TextInput name="bio" label={t("Description")} />
    </Ask>
  );
}

function SupportBundle() {
  const save = async () => {
    const one = async (path: string) => (await request("GET", path)).data;
    const bundle = {
      at: new Date(),
      overview: await one("live/overview"),
      throughput: await one("live/throughput"),
      clusters: await everything("clusters"),
      peers: await everything("live/peers", { sort: "name" }),
      jobs: await one("jobs?per_page=100"),
    };
    download("d7y-support.json", JSON.stringify(bundle, null, 1));
  };
  return (
    <Ask label={t("Support bundle")} verb={t("Download")} look={QUIET} submit={save}>
      <Text>
        {t(
          "Clusters, their settings, peers and the last preheats, as JSON. It names hosts and images; it has no passwords or tokens.",
        )}
      </Text>
    </Ask>
  );
}
