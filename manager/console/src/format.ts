import { language } from "./i18n";

const digits = new Intl.NumberFormat(language, { maximumSignificantDigits: 3 });
const dates = new Intl.DateTimeFormat(language, { dateStyle: "medium", timeStyle: "medium", hourCycle: "h23" });
const zoned = new Intl.DateTimeFormat(language, { dateStyle: "medium", timeStyle: "long", hourCycle: "h23" });
const times = new Intl.DateTimeFormat(language, { timeStyle: "medium", hourCycle: "h23" });
const relative = new Intl.RelativeTimeFormat(language);
const UNITS = Object.entries({ day: 86_400, hour: 3600, minute: 60 }) as [Intl.RelativeTimeFormatUnit, number][];

/** In powers of 1,000, as the CLI prints them. */
export function bytes(count = 0): string {
  const power = Math.min(5, Math.floor(Math.log10(Math.max(1, count)) / 3));
  return `${digits.format(count / 1000 ** power)} ${["B", "kB", "MB", "GB", "TB", "PB"][power]}`;
}

export const rate = (count = 0) => `${bytes(count)}/s`;
export const duration = (ms: number) => (ms < 1000 ? `${digits.format(ms)} ms` : `${digits.format(ms / 1000)} s`);
export const date = (at: string | number) => dates.format(new Date(at));
/** With the browser's time zone, for a time that is shown beside times of another zone. */
export const zonedDate = (at: string | number) => zoned.format(new Date(at));
export function ago(seconds: number) {
  const [unit, length] = UNITS.find(([, length]) => seconds >= length) ?? ["second", 1];
  return relative.format(-Math.floor(seconds / length), unit);
}
export const clock = (at: number) => times.format(at);
export const percent = (part: number, whole: number) => (whole ? `${Math.floor((100 * part) / whole)} %` : "–");
/** As containerd's tools show digests. */
export const short = (digest: string) => digest.replace("sha256:", "").slice(0, 12);
export const sum = <T>(rows: T[], of: (row: T) => number) => rows.reduce((total, row) => total + of(row), 0);
