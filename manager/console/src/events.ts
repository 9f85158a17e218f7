// The manager says what to ask for again: docs/adr/0015. One visible tab of a browser listens, and tells the others.

import { useSyncExternalStore } from "react";
import { mutate } from "swr";

const NAME = "d7y.events";
/** The manager says something every 5 s. */
const SILENCE_MS = 20_000;
const AGAIN_MS = 2000;
/** After "too many are listening". */
const AGAIN_WHEN_FULL_MS = 30_000;
/** The paths that each event is about. `lost` is the listening tab's own. */
const TOPICS: Record<string, RegExp | undefined> = {
  survey: /^(live\/|schedulers|seed-peers|peers)/,
  jobs: /^(jobs|schedules|preheat)/,
  audits: /^audits/,
  everything: /^/,
  lost: /^/,
};

const tabs = new BroadcastChannel(NAME);
const watched = new Set<{ path: string }>();
/** Paths that are being asked for, and whether an event has come for them since. */
const asking = new Map<string, boolean>();
const observers = new Set<() => void>();
let isLive = false;
let silence: number | undefined;

const observe = (observer: () => void) => (observers.add(observer), () => void observers.delete(observer));
export const useIsLive = () => useSyncExternalStore(observe, () => isLive);

/** Has `path` asked for again with each event that is about it, until the result is called. */
export function watch(path: string) {
  const entry = { path };
  watched.add(entry);
  return () => void watched.delete(entry);
}

/** One question at a time: a second would make the answer to the first count for nothing, and a slow manager show none. */
async function refresh(path: string) {
  if (asking.has(path)) return void asking.set(path, true);
  do {
    asking.set(path, false);
    await mutate(path).catch(() => {});
  } while (asking.get(path));
  asking.delete(path);
}

function hear(topic: string) {
  const wasLive = isLive;
  isLive = topic !== "lost";
  clearTimeout(silence);
  if (isLive) silence = setTimeout(hear, SILENCE_MS, "lost");
  if (isLive !== wasLive) observers.forEach((observer) => observer());
  if (document.hidden || !(isLive || wasLive)) return;
  new Set([...watched].map(({ path }) => path)).forEach((path) => TOPICS[topic]?.test(path) && refresh(path));
}

function tell(topic: string) {
  tabs.postMessage(topic);
  hear(topic);
}

/** One stream. Gives the time to wait before the next: none after one that has lasted, as each ends with its connection's time. */
async function listen(headers: Record<string, string>, hidden: AbortSignal) {
  const [silent, began] = [new AbortController(), performance.now()];
  let timer = setTimeout(() => silent.abort(), SILENCE_MS);
  try {
    const signal = AbortSignal.any([hidden, silent.signal]);
    const answer = await fetch("/api/v1/live/events", { headers: { ...headers, Accept: "text/event-stream" }, signal });
    if (!answer.ok) return answer.status === 429 ? AGAIN_WHEN_FULL_MS : AGAIN_MS;
    const reader = answer.body!.pipeThrough(new TextDecoderStream()).getReader();
    for (let rest = "", read; !(read = await reader.read()).done;) {
      clearTimeout(timer);
      timer = setTimeout(() => silent.abort(), SILENCE_MS);
      const lines = (rest + read.value).split("\n");
      rest = lines.pop()!;
      for (const line of lines) if (line.startsWith("data:")) tell(line.slice(5).trim());
    }
    return performance.now() - began > AGAIN_MS ? 0 : AGAIN_MS;
  } catch {
    return AGAIN_MS;
  } finally {
    clearTimeout(timer);
  }
}

async function keepListening(headers: Record<string, string>, hidden: AbortSignal) {
  while (!hidden.aborted) {
    const wait = await listen(headers, hidden);
    if (wait === 0 || hidden.aborted) continue;
    tell("lost");
    // Not all browsers at once after a restart.
    await new Promise((later) => setTimeout(later, wait * (0.5 + Math.random())));
  }
}

export function startListening(headers: Record<string, string>) {
  let shown = new AbortController();
  const takeTurn = () => {
    shown.abort();
    if (document.hidden) return;
    const { signal } = (shown = new AbortController());
    navigator.locks?.request(NAME, { signal }, () => keepListening(headers, signal)).catch(() => {});
  };
  tabs.onmessage = ({ data }) => hear(data);
  document.addEventListener("visibilitychange", takeTurn);
  takeTurn();
}
