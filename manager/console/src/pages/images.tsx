import { Alert, Button, Group, TextInput, type TextInputProps, Title } from "@mantine/core";
import { Fragment, useState } from "react";
import { Link, useLocation } from "wouter";
import { query, request, useLive, useMay, usePaged, useParam } from "../api";
import { bytes, short, sum } from "../format";
import { t } from "../i18n";
import { roleOf } from "./peers";
import { CachedContent, MAX_TASKS, PreheatedContent } from "../parts/contents";
import { type Fields, Form } from "../parts/forms";
import { Loaded, Note, Page, Rows, Section, ToPeer } from "../parts/layout";
import { TENURE } from "../parts/tenure";
import { Strip } from "../parts/traffic";
import type { Holders, Image, Job, Layer } from "../types";

/** Harbor names an image by the URL of its manifest. */
export const namesFiles = (name: string) =>
  name.includes("://") && !name.startsWith("oci://") && !/\/v2\/.+\/manifests\//.test(name);

/** Only a click asks a registry: a link that somebody else has made does not. */
export function ImagesPage() {
  const [[name], [job], [tasks], [title], [, navigate]] = [
    useParam("name"),
    useParam("job"),
    useParam("tasks"),
    useParam("title"),
    useLocation(),
  ];
  const [mayWrite, mayReadJobs, mayReadPeers] = [useMay("write jobs"), useMay("read jobs"), useMay("read peers")];
  const [found, setFound] = useState<{ asked: string; platform: string; image: Image }>();
  const areTasks = (name: string) => name.startsWith("sha256:");
  const lookUp = async (fields: Fields) => {
    const asked = fields.name.trim();
    navigate(`/images?${query({ name: asked })}`, { replace: true });
    if (mayWrite && !areTasks(asked) && !namesFiles(asked))
      setFound({
        asked,
        platform: fields.platform,
        image: (await request<Image>("GET", `images?${query({ ...fields, name: asked })}`)).data,
      });
  };
  const image = found?.asked === name ? found.image : undefined;
  const content = () => {
    if (job) return <OfJob key={job} id={Number(job)} />;
    if (tasks || areTasks(name)) return <WhoHas key={tasks || name} tasks={(tasks || name).split(",")} />;
    if (image) return <WhoHas key={image.manifest} tasks={image.layers.map((layer) => layer.task)} layers={image.layers} />;
    return (
      <>
        {mayReadJobs && <PreheatedContent name={name} />}
        {mayReadPeers && !name && <CachedContent />}
      </>
    );
  };
  return (
    <Page
      title={t("Images and models")}
      about={title || t("What the clusters hold, and which peers have it.")}
      actions={
        mayWrite &&
        (image || namesFiles(name)) && (
          <Button component={Link} href={`/preheats/new?${query({ image: name, platform: found?.platform ?? "" })}`}>
            {t("Preheat it")}
          </Button>
        )
      }
    >
      <Section>
        <Form verb={t("Look up")} submit={lookUp}>
          <Group>
            <TextInput
              name="name"
              label={t("Image, model, URL or task digest")}
              placeholder="registry.example/app:1.2"
              defaultValue={name}
              required
              flex="1 1 16rem"
            />
            {mayWrite && <PlatformInput />}
          </Group>
        </Form>
      </Section>
      {content()}
    </Page>
  );
}

/** The content of a preheat, under its name. */
function OfJob({ id }: { id: number }) {
  const live = useLive<Job>(`jobs/${id}`, { refreshInterval: 0 });
  return (
    <Loaded of={live}>
      {({ args, platforms, progress }) => {
        const all = progress?.layers ?? [];
        return (
          <>
            <Title order={2} size="h4" className="wrap">
              {args.url}
            </Title>
            {platforms.length > 1 ? (
              // A node is complete with the layers of its own platform.
              platforms.map(({ platform, manifest, first_layer, layer_count }) => (
                <Fragment key={manifest}>
                  <Title order={2} size="h5">
                    {platform ?? short(manifest)}
                  </Title>
                  <Copies all={all.slice(first_layer, first_layer + layer_count)} />
                </Fragment>
              ))
            ) : (
              <Copies all={platforms.length ? all.slice(platforms[0].first_layer).slice(0, platforms[0].layer_count) : all} />
            )}
          </>
        );
      }}
    </Loaded>
  );
}

function Copies({ all }: { all: Layer[] }) {
  const tracked = all.filter((layer) => layer.tracked);
  const shown = tracked.slice(0, MAX_TASKS);
  return (
    <>
      {tracked.length < all.length && (
        <Note>{t("Files of up to 64 KiB are not tracked, and are left out here: {0}.", all.length - tracked.length)}</Note>
      )}
      {shown.length < tracked.length && (
        <Note>{t("Only the first {0} of {1} files are shown.", shown.length, tracked.length)}</Note>
      )}
      {shown.length > 0 && <WhoHas tasks={shown.map((layer) => layer.task)} layers={shown} />}
    </>
  );
}

export function PlatformInput(props: TextInputProps) {
  return <TextInput name="platform" label={t("Platform")} placeholder={t("same as the manager")} {...props} />;
}

function WhoHas({ tasks, layers }: { tasks: string[]; layers?: Layer[] }) {
  const live = usePaged<Holders>("live/holders", { tasks: tasks.join() });
  const parts = layers?.[0]?.name ? t("Files") : t("Layers");
  return (
    <Loaded of={live}>
      {({ holders, count, whole, copies, silent, tenures }) => (
        <>
          {silent.map((why) => (
            <Alert key={why} color="red">
              {t("A scheduler is unreachable")}: {why}
            </Alert>
          ))}
          {layers && (
            <Section title={parts} aside={<Note>{bytes(sum(layers, (layer) => layer.size))}</Note>}>
              <Rows
                rows={layers}
                columns={[
                  [layers[0]?.name ? t("Name") : t("Digest"), (row) => row.name ?? short(row.digest)],
                  [t("Size"), (row) => bytes(row.size)],
                  [t("Complete copies"), (_, place) => copies[place]],
                ]}
              />
            </Section>
          )}
          <Section title={t("Peers that have it")} aside={<Note>{t("complete: {0}, partial: {1}", whole, count - whole)}</Note>}>
            <Rows
              rows={holders}
              total={count}
              empty={silent.length > 0 ? t("Unknown") : t("No peer has it. The first use downloads it from the origin.")}
              columns={[
                [t("Name"), (row) => <ToPeer cluster={row.cluster_id} name={row.name} />],
                [t("Role"), roleOf],
                [t("Complete"), (row) => `${row.complete.length} / ${tasks.length}`],
                [
                  parts,
                  (row) => (
                    <Strip
                      cells={tasks.map((_, place) => (row.complete.includes(place) ? 1 : row.partial.includes(place) ? 0.25 : 0))}
                      label={t("complete: {0}, partial: {1}", row.complete.length, row.partial.length)}
                    />
                  ),
                ],
              ]}
            />
          </Section>
          {count > 0 && (
            <Section title={t("Eviction")} aside={<Note>{t("on the five peers with the least free space")}</Note>}>
              <Rows
                rows={tenures}
                empty={t("Unknown")}
                columns={[[t("Name"), (row) => <ToPeer cluster={row.cluster_id} name={row.peer} />], ...TENURE]}
              />
              <Note>
                {t("Content does not expire. When a cache needs space, the least recently used content is evicted first.")}
              </Note>
            </Section>
          )}
        </>
      )}
    </Loaded>
  );
}
