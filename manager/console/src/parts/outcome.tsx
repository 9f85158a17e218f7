import { t } from "../i18n";
import { Dot, type Tone } from "./layout";
import type { Job } from "../types";

export const OUTCOMES: Record<Job["outcome"], [Tone, string]> = {
  running: ["seed", t("Running")],
  done: ["node", t("Done")],
  partial: ["origin", t("Partly done")],
  failed: ["failed", t("Failed")],
  stopped: ["step", t("Stopped")],
};

/** `missed` is the number of peers that a partly done job missed. */
export function OutcomeBadge({ outcome, missed }: { outcome: Job["outcome"]; missed?: number | null }) {
  const [tone, name] = OUTCOMES[outcome];
  return <Dot tone={tone}>{outcome === "partial" && missed ? t("Partly done, {0} missed", missed) : name}</Dot>;
}
