//! Jobs that put images and files on the disks of peers, or remove them.
//!
//! A job is a row. `request` has its arguments, and `order` makes the row, also for `schedules`, which may follow `tags`, for nodes that
//! `warm_up`, for the repositories to `follow`, and for `pending_pods`. `carry_on` takes the lease on pending jobs, and gives the jobs of each request one `driver`.
//! The driver shows the `fleet` and its `nodes` to the gate of `d7y-manager-core`, which makes the decisions, and has a `run` for each job. A run finds
//! its `content` with `resolve`, gets `access` for the peers, and calls the schedulers through `place`. `ending` ends jobs, and `failures` reports the failed ones.
//! `grants` gives peers an image's documents, and makes their registry requests if they get no token. `node_logins` has a node make those of the manager.
//! Every step can be repeated by any manager, because all state is in the database or at the schedulers.

mod access;
mod carry_on;
mod content;
mod driver;
mod ending;
mod failures;
mod fleet;
pub(crate) mod follow;
mod grants;
mod holdings;
mod known_documents;
mod node_logins;
mod nodes;
mod order;
mod ownership;
pub(crate) mod pending_pods;
mod place;
mod placed;
mod pod_models;
mod progress;
mod recent_failures;
mod request;
mod resolve;
mod run;
mod schedules;
pub(crate) mod tags;
mod warm_up;

pub(crate) use carry_on::CarryOn;
pub(crate) use content::{JobContent, Variant};
pub(crate) use grants::Registries;
pub(crate) use holdings::{Holdings, announced, task_of};
pub(crate) use known_documents::KnownDocuments;
pub(crate) use order::{
    CANCELLED, DEFAULT_TIMEOUT, Keyring, MAX_TIMEOUT, NEWEST_JOBS, OUT_OF_TIME, REMOVAL, Terms, Unwished,
    Wish, is_removal, unknown_cluster,
};
pub(crate) use progress::{Bytes, share};
pub(crate) use recent_failures::RecentFailures;
pub(crate) use request::{Kind, MAX_IPS, PreheatArgs, RequestPart, pin_end};
pub(crate) use resolve::{Reader, origin_login};
pub(crate) use schedules::{MAX_CRON_BYTES, next_time};
pub(crate) use tags::fits;
pub(crate) use warm_up::{WarmUpList, WarmUps};
