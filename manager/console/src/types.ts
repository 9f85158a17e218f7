// The manager's answers, as far as the console reads them: docs/reference/api.md.

export type Traffic = {
  origin_bytes: number;
  seed_bytes: number;
  node_bytes: number;
  uploaded_bytes: number;
  cross_zone_bytes: number;
  plain_pull_bytes: number;
};
export type Zone = { name: string; peers: number; traffic: Traffic; per_second: Traffic };
export type Sum = {
  count: number;
  store_bytes: number;
  traffic: Traffic;
  per_second: Traffic;
  cold_starts: number[];
};
export type Sample = [unixMs: number, origin: number, seed: number, node: number];
export type Trouble =
  | "unhealthy_manager"
  | "no_scheduler"
  | "scheduler_unreachable"
  | "no_seed"
  | "peers_offline"
  | "unhealthy"
  | "images_at_risk"
  | "images_not_shared"
  | "untrusted_seed"
  | "damaged_disk"
  | "version_skew";
export type Problem = { kind: Trouble; peer: string | null; detail: string };
export type LiveCluster = {
  id: number;
  name: string;
  schedulers: { name: string; address: string; version: string }[];
  unknown: string | null;
  seeds: Sum | null;
  nodes: Sum | null;
  zones: Zone[];
  offline: number;
  problems: Problem[];
  problem_count: number;
};
/** A cluster whose `unknown` is null. */
export type CountedCluster = LiveCluster & { seeds: Sum; nodes: Sum };
export type Overview = { version: string; problems: Problem[]; clusters: LiveCluster[]; cold_start_bounds_ms: number[] };
export type Daemons = "peer_cluster_config" | "scheduler_cluster_config";
export type Cluster = {
  name: string;
  bio: string;
  is_default: boolean;
  preheats: boolean;
  schedule: boolean;
  warm_up: string[];
  scopes: { idc: string; location: string; cidrs: string[]; hostnames: string[] };
} & Record<Daemons, Record<string, string | undefined>>;
export type Fit = { cluster: string; chosen: boolean } & Record<
  "cidr" | "hostname" | "idc" | "location" | "default" | "sum",
  number
>;
export type SeedPeer = { id: number; host_name: string; ip: string; port: number; version: string };
export type Host = {
  id: number;
  name: string;
  roles: string;
  token_id: number;
  created_at: string;
  expired_at: string;
  revoked_at: string | null;
};
export type JoinToken = { id: number; roles: string; name: string | null; uses_left: number; expired_at: string };
export type Replica = { version: string; database: string; configuration: object };

export type Peer = {
  cluster_id: number;
  name: string;
  is_seed: boolean;
  address: string;
  zone: string;
  per_second: Traffic | null;
  problems: Problem[];
  vitals: {
    version: string;
    traffic: Traffic | null;
    store_bytes: number;
    store_limit_bytes: number;
    waiting_reads: number;
    unhealthy: string;
    untrusted_seed: string;
    damaged_chunks: number;
    cold_starts: number[];
  } | null;
};
export type OfflinePeer = { name: string; role: "node" | "seed"; address: string; cluster_id: number; offline_since: string };
export type Tenure = { kept: string; idle_seconds: number; room_bytes: number | null; pinned_until: number | null };
export type Task = Tenure & {
  id: string;
  is_layer: boolean;
  name: string;
  bytes: number;
  pieces: number;
  pieces_present: number;
  kept_bytes: number | null;
  strip: number[];
  traffic: Traffic | null;
};
export type Inspected = Peer & {
  silent: string | null;
  parents: string[];
  tasks: Task[];
  task_count: number | null;
  other_bytes: number | null;
  starts: Start[] | null;
  doctor: { at: string; checks: Finding[] } | null;
};
export type Finding = { name: string; state: "ok" | "warning" | "failed"; detail: string; mend?: string };
export type Span = { atMs: number; tookMs: number };
export type Start = {
  container: string;
  image: string;
  unixMs: number;
  steps: (Span & { what: string; layer?: string; detail?: string })[];
  reads: {
    missed: number;
    failed: number;
    waitedMs: number;
    firstAtMs: number | null;
    lastAtMs: number | null;
    bySource: { source: string; reads: number; bytes: number }[];
    slowest: (Span & { layer: string; path?: string; source: string; parent?: string; requestId: string; failed: boolean })[];
  };
};

export type Layer = { task: string; digest: string; size: number; name?: string | null; tracked?: boolean };
export type Image = {
  name: string;
  manifest: string;
  digest: string;
  moved_from: string | null;
  preheat_job_id: number | null;
  layers: Layer[];
};
export type Holders = {
  holders: { cluster_id: number; name: string; is_seed: boolean; complete: number[]; partial: number[] }[];
  count: number | null;
  whole: number | null;
  copies: (number | null)[];
  silent: string[];
  tenures: (Tenure & { cluster_id: number; peer: string })[];
};
export type Placement = {
  scheduler_cluster_id: number;
  peer: string;
  layer: number;
  state: "waiting" | "fetching" | "done" | "failed";
  bytes_done: number;
  bytes_total: number;
  share: number;
  error: string;
};
export type Job = {
  id: number;
  user_id: number;
  user_name: string | null;
  named_peers?: number | null;
  state: "PENDING" | "SUCCESS" | "FAILURE";
  outcome: "running" | "done" | "partial" | "failed" | "stopped";
  missed_peers: number | null;
  duration_ms: number;
  bio: string;
  manifest: string | null;
  note: string;
  created_at: string;
  updated_at: string;
  type: "preheat" | "delete_task";
  args: {
    url: string;
    type?: "file";
    platform: string;
    own_platforms?: boolean;
    selector?: string;
    scope: string;
    percentage?: number;
    count?: number;
    ips?: string[];
    pin_until?: string;
  };
  platforms: { platform: string | null; manifest: string; first_layer: number; layer_count: number }[];
  holders: { seeds: number; nodes: number } | null;
  scheduler_clusters: { id: number }[];
  progress?: { layers: Layer[]; placements: Placement[]; missed: Missed[] } & Record<
    "bytes_done" | "bytes_total" | "bytes_per_second" | "seconds_left",
    number | null
  >;
};
export type Missed = { scheduler_cluster_id: number; peer: string; offline_since: string | null; reason: string | null };
export type Preheated = {
  url: string;
  platform: string;
  cluster: string;
  job_id: number;
  user_id: number;
  manifest: string;
  preheated_at: string;
  whole: number | null;
  partial: number | null;
  holders: string[];
  silent: string | null;
};

/** Clusters are null for a user of all. */
export type Placing = { role: string; clusters: number[] | null };
export type User = Placing & {
  id: number;
  name: string;
  state: "enable" | "disable";
  provider: string | null;
  created_at: string;
};
export type Role = { id: number; name: string; bio: string; permissions: string[]; built_in: boolean };
export type Provider = {
  id: number;
  name: string;
  issuer: string;
  client_id: string;
  external_url: string;
  redirect_url: string;
  scopes: string[];
  groups_claim: string;
  mappings: (Placing & { group: string })[];
};
export type Token = {
  id: number;
  name: string;
  prefix: string | null;
  last_used_at: string | null;
  user_id: number;
  scopes: string[];
  expired_at: string | null;
  created_at: string;
};
export type Session = { id: number; address: string; created_at: string; expired_at: string };
export type Credential = { id: number; registry: string; username: string | null; updated_at: string };
export type Audit = {
  action: string;
  target: string | null;
  id: number;
  created_at: string;
  actor: string;
  credential: string;
  address: string;
  method: string;
  path: string;
  status: number | null;
  before: object | null;
  after: object | null;
};
