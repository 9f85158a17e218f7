import { ago, bytes } from "../format";
import { t } from "../i18n";
import type { Tenure } from "../types";

const KEPT: Record<string, string | undefined> = {
  mounted: t("In use: it stays"),
  pinned: t("Pinned: it stays"),
  image: t("Its image is removed"),
};

const room = (left: number) => (left ? t("{0} more has come", bytes(left)) : t("It may go now"));

/** The columns that stand for a date, which there is not. */
export const TENURE: [string, (row: Tenure) => string][] = [
  [t("Last use"), ({ kept, idle_seconds }) => (kept && kept !== "mounted" ? ago(idle_seconds) : "–")],
  [t("Kept until"), (row) => (row.room_bytes === null ? (KEPT[row.kept] ?? t("Unknown")) : room(row.room_bytes))],
];
