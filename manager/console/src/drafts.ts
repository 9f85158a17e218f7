// Conflict detection for every form that changes a record: If-Match, and a three-way merge when the manager answers 412.

import { change, isRefusal, request } from "./api";
import { t } from "./i18n";

/** `base` is the record as it was read, and `mine` is the same record with the user's edits. */
export type Draft<T> = { base: T; etag?: string; mine: T };

export const draftOf = <T>({ data, etag }: { data: T; etag?: string }): Draft<T> => ({ base: data, etag, mine: data });

/** Another user has changed the record from `before` to `after`. */
export class Conflict extends Error {
  constructor(
    readonly before: object,
    readonly after: object,
  ) {
    super(t("Another user has made the changes below. Nothing was saved, and your input is kept. Review it and confirm again."));
  }
}

/** Sends the request if the record is unchanged. Otherwise it moves the edits to the current record, and throws a `Conflict`. */
export async function save<T extends object>(
  method: string,
  path: string,
  body: unknown,
  draft: Draft<T>,
  setDraft: (draft: Draft<T>) => void,
) {
  try {
    await change(method, path, body, draft.etag);
  } catch (error) {
    if (!isRefusal(error, 412)) throw error;
    const { data, etag } = await request<T>("GET", path);
    setDraft({ base: data, etag, mine: merged(draft.base, draft.mine, data) as T });
    throw new Conflict(draft.base, data);
  }
}

/** Keeps the changes of both sides, in lists too. If both have changed one value, it keeps `mine`. */
function merged(base: unknown, mine: unknown, theirs: unknown): unknown {
  if (same(base, mine)) return theirs;
  if (same(base, theirs)) return mine;
  if (Array.isArray(base) && Array.isArray(mine) && Array.isArray(theirs)) {
    const has = (list: unknown[], item: unknown) => list.some((other) => same(item, other));
    const list = theirs.filter((item) => has(mine, item) || !has(base, item));
    mine.forEach((item, place) => has(base, item) || has(list, item) || list.splice(place, 0, item));
    return list;
  }
  if (!(isRecord(base) && isRecord(mine) && isRecord(theirs))) return mine;
  return Object.fromEntries(Object.keys({ ...theirs, ...mine }).map((key) => [key, merged(base[key], mine[key], theirs[key])]));
}

const isRecord = (value: unknown): value is Record<string, unknown> => value instanceof Object && !Array.isArray(value);

/** Ignores the order of keys and of ids, and treats a missing key as null. */
export function same(a: unknown, b: unknown): boolean {
  if (isRecord(a) && isRecord(b)) return Object.keys({ ...a, ...b }).every((key) => same(a[key], b[key]));
  if (!(Array.isArray(a) && Array.isArray(b))) return (a ?? null) === (b ?? null);
  return a.length === b.length && a.every((item, place) => (typeof item === "number" ? b.includes(item) : same(item, b[place])));
}
