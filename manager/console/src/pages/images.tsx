import { Alert, Button, Group, TextInput, type TextInputProps } from "@mantine/core";
import { useState } from "react";
import { Link } from "wouter";
import { query, request, useMay, usePaged, useParam } from "../api";
import { bytes, short, sum } from "../format";
import { t } from "../i18n";
import { roleOf } from "./peers";
import { type Fields, Form } from "../parts/forms";
import { Loaded, Note, Page, Rows, Section, ToPeer } from "../parts/layout";
import { TENURE } from "../parts/tenure";
import { Strip } from "../parts/traffic";
import type { Holders, Image, Layer } from "../types";

/** Only a click asks a registry: a link that somebody else has made does not. */
export function ImagesPage() {
  const [[name, setName], mayWrite] = [useParam("name"), useMay("write jobs")];
  const [found, setFound] = useState<{ asked: string; platform: string; image: Image }>();
  const areTasks = (name: string) => name.startsWith("sha256:");
  const lookUp = async (fields: Fields) => {
    const asked = fields.name.trim();
    setName(asked);
    if (!areTasks(asked))
      setFound({
        asked,
        platform: fields.platform,
        image: (await request<Image>("GET", `images?${query({ ...fields, name: asked })}`)).data,
      });
  };
  const image = found?.asked === name ? found.image : undefined;
  return (
    <Page
      title={t("Images")}
      about={t("Who has an image, a layer or a file now.")}
      actions={
        image && (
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
              label={mayWrite ? t("Image or task") : t("Task")}
              placeholder={mayWrite ? "registry.example/app:1.2" : "sha256:…"}
              defaultValue={name}
              required
              flex="1 1 16rem"
            />
            {mayWrite && <PlatformInput />}
          </Group>
        </Form>
      </Section>
      {areTasks(name) ? (
        <WhoHas key={name} tasks={name.split(",")} />
      ) : (
        image && <WhoHas key={image.manifest} tasks={image.layers.map((layer) => layer.task)} layers={image.layers} />
      )}
    </Page>
  );
}

export function PlatformInput(props: TextInputProps) {
  return <TextInput name="platform" label={t("Platform")} placeholder={t("as the manager's")} {...props} />;
}

function WhoHas({ tasks, layers }: { tasks: string[]; layers?: Layer[] }) {
  const live = usePaged<Holders>("live/holders", { tasks: tasks.join() });
  return (
    <Loaded of={live}>
      {({ holders, count, whole, copies, silent, tenures }) => (
        <>
          {silent.map((why) => (
            <Alert key={why} color="red">
              {t("A scheduler cannot be asked")}: {why}
            </Alert>
          ))}
          {layers && (
            <Section title={t("Layers")} aside={<Note>{bytes(sum(layers, (layer) => layer.size))}</Note>}>
              <Rows
                rows={layers}
                columns={[
                  [t("Digest"), (row) => short(row.digest)],
                  [t("Size"), (row) => bytes(row.size)],
                  [t("Whole copies"), (_, place) => copies[place]],
                ]}
              />
            </Section>
          )}
          <Section title={t("Who has it")} aside={<Note>{t("all of it: {0}, a part: {1}", whole, count - whole)}</Note>}>
            <Rows
              rows={holders}
              total={count}
              empty={silent.length > 0 ? t("Unknown") : t("Nobody: the first start reads the registry.")}
              columns={[
                [t("Name"), (row) => <ToPeer cluster={row.cluster_id} name={row.name} />],
                [t("Role"), roleOf],
                [t("Whole layers"), (row) => `${row.complete.length} / ${tasks.length}`],
                [
                  t("Layers"),
                  (row) => (
                    <Strip
                      cells={tasks.map((_, place) => (row.complete.includes(place) ? 1 : row.partial.includes(place) ? 0.25 : 0))}
                      label={t("all of it: {0}, a part: {1}", row.complete.length, row.partial.length)}
                    />
                  ),
                ],
              ]}
            />
          </Section>
          {count > 0 && (
            <Section title={t("Until when")} aside={<Note>{t("on the five holders with the least room")}</Note>}>
              <Rows
                rows={tenures}
                empty={t("Unknown")}
                columns={[[t("Name"), (row) => <ToPeer cluster={row.cluster_id} name={row.peer} />], ...TENURE]}
              />
              <Note>
                {t(
                  "Nothing expires by time. When a cache needs room, what was used longest ago goes first; each use moves it to the back.",
                )}
              </Note>
            </Section>
          )}
        </>
      )}
    </Loaded>
  );
}
