import { useEffect } from "react";
import useSWR, { mutate, type SWRConfiguration } from "swr";
import { useSearchParams } from "wouter";
import { startListening, useIsLive, watch } from "./events";
import { t } from "./i18n";
import type { Overview, User } from "./types";

const SESSION = "d7y.session";
/** While there is no stream of events. */
const REFRESH_MS = 3000;
/** While there is one, for what changes by itself, such as what expires. */
const LIVE_REFRESH_MS = 60_000;
/** Longer than the manager takes for any request. */
const TIMEOUT_MS = 35_000;
export const PER_PAGE = 50;

/** The half of the session that is no cookie. When it changes, here or in another tab, the page is loaded anew: nothing of one user stays for the next. */
export const session: { id: number; csrf_token: string } | null = JSON.parse(localStorage.getItem(SESSION) ?? "null");
addEventListener("storage", (event) => event.key === SESSION && location.reload());
if (session) startListening({ "X-CSRF-Token": session.csrf_token });

export function setSession(next: typeof session) {
  localStorage.setItem(SESSION, JSON.stringify(next));
  location.reload();
}

/** The manager has not answered at all, or can do nothing now. */
export class Unreachable extends Error {}
/** The manager refused the request, and would refuse it again. `field` is the dotted key of the value that it rejected. */
export class Refused extends Error {
  constructor(
    message: string,
    readonly status: number,
    readonly field?: string,
  ) {
    super(message);
  }
}
export const isRefusal = (error: unknown, status: number) => error instanceof Refused && error.status === status;

function failure(status: number, { message, field }: { message: string; field?: string }) {
  if (status >= 502 && status <= 504) return new Unreachable(message);
  return status >= 500 || [408, 424, 429].includes(status) ? new Error(message) : new Refused(message, status, field);
}

/** JSON would turn NaN into null, which often means "no limit". */
function finite(key: string, value: unknown) {
  if (typeof value === "number" && !Number.isFinite(value)) throw new Refused(t("Enter a number."), 400, key);
  return value;
}

export type Answer<T> = { data: T; total: number; etag?: string };

export async function request<T>(method: string, path: string, body?: unknown, etag?: string): Promise<Answer<T>> {
  const headers = { "X-CSRF-Token": session?.csrf_token ?? "none", "Content-Type": "application/json" };
  const unreachable = () => Promise.reject(new Unreachable(t("The manager does not answer.")));
  const answer = await fetch(`/api/v1/${path}`, {
    method,
    headers: etag ? { ...headers, "If-Match": etag } : headers,
    body: JSON.stringify(body, finite),
    signal: AbortSignal.timeout(TIMEOUT_MS),
  }).catch(unreachable);
  // Another tab may have signed in anew meanwhile.
  if (answer.status === 401 && session && localStorage.getItem(SESSION) === JSON.stringify(session)) setSession(null);
  const text = await answer.text().catch(unreachable);
  const data = answer.headers.get("Content-Type")?.includes("json") ? JSON.parse(text) : undefined;
  if (!answer.ok) throw failure(answer.status, data?.message ? data : { message: `${answer.status} ${text.slice(0, 200)}` });
  return { data, total: Number(answer.headers.get("X-Total-Count")), etag: answer.headers.get("ETag") ?? undefined };
}

/** A change; whatever is shown is asked for anew. */
export async function change<T>(method: string, path: string, body?: unknown, etag?: string): Promise<T> {
  const { data } = await request<T>(method, path, body, etag);
  void mutate((key) => !String(key).startsWith("images?"));
  return data;
}

export const query = (values: Record<string, string | number>) =>
  new URLSearchParams(Object.entries(values).flatMap(([key, value]) => (value === "" ? [] : [[key, String(value)]])));

/** `last` outlives a failure. It is only for the choices of an open form and for the signed-in user, never for a status. */
export type Live<T> = Partial<Answer<T>> & { error?: Error; last?: T };

/**
 * Requested again when the manager says so, and every `refreshInterval` while it cannot; with 0 never. Only while the tab is visible.
 * There is no `data` while the last request has failed. A refusal is not retried.
 */
