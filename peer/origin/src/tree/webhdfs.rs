//! `hdfs://`, `webhdfs://` and `swebhdfs://`: Hadoop's "WebHDFS REST API", of a NameNode or of HttpFS.

use std::ops::Range;

use async_trait::async_trait;
use bytes::Bytes;
use d7y_types::FileVersion;
use http::StatusCode;
use serde::Deserialize;
use serde::de::DeserializeOwned;

use crate::error::printable::MAX_WORD_CHARS;
use crate::error::{OriginError, TreeFault};
use crate::net::{Body, BodyFault, MAX_RECORD_BYTES, RetryPolicy, Want};
use crate::tree::client::{ListedKind, MAX_LISTING_BYTES, TreePath, TreeRead, expect_version};
use crate::tree::tree_url::{HDFS_USER, TreeUrl};
use crate::web::client::{FileClient, FileReply};

/// The header in which a caller gives its delegation token. As all headers it stays with this peer, and is no part of a task's name.
pub const HDFS_TOKEN: &str = "x-hadoop-delegation-token";

pub(crate) struct HdfsPath {
    /// Its URL lacks only the operation.
    client: FileClient,
    url: TreeUrl,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct OfOne<T> {
    file_status: T,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct OfDirectory {
    file_statuses: OfOne<Vec<HdfsStatus>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct HdfsStatus {
    #[serde(default)]
    path_suffix: String,
    #[serde(rename = "type")]
    kind: String,
    length: u64,
    modification_time: i64,
    /// Older HttpFS has none.
    #[serde(default)]
    file_id: u64,
}

impl HdfsPath {
    /// The URL of a path's operations.
    pub fn endpoint(scheme: &str, url: &TreeUrl) -> String {
        format!("{scheme}://{}/webhdfs/v1{}", url.server, url.path())
    }

    /// `client` asks [`Self::endpoint`].
    pub fn new(mut client: FileClient, url: TreeUrl) -> Self {
        let token = client.headers.remove(HDFS_TOKEN);
        let token = token.as_ref().and_then(|token| Some(("delegation", token.to_str().ok()?)));
        // A token says who the user is.
        client
            .url
            .query_pairs_mut()
            .extend_pairs(token.or(url.user.as_deref().map(|user| (HDFS_USER, user))));
        Self { client, url }
    }

    async fn ask(
        &self,
        query: &[(&str, &str)],
        retry_policy: &mut RetryPolicy,
    ) -> Result<FileReply, OriginError> {
        let mut client = self.client.clone();
        client.url.query_pairs_mut().extend_pairs(query);
        let reply = client.ask(Want::From(0), retry_policy).await?;
        if reply.status == StatusCode::OK {
            return Ok(reply);
        }
        let said = reply.body.read_document(MAX_RECORD_BYTES, retry_policy).await.unwrap_or_default();
        let (fault, problem) = refusal(reply.status, &said);
        Err(fault.at(&self.url, problem))
    }

    async fn document<T: DeserializeOwned>(
        &self,
        operation: &str,
        limit: usize,
        retry_policy: &mut RetryPolicy,
    ) -> Result<T, OriginError> {
        let unusable = |problem: String| TreeFault::Unusable.at(&self.url, problem);
        let text = match self
            .ask(&[("op", operation)], retry_policy)
            .await?
            .body
            .read_document(limit, retry_policy)
            .await
        {
            Err(OriginError::TooLong { .. }) => {
                Err(unusable(format!("the status response is larger than {limit} bytes")))
            }
            other => other,
        };
        serde_json::from_slice(&text?)
            .map_err(|_| unusable(format!("the response to {operation} is not valid WebHDFS")))
    }
}

#[async_trait]
impl TreePath for HdfsPath {
    async fn version(&self, retry_policy: &mut RetryPolicy) -> Result<FileVersion, OriginError> {
        let one: OfOne<HdfsStatus> = self.document("GETFILESTATUS", MAX_RECORD_BYTES, retry_policy).await?;
        let HdfsStatus { kind, length, modification_time, file_id, .. } = one.file_status;
        if kind != "FILE" {
            return Err(TreeFault::Absent.at(&self.url, "not a regular file; use -r to download a directory"));
        }
        let entity_tag = format!("{file_id}-{modification_time}");
        Ok(FileVersion { entity_tag, bytes: Some(length), ..FileVersion::default() })
    }

    /// A file's status is also told to those who may not read it.
    async fn find(&self, retry_policy: &mut RetryPolicy) -> Result<FileVersion, OriginError> {
        let version = self.version(retry_policy).await?;
        self.ask(&[("op", "OPEN"), ("offset", "0"), ("length", "0")], retry_policy).await?;
        Ok(version)
    }

    async fn read(
        &self,
        version: &FileVersion,
        range: Range<u64>,
        retry_policy: &mut RetryPolicy,
    ) -> Result<Box<dyn TreeRead>, OriginError> {
        expect_version(&self.url, &self.version(retry_policy).await?, version)?;
        let length = range.end - range.start;
        let [from, count] = [range.start, length].map(|number| number.to_string());
        let reply = self.ask(&[("op", "OPEN"), ("offset", &from), ("length", &count)], retry_policy).await?;
        // It may have been replaced since. What is open stays as it is: HDFS writes nothing in place.
        expect_version(&self.url, &self.version(retry_policy).await?, version)?;
        // Nothing else in the answer says which bytes these are.
        if reply.head.version().bytes.is_some_and(|bytes| bytes != length) {
            return Err(TreeFault::Passing.at(&self.url, "the server sent a different range than requested"));
        }
        Ok(Box::new(reply.body))
    }

    async fn entries(
        &self,
        retry_policy: &mut RetryPolicy,
    ) -> Result<Vec<(Vec<u8>, ListedKind)>, OriginError> {
        let all: OfDirectory = self.document("LISTSTATUS", MAX_LISTING_BYTES, retry_policy).await?;
        let entries =
            all.file_statuses.file_status.into_iter().map(|HdfsStatus { path_suffix, kind, .. }| {
                let kind = match kind.as_str() {
                    _ if path_suffix.is_empty() => {
                        return Err(TreeFault::Absent.at(&self.url, "not a directory"));
                    }
                    "FILE" => ListedKind::File,
                    "DIRECTORY" => ListedKind::Directory,
                    _ => ListedKind::Other,
                };
                Ok((path_suffix.into_bytes(), kind))
            });
        entries.collect()
    }
}

#[async_trait]
impl TreeRead for Body {
    async fn next(&mut self, retry_policy: &mut RetryPolicy) -> Result<Option<Bytes>, OriginError> {
        self.chunk(retry_policy).await.map_err(|fault| match fault {
            BodyFault::Stalled(error) => error,
            BodyFault::Lost(_) => {
                TreeFault::Passing.at(&self.host.name, "the connection broke during the download")
            }
        })
    }
}

/// Nearly all comes as 403, so the exception tells. Its message is never shown: it may quote the token.
pub(crate) fn refusal(status: StatusCode, said: &[u8]) -> (TreeFault, String) {
    let said: serde_json::Value = serde_json::from_slice(said).unwrap_or_default();
    let exception = said["RemoteException"]["exception"].as_str().filter(|name| {
        name.len() <= MAX_WORD_CHARS && name.bytes().all(|letter| letter.is_ascii_alphabetic())
    });
    let (fault, advice) = match (exception, status.as_u16()) {
        (Some("FileNotFoundException"), _) => (TreeFault::Absent, "check the path"),
        (
            Some("AccessControlException" | "SecurityException" | "InvalidToken" | "AuthorizationException"),
            _,
        )
        | (_, 401)
        | (None, 403) => {
            (TreeFault::Denied, "specify a user with --hdfs-user, or pass --hdfs-delegation-token")
        }
        (Some("StandbyException"), _) => {
            (TreeFault::Unusable, "use the address of the active NameNode or of HttpFS")
        }
        (_, 403 | 408 | 429 | 500..) => (TreeFault::Passing, "check the server's status or ask its operator"),
        _ => (TreeFault::Unusable, "use the WebHDFS port, usually 9870, and not 8020"),
    };
    (
        fault,
        format!(
            "the server returned {}; {advice}",
            exception.map_or_else(|| status.to_string(), str::to_owned)
        ),
    )
}
