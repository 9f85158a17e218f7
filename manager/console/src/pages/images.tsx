import { Alert, Button, Group, Text, TextInput, type TextInputProps, Title } from "@mantine/core";
import { useSessionStorage } from "@mantine/hooks";
import { Fragment } from "react";
import { mutate } from "swr";
import { Link, useLocation } from "wouter";
import { ONCE, query, useLive, useMay, usePaged, useParam } from "../api";
import { bytes, short, sum } from "../format";
import { t } from "../i18n";
import { roleOf } from "./peers";
import { CachedContent, Causes, MAX_TASKS, PreheatedContent, counted } from "../parts/contents";
import { type Fields, Form } from "../parts/forms";
import { namesFiles } from "../parts/jobs";
import { Loaded, Note, Page, Rows, Section, To, ToPeer } from "../parts/layout";
import { RemoveButton } from "../parts/removal";
import { TENURE } from "../parts/tenure";
import { Strip } from "../parts/traffic";
import type { Holders, Image, Job, Layer } from "../types";

/** Only a click queries a registry, so that a shared link cannot. The tab remembers the click across a reload. */
export function ImagesPage() {
  const [[name], [platform], [job], [tasks], [title], [, navigate]] = [
    useParam("name"),
    useParam("platform"),
    useParam("job"),
    useParam("tasks"),
    useParam("title"),
    useLocation(),
  ];
  const [mayWrite, mayReadJobs, mayReadPeers, mayReadTasks] = [
    useMay("write jobs"),
    useMay("read jobs"),
    useMay("read peers"),
    useMay("read tasks"),
  ];
  const [asked, setAsked] = useSessionStorage({ key: "d7y.lookup", defaultValue: "", getInitialValueInEffect: false });
  const areTasks = name.startsWith("sha256:");
  const path = mayWrite && name && !areTasks && !namesFiles(name) ? `images?${query({ name, platform })}` : null;
  const image = useLive<Image>(path === asked ? path : null, ONCE);
  const lookUp = async (fields: Fields) => {
    const wanted = `images?${query({ name: fields.name.trim(), platform: fields.platform ?? "" })}`;
    setAsked(wanted);
    navigate(`/${wanted}`, { replace: true });
    await mutate(wanted);
  };
  const content = () => {
    if (job) return <OfJob key={job} id={Number(job)} />;
    if (tasks || areTasks) return <WhoHas key={tasks || name} tasks={(tasks || name).split(",")} />;
    return (
      <>
        {mayReadJobs && <PreheatedContent key={name} name={name} />}
        {path === asked ? (
          <Loaded of={image}>{(image) => <Current image={image} />}</Loaded>
        ) : (
          path && <Note>{t("Press Look up to ask the registry what this name refers to now.")}</Note>
        )}
        {name && !mayReadJobs && <Note>{t("Unknown: {0}", t("your role does not allow reading preheats"))}</Note>}
        {mayReadPeers && mayReadTasks && !name && <CachedContent />}
      </>
    );
  };
  return (
    <Page
      title={t("Images and models")}
      about={title || t("What the clusters hold, and which peers have it.")}
      actions={
        mayWrite &&
        (image.data || namesFiles(name)) && (
          <Button component={Link} href={`/preheats/new?${query({ image: name, platform })}`}>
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
            {mayWrite && <PlatformInput defaultValue={platform} />}
          </Group>
        </Form>
      </Section>
      {content()}
    </Page>
  );
}

/** The image that a name refers to at its registry. */
function Current({ image }: { image: Image }) {
  return (
    <>
      <Section title={t("At the registry")}>
        <Text size="sm" className="wrap">
          {t("{0} has the digest {1}.", image.name, short(image.digest))}
        </Text>
        {image.moved_from && (
          <Alert color="yellow">
            {t("This tag has moved. At its last preheat it had the digest {0}.", short(image.moved_from))}
          </Alert>
        )}
        <Text size="sm">
          {image.preheat_job_id === null ? (
            t("The current image has not been preheated.")
          ) : (
            <To href={`/preheats/${image.preheat_job_id}`}>{t("The current image has been preheated.")}</To>
          )}
        </Text>
      </Section>
      <WhoHas key={image.manifest} tasks={image.layers.map((layer) => layer.task)} layers={image.layers} />
    </>
  );
}

/** The content of a preheat, under its name. */
function OfJob({ id }: { id: number }) {
  const live = useLive<Job>(`jobs/${id}`, { refreshInterval: 0 });
  const mayReadTasks = useMay("read tasks");
  return (
    <Loaded of={live}>
      {({ args, platforms, progress, user_id }) => {
        if (!mayReadTasks) return <PreheatedContent name={args.url} />;
        const all = progress?.layers ?? [];
        return (
          <>
            <Group justify="space-between">
              <Title order={2} size="h4" className="wrap">
                {args.url}
              </Title>
              <RemoveButton url={args.url} type={args.type} owner={user_id} />
            </Group>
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

function WhoHas(props: { tasks: string[]; layers?: Layer[] }) {
  if (useMay("read tasks")) return <Holdings {...props} />;
  return <Note>{t("The copies of each layer are unknown, because your role does not allow reading peers' caches.")}</Note>;
}

function Holdings({ tasks, layers }: { tasks: string[]; layers?: Layer[] }) {
  const live = usePaged<Holders>("live/holders", { tasks: tasks.join() });
  const parts = layers?.[0]?.name ? t("Files") : t("Layers");
  return (
    <Loaded of={live}>
      {({ holders, count, whole, copies, silent, tenures }) => (
        <>
          <Causes of={silent} />
          {layers && (
            <Section title={parts} aside={<Note>{bytes(sum(layers, (layer) => layer.size))}</Note>}>
              <Rows
                rows={layers}
                columns={[
                  [
                    layers[0]?.name ? t("Name") : t("Digest"),
                    (row) => <div className="wrap">{row.name ?? short(row.digest)}</div>,
                  ],
                  [t("Size"), (row) => bytes(row.size)],
                  [t("Complete copies"), (_, place) => counted(copies[place], silent.length > 0)],
                ]}
              />
            </Section>
          )}
          <Section
            title={t("Peers that have it")}
            aside={
              <Note>
                {t(
                  "complete: {0}, partial: {1}",
                  counted(whole, silent.length > 0),
                  silent.length > 0 ? t("Unknown") : Number(count) - Number(whole),
                )}
              </Note>
            }
          >
            <Rows
              rows={holders}
              total={count ?? holders.length}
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
                  "minor",
                ],
              ]}
            />
          </Section>
          {count !== null && count > 0 && (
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
