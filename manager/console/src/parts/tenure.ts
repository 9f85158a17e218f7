import { ago, bytes, date } from "../format";
import { t } from "../i18n";
import type { Tenure } from "../types";

const KEPT: Record<string, string | undefined> = {
  mounted: t("Kept while in use"),
  pinned: t("Kept while pinned"),
  image: t("Kept while the image exists"),
};

const room = (left: number) => (left ? t("Evicted after {0} of new data", bytes(left)) : t("May be evicted at any time"));

function retention(row: Tenure) {
  if (row.pinned_until)
    return t(row.kept === "preheated" ? "Kept for a rollout until {0}" : "Pinned until {0}", date(row.pinned_until * 1000));
  return row.room_bytes === null ? (KEPT[row.kept] ?? t("Unknown")) : room(row.room_bytes);
}

/** The columns that stand for a date, which there is not. */
export const TENURE: [string, (row: Tenure) => string, "minor"?][] = [
  [t("Last use"), ({ kept, idle_seconds }) => (kept && kept !== "mounted" ? ago(idle_seconds) : "–"), "minor"],
  [t("Retention"), retention],
];
