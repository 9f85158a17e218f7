import { Divider, Group, Text } from "@mantine/core";
import { duration, short } from "../format";
import { t } from "../i18n";
import { Note, type Tone } from "./layout";
import { SOURCES } from "./traffic";
import type { Span, Start } from "../types";

const STEPS: Record<string, string> = {
  resolve: t("Resolve"),
  announce: t("Announce"),
  index: t("Index"),
  mount: t("Mount"),
  failed: t("Failed"),
};

const toneOf = (source: string): Tone => (source in SOURCES ? (source as Tone) : "step");
const endOf = (spans: Span[]) => Math.max(0, ...spans.map((span) => span.atMs + span.tookMs));

/** One start of a container, as `d7y why` tells it. */
export function Waterfall({ start: { steps, reads } }: { start: Start }) {
  const end = Math.max(1, endOf(steps), endOf(reads.slowest), reads.lastAtMs ?? 0);
  const bar = (span: Span, tone: Tone, name: string, detail: (string | undefined)[], hint?: string) => (
    <div className="waterfall" key={`${name} ${span.atMs} ${detail} ${hint}`} title={hint}>
      <Text size="sm">
        {name}{" "}
        <Text span size="xs" c="dimmed">
          {detail.filter(Boolean).join(" · ")}
        </Text>
      </Text>
      <div className="track" role="img" aria-label={t("from {0} on", duration(span.atMs))}>
        <div
          style={{
            marginLeft: `min(${(100 * span.atMs) / end}%, 100% - 3px)`,
            flex: `0 0 max(3px, ${(100 * span.tookMs) / end}%)`,
            background: `var(--${tone})`,
          }}
        />
      </div>
      <Text size="sm" ta="right">
        {duration(span.tookMs)}
      </Text>
    </div>
  );
  return (
    <div>
      <Text size="sm" mb="xs">
        {!steps.some((step) => step.what === "failed") && t("Mounted after {0}.", duration(endOf(steps)))}{" "}
        {reads.missed
          ? t("{0} reads waited, {1} in total; {2} failed.", reads.missed, duration(reads.waitedMs), reads.failed)
          : t("No read had to wait.")}
      </Text>
      <div className="waterfall" aria-hidden>
        <span />
        <Group justify="space-between">
          {[0, 0.5, 1].map((share) => (
            <Note key={share}>{duration(share * end)}</Note>
          ))}
        </Group>
      </div>
      {steps.map((step) =>
        bar(step, step.what === "failed" ? "failed" : "step", STEPS[step.what] ?? step.what, [
          step.layer && short(step.layer),
          step.detail,
        ]),
      )}
      {reads.missed > 0 && <Divider my="xs" labelPosition="left" label={t("The reads that waited longest")} />}
      {reads.slowest
        .toSorted((a, b) => a.atMs - b.atMs)
        .map((read) =>
          bar(
            read,
            read.failed ? "failed" : toneOf(read.source),
            read.path ?? short(read.layer),
            [read.failed ? t("Failed") : read.source, read.parent],
            t("Request {0} in the logs", read.requestId),
          ),
        )}
    </div>
  );
}
