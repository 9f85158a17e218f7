//! The peer's way to the origins of content: OCI registries (distribution specification 1.1) and their mirrors.
//!
//! [`Origin`] opens a blob as a [`BlobStream`]. Behind it, one file per stage of a request: `registry` says whom to ask,
//! with what `certs` finds in containerd's certs.d, as `certs_directory` keeps it,
//! `fetch` sends the request with the redirects, `challenge` and `token` answer a 401, `credentials` and `helper` find
//! the password for that, `transport` is HTTP and TLS with limits and counters, `budget` the cluster's limits, `proxy` the way
//! through a proxy, `refusal` explains an error status,
//! `blob` resumes what broke off, `ranged` adds connections while they help, `answer` is the table of what each answer calls for, `pace` is how fast a
//! host is, and `patience` says when to stop trying. `grant` is what is
//! passed on to others instead of a credential. [`image`] lists the layers of an image. `file` reads any other URL,
//! `hub` finds those of models, `forward` sends what other programs ask, and `passing` and `push` what they ask of registries.
//!
//! Credentials go to the registry that they belong to and to the token service that it names, never to where it
//! redirects. Bytes are given out unverified: their digest is for the reader to check.

mod addresses;
mod answer;
mod authorization;
mod blob;
mod bounded;
mod budget;
mod certs;
mod certs_directory;
mod challenge;
mod clients;
mod config;
mod contact;
mod credentials;
mod error;
mod fetch;
mod file;
mod forward;
#[cfg(feature = "fuzzing")]
pub mod fuzzing;
mod grant;
mod helper;
mod hub;
pub mod image;
mod logged_in;
mod object_listing;
mod object_stores;
mod origin;
mod pace;
mod passing;
mod patience;
mod payload;
mod ping;
mod printable;
mod proxy;
mod public;
mod push;
mod ranged;
mod refusal;
mod registry;
mod route;
mod stats;
mod storage;
mod stranded;
#[cfg(feature = "testing")]
pub mod testing;
mod tls;
mod token;
mod transport;
mod width;

pub use answer::{Answer, Row, Speaker, TABLE, Verdict};
pub use blob::BlobStream;
pub use bounded::{parsed_json_bytes, read_bounded};
pub use budget::BudgetTurns;
pub use config::{ConfigError, ConfigFault, OriginConfig, RegistryConfig, RetryConfig, Scheme, Timeouts};
pub use contact::Contact;
pub use credentials::{CredentialError, Environment, Login};
pub use error::{Cause, Detail, OriginError, ProtocolFault, RedirectFault, TreeFault, Wait};
pub use fetch::PassthroughRequest;
pub use file::{
    DATE_SETTLES_AFTER, FileAccess, FileIdentity, FileStream, FtpTls, HDFS_TOKEN, HDFS_USER, HeaderError,
    Listed, ListedKind, Sharing, SshSocket, TreeProtocol, Unshareable, entity_tag_of, file_url, is_resumable,
    is_same_for_both, origin_url, version_of,
};
pub use file::{DirectFile, FileParts, LinkTarget, Parts, Renewal, SignedUrl, keeps_credentials};
pub use forward::Forwarder;
pub use grant::{PullAccess, PullToken};
pub use helper::HelperError;
pub use hub::name::RepositoryName;
pub use hub::snapshot::{Permission, Snapshot, SnapshotFile, SnapshotRead};
pub use hub::{HUGGING_FACE, Hub, HubFile, MODELSCOPE, Resolved};
pub use hyper::body::Incoming;
pub use logged_in::LoggedIn;
pub use object_listing::{ListedObject, Listing};
pub use object_stores::{MAX_VOLUME_PAGE_BYTES, SIGNED_FOR, StoreTransport, other_region};
pub use origin::Origin;
pub use pace::READ_DEADLINE;
pub use passing::PassedOn;
pub use ping::{Diagnosis, Place, Pong, Way};
pub use public::has_mirror;
pub use push::{Publisher, Push, Pushed};
pub use ranged::{BodyStream, Fetched, RangeUse, RangedBlob, Run, cost_of};
pub use registry::is_registry;
pub use stats::{HostStats, OriginStats};
pub use tls::CaFileError;
pub use transport::StreamedBody;
