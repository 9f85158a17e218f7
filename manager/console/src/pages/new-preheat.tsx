import { Alert, Box, Button, NativeSelect, TextInput } from "@mantine/core";
import { useState } from "react";
import { useLocation } from "wouter";
import { change, query, request, useParam } from "../api";
import { bytes, sum } from "../format";
import { t } from "../i18n";
import { PlatformInput } from "./images";
import { Form, QUIET } from "../parts/forms";
import { ClusterSelect, SCOPES, namesFiles, useStartJob } from "../parts/jobs";
import { Failure, Page, Section } from "../parts/layout";
import type { Image } from "../types";

type Plan = {
  url: string;
  platform: string;
  selector: string;
  clusters: string[];
  aim: { scope?: string; count?: number; ips?: string[] };
};

async function estimate({ url, platform, selector, clusters, aim: { scope = "all_peers", count, ips } }: Plan) {
  const [
    {
      data: { layers },
    },
    {
      data: [chosen],
    },
  ] = await Promise.all([
    request<Image>("GET", `images?${query({ name: url, platform })}`),
    request<{ missing: string | null }[][]>("POST", "preheat-nodes", { clusters, workloads: [{ selector, scope, count }] }),
  ]);
  const missing = ips ? 0 : chosen.filter((peer) => peer.missing).length;
  const [size, peers] = [sum(layers, (layer) => layer.size), ips?.length ?? chosen.length - missing];
  const figures = [layers.length, bytes(size), peers, bytes(size * peers)];
  const text = t("Layers: {0}, {1}. Peers: {2}. Up to about {3} will be transferred; cached data is skipped.", ...figures);
  return missing ? `${text} ${t("Peers that cannot be reached now: {0}.", missing)}` : text;
}

/** Only a click asks the registry. */
function Estimate(plan: Plan) {
  const [{ text, error, busy }, setState] = useState<{ text?: string; error?: Error; busy?: boolean }>({});
  const ask = () => {
    setState({ busy: true });
    estimate(plan).then(
      (text) => setState({ text }),
      (error) => setState({ error }),
    );
  };
  if (text) return <Alert>{text}</Alert>;
  return (
    <>
      <Failure error={error} />
      <Button {...QUIET} disabled={!plan.url || namesFiles(plan.url)} loading={busy} onClick={ask}>
        {t("Estimate")}
      </Button>
    </>
  );
}

export function NewPreheatPage() {
  const [fields, setFields] = useState({
    url: useParam("image")[0],
    platform: useParam("platform")[0],
    cluster: "",
    scope: "all_peers",
    share: "25",
    count: "1",
  });
  const bound = (key: keyof typeof fields) => ({
    value: fields[key],
    onChange: ({ target }: { target: { value: string } }) => setFields({ ...fields, [key]: target.value.trim() }),
  });
  const [[listed, setListed], [cron, setCron], [, navigate]] = [useState(""), useState(""), useLocation()];
  const [labels, setLabels] = useState("");
  const { url, platform, cluster, scope, share, count } = fields;
  const selector = scope === "ips" ? "" : labels.trim();
  const isFiles = namesFiles(url);
  const isScheduled = !isFiles && cron.trim() !== "";
  const ips = listed.split(/[\s,]+/).filter(Boolean);
  const aim = { share: { scope: `${share}%` }, count: { count: Number(count) }, ips: { ips } }[scope] ?? { scope };
  const [start, clusters] = [useStartJob(), cluster ? [cluster] : []];
  const plan = { url, platform, selector, clusters, aim };
  const begin = () =>
    start({ type: "preheat", args: { url, type: isFiles ? "file" : "image", platform, selector, ...aim }, clusters });
  const schedule = async () => {
    await change("POST", "schedules", { cron: cron.trim(), image: url, platform, selector, ...aim, clusters });
    navigate("/preheats");
  };
  return (
    <Page title={t("New preheat")}>
      <Box maw={640}>
        <Section>
          <Form verb={isScheduled ? t("Schedule") : t("Start")} submit={isScheduled ? schedule : begin}>
            <TextInput
              label={t("Image, model or URL")}
              placeholder="registry.example/app:1.2"
              description={
                isFiles
                  ? t("Models (hf://ORG/NAME) and URLs must be public. For private ones, run d7y preheat.")
                  : t("An image, hf://ORG/NAME or an https:// URL. A private image needs a login on the Registries page.")
              }
              required
              {...bound("url")}
            />
            {!isFiles && <PlatformInput placeholder={t("each node's own")} {...bound("platform")} />}
            <ClusterSelect {...bound("cluster")} />
            <NativeSelect
              label={t("Where")}
              data={Object.entries(SCOPES).map(([value, label]) => ({ value, label }))}
              {...bound("scope")}
            />
            {scope === "share" && <TextInput type="number" min={1} max={100} label={t("Percent")} required {...bound("share")} />}
            {scope === "count" && (
              <TextInput type="number" min={1} label={t("Nodes of each cluster")} required {...bound("count")} />
            )}
            {scope === "ips" && (
              <TextInput
                label={t("Addresses or names")}
                placeholder="10.0.0.7, gpu-3"
                required
                pattern=".*[^\s,].*"
                value={listed}
                onChange={({ target }) => setListed(target.value)}
              />
            )}
            {scope !== "ips" && (
              <TextInput
                label={t("Node selector")}
                placeholder="accelerator=gpu"
                description={t("Labels in the syntax of kubectl get -l. Leave it empty for all nodes.")}
                value={labels}
                onChange={({ target }) => setLabels(target.value)}
              />
            )}
            <TextInput
              label={t("Times (UTC)")}
              placeholder="0 3 * * *"
              description={t("A five-field cron schedule, for images only. Leave it empty to preheat once, now.")}
              disabled={isFiles}
              value={cron}
              onChange={({ target }) => setCron(target.value)}
            />
            <Estimate key={JSON.stringify(plan)} {...plan} />
          </Form>
        </Section>
      </Box>
    </Page>
  );
}
