import { Code } from "@mantine/core";
import { useOverview } from "../api";
import { bytes, date } from "../format";
import { t } from "../i18n";
import { Dot, Note, Rows, Section, type Tone } from "./layout";
import type { Finding, Inspected } from "../types";

/** Its name, whether it is as it should be (undefined: not known), and what was found. */
type Check = [name: string, isGood: boolean | undefined, found: string];

/** The lines of `d7y doctor` for which a peer tells the facts. A peer that does not respond has no `vitals`. */
export function Checks({ peer }: { peer: Inspected }) {
  const [overview, { vitals }] = [useOverview().data, peer];
  if (!vitals?.version || !overview) return;
  const cluster = overview.clusters.find(({ id }) => id === peer.cluster_id);
  const seeds = cluster?.seeds?.count;
  const others = [...new Set([overview.version, ...(cluster?.schedulers ?? []).map(({ version }) => version)])];
  const checks: Check[] = [
    [t("Health"), !vitals.unhealthy, vitals.unhealthy],
    [t("Scheduler"), true, t("connected and responding")],
    vitals.untrusted_seed
      ? [t("Seeds"), false, `${t("Does not trust a seed")}: ${vitals.untrusted_seed}`]
      : seeds === undefined
        ? [t("Seeds"), undefined, cluster?.unknown ?? ""]
        : [t("Seeds"), seeds > 0, t("{0} in its cluster", seeds)],
    [
      t("Cache"),
      vitals.damaged_chunks === 0,
      t("{0} of {1}; damaged chunks: {2}", bytes(vitals.store_bytes), bytes(vitals.store_limit_bytes), vitals.damaged_chunks),
    ],
    [
      t("Version"),
      others.every((version) => version === vitals.version),
      t("{0}; manager and schedulers: {1}", vitals.version, others.join(", ")),
    ],
  ];
  // A node may well have none.
  if (!peer.is_seed)
    checks.push([t("Snapshotter"), peer.starts ? true : undefined, peer.starts ? t("connected and responding") : ""]);
  return (
    <Section title={t("Checks")}>
      <Rows
        rows={checks}
        columns={[
          [t("Name"), ([name]) => name],
          [t("State"), ([, isGood]) => stateOf(isGood)],
          [t("Details"), ([, , found]) => <div className="wrap narrow">{found}</div>],
        ]}
      />
    </Section>
  );
}

const STATES: Record<Finding["state"], [Tone, string]> = {
  ok: ["node", t("OK")],
  warning: ["origin", t("Warning")],
  failed: ["failed", t("Failed")],
};

/** The lines that the last `d7y doctor` has left on its host. */
export function Doctor({ said }: { said: Inspected["doctor"] }) {
  return (
    <Section title={t("Host checks")}>
      {said ? (
        <Findings {...said} />
      ) : (
        <Note>
          {t("This host has not been checked yet. Run sudo d7y doctor on it to see the kernel and containerd checks here.")}
        </Note>
      )}
    </Section>
  );
}

/** The lines are the peer's word, and may be of another version's doctor. */
const isFinding = (row?: Finding) =>
  [row?.name, row?.detail, row?.mend ?? ""].every((text) => typeof text === "string") &&
  Object.keys(STATES).includes(`${row?.state}`);

function Findings({ at, checks }: { at: string; checks: Finding[] }) {
  if (typeof at !== "string" || Number.isNaN(Date.parse(at)) || !Array.isArray(checks)) return <Note>{t("Unknown")}</Note>;
  return (
    <>
      <Note>{t("Results of d7y doctor from {0}. Run it on the host again to update them.", date(at))}</Note>
      <Rows
        rows={checks.filter(isFinding)}
        columns={[
          [t("Name"), (row) => row.name],
          [t("State"), ({ state }) => <Dot tone={STATES[state][0]}>{STATES[state][1]}</Dot>],
          [
            t("Details"),
            (row) => (
              <div className="wrap">
                <div>{row.detail}</div>
                {row.mend && <Code>{row.mend}</Code>}
              </div>
            ),
          ],
        ]}
      />
    </>
  );
}

function stateOf(isGood?: boolean) {
  if (isGood === undefined) return <Dot tone="step">{t("Unknown")}</Dot>;
  return isGood ? <Dot tone="node">{t("OK")}</Dot> : <Dot tone="failed">{t("Warning")}</Dot>;
}
