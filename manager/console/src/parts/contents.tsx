import { Alert, NativeSelect } from "@mantine/core";
import { useState } from "react";
import { query, useLive, usePaged } from "../api";
import { ago, bytes, date, short, sum } from "../format";
import { t } from "../i18n";
import { IN_ROW } from "./forms";
import { Loaded, Note, Rows, Section, To } from "./layout";
import { SchedulerProblems, useUnknownClusters } from "./problems";
import { RemoveButton } from "./removal";
import type { Inspected, Peer, Preheated, Task } from "../types";

/** The manager locates at most this many tasks at once. */
export const MAX_TASKS = 128;
/** Each row costs a request to every scheduler. */
const RARELY = { refreshInterval: 30_000 };

/** Holders that a row names. */
const NAMED = 3;

/** A number of copies. It is only a lower bound while a scheduler is missing. */
export const counted = (count: number | null, isLowerBound: boolean) =>
  count === null ? t("Unknown") : isLowerBound ? t("at least {0}", count) : count;

export function Causes({ of }: { of: string[] }) {
  return [...new Set(of)].map((why) => (
    <Alert key={why} color="red">
      {t("Not all copies can be counted: {0}", why)}
    </Alert>
  ));
}

/** What was preheated, and how many peers have it now. */
export function PreheatedContent({ name }: { name: string }) {
  // The manager ignores `_`. It makes the list load again when a scheduler stops or returns.
  const live = usePaged<Preheated[]>("preheated", { image: name, _: String(useUnknownClusters().length) }, RARELY);
  return (
    <Section title={t("Preheated")}>
      <Causes of={live.data?.flatMap((row) => (row.silent ? `${row.cluster}: ${row.silent}` : [])) ?? []} />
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
              [t("Digest"), (row) => short(row.manifest)],
              [t("Platform"), (row) => row.platform, "minor"],
              [t("Cluster"), (row) => row.cluster],
              [t("Complete copies"), (row) => counted(row.whole, Boolean(row.silent))],
              [t("Peers"), (row) => <div className="wrap">{named(row.holders)}</div>],
              [t("Partial copies"), (row) => counted(row.partial, false), "minor"],
              [t("Last preheat"), (row) => date(row.preheated_at), "minor"],
              [t("Actions"), (row) => <RemoveButton url={row.url} owner={row.user_id} cluster={row.cluster} look={IN_ROW} />],
            ]}
          />
        )}
      </Loaded>
    </Section>
  );
}

const named = (peers: string[]) => peers.slice(0, NAMED).join(", ") + (peers.length > NAMED ? ", …" : "");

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
  if (!peer) return <SchedulerProblems />;
  return (
    <Section title={t("Cached")} aside={picker}>
      <Loaded of={live}>
        {({ tasks, task_count, silent }) => (
          <>
            <Rows
              rows={byOrigin(tasks)}
              empty={silent ? t("Unknown: {0}", silent) : t("This peer's cache is empty.")}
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
            {task_count !== null && task_count > tasks.length && (
              <Note>{t("the {0} most recently used of {1}", tasks.length, task_count)}</Note>
            )}
          </>
        )}
      </Loaded>
    </Section>
  );
}

function byOrigin(all: Task[]) {
  const names = [...new Set(all.map((task) => task.name))].toSorted();
  return names.map((name) => ({ name, tasks: all.filter((task) => task.name === name) }));
}
