//! Sends single requests: connections, TLS, proxies, budgets, time limits and redirects.
//!
//! `Transport` sends an `Ask` and returns a `Reply`, within the host's connection limit. `Reach` restricts the addresses that it connects to,
//! and `redirect` decides which hosts see a credential. `RetryPolicy` counts the time and the attempts that a read has left.

pub mod addresses;
mod bounded;
mod budget;
mod contact;
mod cookies;
mod delegate;
mod headers;
mod payload;
mod proxy;
mod pulls;
pub mod redirect;
mod resets;
mod retry_policy;
mod stats;
mod storage;
mod stranded;
mod tls;
mod transport;
mod want;
mod width;

pub(crate) use bounded::{MAX_RECORD_BYTES, next_data};
pub use bounded::{parsed_json_bytes, read_bounded};
pub use budget::BudgetTurns;
pub use contact::Contact;
pub(crate) use delegate::Delegates;
pub use delegate::{Delegate, DelegatedRequest, DelegatedResponse};
pub use headers::retry_after;
pub(crate) use headers::{ContentRange, content_length, content_range, digits};
pub(crate) use payload::Payload;
pub use payload::StreamedBody;
pub(crate) use proxy::{Proxies, Proxy, ProxyConnector, login_of};
pub(crate) use pulls::PullSlot;
pub(crate) use retry_policy::RetryPolicy;
pub use stats::HostStats;
pub(crate) use stats::{Host, Hosts};
pub(crate) use storage::is_signed;
pub(crate) use stranded::unless_stranded;
pub(crate) use tls::Trust;
pub(crate) use transport::{
    AGENT, Ask, Body, BodyFault, HttpClient, Lane, Paused, Reply, Transport, connector, host_and_port,
    http_client, pool, unreachable_host,
};
pub(crate) use want::Want;
pub(crate) use width::Measured;
