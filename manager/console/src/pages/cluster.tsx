import { Button, SimpleGrid, Text, TextInput } from "@mantine/core";
import { Link, useLocation } from "wouter";
import { isRefusal, query, useMay, useMayMakeClusters, useLive, useOverview, useParam } from "../api";
import { t } from "../i18n";
import { Configuration } from "../parts/configuration";
import { Delete, Form, QUIET } from "../parts/forms";
import { Dot, Loaded, Page, Rows, Section, ToPeer } from "../parts/layout";
import { Problems } from "../parts/problems";
import { Dashboard } from "../parts/traffic";
import type { Cluster, Fit, SeedPeer } from "../types";

export function ClusterPage({ params }: { params: { id: string } }) {
  const [id, [, navigate], mayWrite] = [Number(params.id), useLocation(), useMayMakeClusters()];
  const path = `clusters/${id}`;
  const [mayRead, seesSeeds, seesPeers] = [useMay("read clusters"), useMay("read seed-peers"), useMay("read peers")];
  const cluster = useLive<Cluster>(mayRead ? path : null);
  const overview = useOverview();
  const live = overview.data?.clusters.find((row) => row.id === id);
  const name = cluster.data?.name ?? live?.name ?? params.id;
  if (isRefusal(cluster.error, 404) || (!mayRead && overview.data && !live)) return <Page title={t("Page not found")} />;
  return (
    <Page
      title={t("Cluster {0}", name)}
      about={cluster.data?.bio}
      actions={
        <>
          {seesPeers && (
            <Button component={Link} href={`/peers?cluster=${id}`} {...QUIET}>
              {t("Show peers")}
            </Button>
          )}
          {mayWrite && cluster.data?.is_default === false && (
            <Delete path={path} verb={t("Delete cluster")} look={QUIET} onDeleted={() => navigate("/")}>
              <Text>{t("This permanently deletes {0} and its settings. Stop its schedulers and seeds first.", name)}</Text>
            </Delete>
          )}
        </>
      }
    >
      {live && (
        <>
          <Problems cluster={live} />
          <Dashboard clusters={[live]} only={live.id} />
          <SimpleGrid cols={{ base: 1, lg: 2 }}>
            <Section title={t("Schedulers")}>
              <Rows
                rows={live.schedulers}
                columns={[
                  [t("Name"), (row) => row.name],
                  [t("Address"), (row) => row.address],
                  [t("Version"), (row) => row.version],
                ]}
              />
            </Section>
            {seesSeeds && <Seeds cluster={id} />}
          </SimpleGrid>
        </>
      )}
      {mayRead && <Configuration path={path} />}
    </Page>
  );
}

function Seeds({ cluster }: { cluster: number }) {
  const seeds = useLive<SeedPeer[]>(`seed-peers?${query({ seed_peer_cluster_id: cluster, sort: "host_name", per_page: 1000 })}`);
  return (
    <Section title={t("Seeds")}>
      <Loaded of={seeds}>
        {(rows) => (
          <Rows
            rows={rows}
            columns={[
              [t("Name"), (row) => <ToPeer cluster={cluster} name={row.host_name} />],
              [t("Address"), (row) => `${row.ip.includes(":") ? `[${row.ip}]` : row.ip}:${row.port}`],
              [t("Version"), (row) => row.version],
            ]}
          />
        )}
      </Loaded>
    </Section>
  );
}

/** The searcher's scores, for a node that stands in the address. */
export function WhichClusterPage() {
  const [, navigate] = useLocation();
  const node = {
    ip: useParam("ip")[0],
    hostname: useParam("hostname")[0],
    idc: useParam("idc")[0],
    location: useParam("location")[0],
  };
  const fits = useLive<Fit[]>(`cluster-scores?${query(node)}`);
  const labels = { ip: t("Address"), hostname: t("Host name"), idc: t("Data centre"), location: t("Location") };
  const points = (part: number) => (part ? part.toFixed(3) : "–");
  return (
    <Page
      title={t("Which cluster would a node get?")}
      about={t("A node without a configured cluster joins the one that matches best.")}
    >
      <Section>
        <Form verb={t("Look up")} submit={async (fields) => navigate(`/clusters/which?${query(fields)}`, { replace: true })}>
          <SimpleGrid cols={{ base: 1, xs: 2, lg: 4 }}>
            {(Object.keys(labels) as (keyof typeof node)[]).map((name) => (
              <TextInput key={name} name={name} label={labels[name]} defaultValue={node[name]} autoCapitalize="none" />
            ))}
          </SimpleGrid>
        </Form>
      </Section>
      <Section title={t("Scores")}>
        <Loaded of={fits}>
          {(rows) => (
            <Rows
              rows={rows}
              columns={[
                [t("Cluster"), (row) => (row.chosen ? <Dot tone="node">{t("{0} (chosen)", row.cluster)}</Dot> : row.cluster)],
                [t("Total"), (row) => <b>{points(row.sum)}</b>],
                [labels.ip, (row) => points(row.cidr)],
                [labels.hostname, (row) => points(row.hostname)],
                [labels.idc, (row) => points(row.idc)],
                [labels.location, (row) => points(row.location)],
                [t("Default"), (row) => points(row.default)],
              ]}
            />
          )}
        </Loaded>
      </Section>
    </Page>
  );
}