export function useLive<T>(path: string | null, { refreshInterval = REFRESH_MS, ...options }: SWRConfiguration = {}): Live<T> {
  const isLive = useIsLive();
  const { data, error } = useSWR(path, (path: string) => request<T>("GET", path), {
    refreshInterval: isLive && refreshInterval !== 0 ? LIVE_REFRESH_MS : refreshInterval,
    focusThrottleInterval: 0,
    shouldRetryOnError: (error) => !(error instanceof Refused),
    onErrorRetry: (_error, _key, _config, again, how) => void setTimeout(again, REFRESH_MS, how),
    ...options,
  });
  // Each forbidden request adds an audit record.
  const isWatched = refreshInterval !== 0 && !isRefusal(error, 403);
  useEffect(() => (path && isWatched ? watch(path) : undefined), [path, isWatched]);
  return { ...(error ? { error } : data), last: data?.data };
}

/** For what costs a request to a registry. */
export const ONCE: SWRConfiguration = {
  refreshInterval: 0,
  shouldRetryOnError: false,
  revalidateOnFocus: false,
  revalidateOnReconnect: false,
};

/** State that stands in the address, so that a link shows the same. Any change begins at the first page. */
export function useParam(name: string): [string, (value: string) => void] {
  const [params, set] = useSearchParams();
  const others = () => Object.fromEntries(new URLSearchParams(location.search));
  return [params.get(name) ?? "", (value) => set(query({ ...others(), page: "", [name]: value }), { replace: true })];
}

export const usePage = () => Math.max(1, parseInt(useParam("page")[0]) || 1);

export function usePaged<T>(path: string, filters: Record<string, string> = {}, options?: SWRConfiguration): Live<T> {
  return useLive<T>(`${path}?${query({ ...filters, page: usePage(), per_page: PER_PAGE })}`, {
    keepPreviousData: true,
    ...options,
  });
}

export const useOneself = () => useLive<User & { permissions: string[] }>("user", { refreshInterval: 30_000 });
export const useUser = () => useOneself().last;
export const useMayMakeClusters = () => [useMay("write clusters"), useUser()?.clusters === null].every(Boolean);
/** Whether the manager would let the user: `useMay("write jobs")`. What he may not is not asked for, as each refusal has a record. */
export const useMay = (permission: string) => useUser()?.permissions.includes(permission) ?? false;
/** Whether the user may stop, change or remove a job, schedule or pin of this owner. */
export const useMayChange = (userId?: number | null) =>
  [useMay("write jobs"), [useUser()?.id === userId, useMay("write all-jobs")].some(Boolean)].every(Boolean);

/** The permissions of which a page needs one. The first match applies, and every user may see the other pages. */
const PAGES: [RegExp, ...string[]][] = [
  [/^\/clusters\/which/, "read clusters"],
  [/^\/clusters\/./, "read clusters", "read peers"],
  [/^\/peers\/one/, "read tasks"],
  [/^\/images/, "read tasks", "read jobs"],
  [/^\/($|clusters|peers)/, "read peers"],
  [/^\/hosts/, "read hosts"],
  [/^\/preheats\/new/, "write jobs"],
  [/^\/preheats/, "read jobs"],
  [/^\/registries/, "read registry-credentials"],
  [/^\/users/, "read users"],
  [/^\/roles/, "read roles"],
  [/^\/providers/, "read oidc-providers"],
  [/^\/audit/, "read audits"],
  [/^\/settings/, "read support"],
];

export function useMayVisit() {
  const own = useUser()?.permissions ?? [];
  return (href: string) => PAGES.find(([page]) => page.test(href))?.some((needed) => own.some((one) => one === needed)) ?? true;
}

export const useOverview = () => useLive<Overview>(useMay("read peers") ? "live/overview" : null);

/** The failure that the frame tells, once for the whole page. */
export const useOutage = () => [useOverview().error, useOneself().error].find(Boolean);

/** Every row of a list. */
export async function everything<T>(path: string, filters: Record<string, string> = {}): Promise<T[]> {
  const rows: T[] = [];
  for (let page = 1; ; page++) {
    const { data } = await request<T[]>("GET", `${path}?${query({ ...filters, page, per_page: 1000 })}`);
    if (data.length === 0) return rows;
    rows.push(...data);
  }
}

export function download(name: string, text: string) {
  const href = URL.createObjectURL(new Blob([text]));
  Object.assign(document.createElement("a"), { href, download: name }).click();
  URL.revokeObjectURL(href);
}
