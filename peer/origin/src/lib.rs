//! Reads content from its origins. Each module uses only those in later rows, which `cargo xtask tidy` checks.
//!
//! | Modules | Job |
//! |---|---|
//! | `bucket`, `hub`, [`image`] | Resolve names and list files or layers. |
//! | `forward`, `file`, `origin` | Choose the client for a request. [`Origin`] is the entry point. |
//! | `registry`, `tree`, `web` | Make one attempt in one protocol. |
//! | `read` | Retries, resumes, and adds parallel ranges. |
//! | `net` | Sends a request and follows its redirects. |
//! | `error`, `config` | Define errors and settings. |
//!
//! Credentials go to the registry that they belong to and to the token service that it names, never to where it
//! redirects. Bytes are given out unverified: their digest is for the reader to check.

mod bucket;
mod config;
mod error;
mod file;
mod forward;
#[cfg(feature = "fuzzing")]
pub mod fuzzing;
mod hub;
pub mod image;
mod net;
mod origin;
mod read;
mod registry;
#[cfg(feature = "testing")]
pub mod testing;
mod tree;
mod web;

pub use bucket::listing::{ListedObject, Listing};
pub use bucket::transport::{MAX_VOLUME_PAGE_BYTES, SIGNED_FOR, StoreTransport, other_region};
pub use config::{
    CaFileError, ConfigError, ConfigFault, OriginConfig, RegistryConfig, RetryConfig, Scheme, Timeouts,
};
pub use error::{Cause, Detail, OriginError, ProtocolFault, RedirectFault, TreeFault, Wait, root_cause};
pub use error::{CredentialError, HelperError, Speaker};
pub use file::probe::Samples;
pub use file::{DirectFile, LinkTarget, Parts, Renewal, SignedUrl, file_url, origin_url};
pub use forward::Forwarder;
pub use hub::name::RepositoryName;
pub use hub::pages::{HubEntry, HubListing, LISTING_TIMEOUT};
pub use hub::snapshot::{Permission, Snapshot, SnapshotFile, SnapshotRead};
pub use hub::{HUGGING_FACE, Hub, HubFile, MAX_GIT_FILE_BYTES, MODELSCOPE, Resolved};
pub use hyper::body::Incoming;
pub use net::{BudgetTurns, Contact, Delegate, DelegatedRequest, DelegatedResponse, HostStats, StreamedBody};
pub use net::{parsed_json_bytes, read_bounded, redirect::keeps_credentials, retry_after};
pub use origin::ping::{Diagnosis, Place, Pong, Way};
pub use origin::push::{Publisher, Push, Pushed};
pub use origin::{Origin, parts::BlobPart, passing::PassedOn, public::has_mirror, ranged_blob::RangedBlob};
pub use read::ranged::{BodyStream, Fetched, RangeUse, Run};
pub use registry::credentials::{Environment, Login};
pub use registry::fetch::MANIFEST_TYPES;
pub use registry::grant::{PullAccess, PullToken};
pub use registry::providers::PROVIDER_FLAGS;
pub use registry::{authorization::MAX_LIFE, endpoints::MAX_HOST_BYTES};
pub use registry::{
    blob::BlobStream, endpoints::is_registry, fetch::PassthroughRequest, logged_in::LoggedIn,
};
pub use tree::client::{Listed, ListedKind};
pub use tree::tree_url::{FtpTls, HDFS_USER, TreeProtocol};
pub use tree::{sftp::SshSocket, webhdfs::HDFS_TOKEN};
pub use web::access::{FileAccess, HeaderError};
pub use web::identity::{DATE_SETTLES_AFTER, FileIdentity, Sharing, Unshareable};
pub use web::identity::{entity_tag_of, is_dated, is_resumable, is_same_for_both, serves_ranges, version_of};
pub use web::parts::FileParts;
pub use web::samples::{is_small_and_dated, read_samples, with_samples, without_samples};
