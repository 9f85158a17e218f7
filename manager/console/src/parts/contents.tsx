import { NativeSelect } from "@mantine/core";
import { useState } from "react";
import { query, useLive, usePaged } from "../api";
import { ago, bytes, date, sum } from "../format";
import { t } from "../i18n";
import { Loaded, Note, Rows, Section, To } from "./layout";
import type { Inspected, Peer, Preheated, Task } from "../types";

/** The manager locates at most this many tasks at once. */
export const MAX_TASKS = 128;
/** Each row costs a request to every scheduler. */
const RARELY = { refreshInterval: 30_000 };

/** What was preheated, and how many peers have it now. */
export function PreheatedContent({ name }: { name: string }) {
  const live = usePaged<Preheated[]>("preheated", { image: name }, RARELY);
  return (
    <Section title={t("Preheated")}>
      <Loaded of={live}>
        {(rows) => (
          <Rows
            rows={rows}
            total={live.total}
            empty={name ? t("{0} has not been preheated.", name) : t("Nothing has been preheated yet.")}
            columns={[
              [
                t("Name"),
                (row) => (
                  <div className="wrap">
                    <To href={`/images?job=${row.job_id}`}>{row.url}</To>
                  </div>
                ),
              ],
              [t("Platform"), (row) => row.platform],
              [t("Cluster"), (row) => row.cluster],
              [t("Complete copies"), (row) => (row.silent ? t("Unknown") : row.whole)],
              [t("Partial copies"), (row) => (row.silent ? t("Unknown") : row.partial)],
              [t("Last preheat"), (row) => date(row.preheated_at)],
            ]}
          />
        )}
      </Loaded>
    </Section>
  );
}

/** A peer's cache by repository. Seeds come first, because what nodes pull passes through them. */
export function CachedContent() {
  const peers = (useLive<Peer[]>("live/peers?per_page=200").data ?? []).toSorted((a, b) => Number(b.is_seed) - Number(a.is_seed));
  const choices = peers.map(({ cluster_id, name }) => ({ value: `${cluster_id}/${encodeURIComponent(name)}`, label: name }));
  const [chosen, choose] = useState("");
  const peer = (choices.find(({ value }) => value === chosen) ?? choices.at(0))?.value;
  const live = useLive<Inspected>(peer ? `live/peers/${peer}` : null, RARELY);
  const picker = (
    <NativeSelect aria-label={t("Peer")} data={choices} value={peer} onChange={({ target }) => choose(target.value)} />
  );
  return (
    peer && (
      <Section title={t("Cached")} aside={picker}>
        <Loaded of={live}>
          {({ tasks, task_count, silent }) => (
            <>
              <Rows
                rows={byOrigin(tasks)}
                empty={silent ?? t("This peer's cache is empty.")}
                columns={[
                  [
                    t("Repository or host"),
                    (row) => (
                      <div className="wrap">
                        <To
                          href={`/images?${query({
                            tasks: row.tasks
                              .slice(0, MAX_TASKS)
                              .map(({ id }) => id)
                              .join(),
                            title: row.name,
                          })}`}
                        >
                          {row.name}
                        </To>
                      </div>
                    ),
                  ],
                  [t("Layers and files"), (row) => row.tasks.length],
                  [t("Size"), (row) => bytes(sum(row.tasks, (task) => task.bytes))],
                  [t("Last use"), (row) => ago(Math.min(...row.tasks.map((task) => task.idle_seconds)))],
                ]}
              />
              {task_count > tasks.length && <Note>{t("the {0} most recently used of {1}", tasks.length, task_count)}</Note>}
            </>
          )}
        </Loaded>
      </Section>
    )
  );
}

function byOrigin(all: Task[]) {
  const names = [...new Set(all.map((task) => task.name))].toSorted();
  return names.map((name) => ({ name, tasks: all.filter((task) => task.name === name) }));
}
