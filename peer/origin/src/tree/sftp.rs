//! `sftp://`: version 3 of the protocol, over the caller's own `ssh`.
//!
//! The peer has no key, knows no host key, and starts no program. The caller listens at a socket, and gives each connection to an `ssh` of
//! its own, with its configuration, its agent and its known hosts. So nobody reads a server as another than himself.

use std::fmt;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use d7y_types::FileVersion;
use futures_util::stream::{self, BoxStream, StreamExt};
use http::HeaderMap;
use russh_sftp::client::RawSftpSession;
use russh_sftp::client::error::Error;
use russh_sftp::protocol::{FileAttributes, FileType, OpenFlags, SftpHandle, StatusCode};
use tokio::net::UnixStream;

use crate::config::Timeouts;
use crate::error::{OriginError, TreeFault, Wait};
use crate::net::RetryPolicy;
use crate::tree::client::{ListedKind, MAX_ENTRIES, MAX_LISTING_BYTES, TreePath, TreeRead, expect_version};
use crate::tree::tree_url::TreeUrl;

/// The most that every server gives at once (draft-ietf-secsh-filexfer-02, section 3).
const READ_BYTES: u64 = 32 << 10;
/// Together the window of OpenSSH's channel.
const READS_AT_ONCE: usize = 64;
/// The fault of an unclear failure until a login has worked. It is final, because servers lock out users whose logins fail.
const AT_FIRST: TreeFault = TreeFault::Denied;

/// The socket at which a caller lends its `ssh`; shown, the value of the header [`Self::HEADER`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SshSocket {
    /// The user id of who listens: once he has ended, anybody may take the name.
    pub owner: u32,
    /// A word for the server and the user that his `ssh` means by the URL.
    pub account: String,
    /// In the abstract namespace.
    pub name: String,
}

impl SshSocket {
    pub const HEADER: &str = "x-d7y-ssh-socket";

    fn of(headers: &HeaderMap) -> Option<Self> {
        let mut words = headers.get(Self::HEADER)?.to_str().ok()?.split(' ');
        Some(Self {
            owner: words.next()?.parse().ok()?,
            account: words.next()?.into(),
            name: words.next()?.into(),
        })
    }

    async fn connect(&self) -> Option<UnixStream> {
        let stream = UnixStream::connect(format!("\0{}", self.name)).await.ok()?;
        (stream.peer_cred().ok()?.uid() == self.owner).then_some(stream)
    }
}

impl fmt::Display for SshSocket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {} {}", self.owner, self.account, self.name)
    }
}

pub(crate) struct SftpPath {
    url: TreeUrl,
    path: String,
    socket: SshSocket,
    /// The time limit for a login and the commands that follow it.
    response: Duration,
    idle: Duration,
}

impl SftpPath {
    pub fn new(url: TreeUrl, headers: &HeaderMap, timeouts: &Timeouts) -> Result<Self, OriginError> {
        let no_ssh = || {
            TreeFault::Denied
                .at(&url, "SFTP needs the caller's own ssh; download the file with `d7y get URL`")
        };
        let socket = SshSocket::of(headers).ok_or_else(no_ssh)?;
        let path = String::from_utf8([b"/", &url.names.join(&b'/')[..]].concat());
        let path = path.map_err(|_| TreeFault::Absent.at(&url, "SFTP file names must be UTF-8"))?;
        Ok(Self { url, path, socket, response: timeouts.short_response(), idle: timeouts.short_idle() })
    }

    /// A login that is refused looks here like a server that is away: either is `unclear`.
    async fn session(&self, unclear: TreeFault) -> Result<RawSftpSession, OriginError> {
        let gone = || {
            TreeFault::Unusable
                .at(&self.url, "the `d7y get` that runs ssh has ended, or is in another network namespace")
        };
        let session = RawSftpSession::new(self.socket.connect().await.ok_or_else(gone)?);
        // The waits are those of `RetryPolicy`.
        session.set_timeout(u32::MAX.into());
        let refused = "ssh failed to open an SFTP session (see its output); check that `sftp` can connect without a prompt";
        session.init().await.map_err(|_| unclear.at(&self.url, refused))?;
        Ok(session)
    }

    /// The file's handle and version. Its attributes alone are also told to those who may not read it.
    async fn open(&self, session: &RawSftpSession) -> Result<(SftpHandle, FileVersion), OriginError> {
        let refused = |error| refusal(&self.url, &error);
        let opened = session.open(&self.path, OpenFlags::READ, FileAttributes::empty()).await;
        let handle = opened.map_err(refused)?.handle;
        let attributes = session.fstat(&handle).await.map_err(refused)?.attrs;
        if attributes.file_type() != FileType::File {
            return Err(TreeFault::Absent.at(&self.url, "not a regular file; use -r to download a directory"));
        }
        let (bytes @ Some(_), Some(time)) = (attributes.size, attributes.mtime) else {
            return Err(
                TreeFault::Unusable.at(&self.url, "the server reports no length or no modification time")
            );
        };
        let entity_tag = format!("{time}-{}", self.socket.account);
        Ok((handle, FileVersion { entity_tag, bytes, ..FileVersion::default() }))
    }

    async fn look(&self, unclear: TreeFault) -> Result<FileVersion, OriginError> {
        Ok(self.open(&self.session(unclear).await?).await?.1)
    }

    async fn retrieve(
        &self,
        version: &FileVersion,
        range: Range<u64>,
    ) -> Result<Box<dyn TreeRead>, OriginError> {
        let session = Arc::new(self.session(TreeFault::Passing).await?);
        let (handle, found) = self.open(&session).await?;
        expect_version(&self.url, &found, version)?;
        let end = range.end;
        let parts = stream::iter(range.step_by(READ_BYTES as usize)).map(move |offset| {
            let (session, handle, length) = (session.clone(), handle.clone(), READ_BYTES.min(end - offset));
            async move { Ok((session.read(handle, offset, length as u32).await?.data, length)) }
        });
        let parts = parts.buffered(READS_AT_ONCE).boxed();
        Ok(Box::new(SftpRead { parts, url: self.url.clone(), idle: self.idle }))
    }

    async fn list(&self) -> Result<Vec<(Vec<u8>, ListedKind)>, OriginError> {
        let (session, refused) = (self.session(AT_FIRST).await?, |error| refusal(&self.url, &error));
        let handle = session.opendir(&self.path).await.map_err(refused)?.handle;
        let (mut entries, mut bytes) = (Vec::new(), 0);
        while entries.len() <= MAX_ENTRIES && bytes <= MAX_LISTING_BYTES {
            let files = match session.readdir(&handle).await {
                Err(Error::Status(status)) if status.status_code == StatusCode::Eof => return Ok(entries),
                answer => answer.map_err(refused)?.files,
            };
            for file in files.into_iter().filter(|file| !matches!(&*file.filename, "." | "..")) {
                let kind = match file.attrs.file_type() {
                    FileType::File => ListedKind::File,
                    FileType::Dir => ListedKind::Directory,
                    FileType::Symlink | FileType::Other => ListedKind::Other,
                };
                bytes += file.filename.len();
                entries.push((file.filename.into_bytes(), kind));
            }
        }
        Err(TreeFault::Unusable.at(&self.url, format!("the directory has more than {MAX_ENTRIES} entries")))
    }
}

#[async_trait]
impl TreePath for SftpPath {
    async fn version(&self, retry_policy: &mut RetryPolicy) -> Result<FileVersion, OriginError> {
        retry_policy
            .run(&self.url.server, Wait::Response, self.response, self.look(TreeFault::Passing))
            .await?
    }

    async fn find(&self, retry_policy: &mut RetryPolicy) -> Result<FileVersion, OriginError> {
        retry_policy.run(&self.url.server, Wait::Response, self.response, self.look(AT_FIRST)).await?
    }

    async fn read(
        &self,
        version: &FileVersion,
        range: Range<u64>,
        retry_policy: &mut RetryPolicy,
    ) -> Result<Box<dyn TreeRead>, OriginError> {
        retry_policy
            .run(&self.url.server, Wait::Response, self.response, self.retrieve(version, range))
            .await?
    }

    async fn entries(
        &self,
        retry_policy: &mut RetryPolicy,
    ) -> Result<Vec<(Vec<u8>, ListedKind)>, OriginError> {
        retry_policy.run(&self.url.server, Wait::Response, self.response, self.list()).await?
    }
}

struct SftpRead {
    /// Each with the length that was asked for.
    parts: BoxStream<'static, Result<(Vec<u8>, u64), Error>>,
    url: TreeUrl,
    idle: Duration,
}

#[async_trait]
impl TreeRead for SftpRead {
    async fn next(&mut self, retry_policy: &mut RetryPolicy) -> Result<Option<Bytes>, OriginError> {
        let part = retry_policy.run(&self.url.server, Wait::Body, self.idle, self.parts.next()).await?;
        match part.transpose().map_err(|error| refusal(&self.url, &error))? {
            // The parts behind it have been asked for by their own offsets.
            Some((data, length)) if data.len() as u64 != length => {
                Err(TreeFault::Passing.at(&self.url, "the server sent a different range than requested"))
            }
            part => Ok(part.map(|(data, _)| data.into())),
        }
    }
}

/// Of the server's words only the code is shown.
fn refusal(url: &TreeUrl, error: &Error) -> OriginError {
    let Error::Status(status) = error else {
        return TreeFault::Passing.at(url, "the SFTP session was interrupted");
    };
    let (fault, advice) = match status.status_code {
        StatusCode::NoSuchFile => {
            (TreeFault::Absent, "check the path, which is relative to the server's root")
        }
        StatusCode::PermissionDenied => {
            (TreeFault::Denied, "specify a user with read access: sftp://USER@HOST/PATH")
        }
        StatusCode::Eof => (TreeFault::Passing, "the file has become shorter"),
        _ => (TreeFault::Absent, "if it is a directory, use -r"),
    };
    fault.at(url, format!("the server returned \"{}\"; {advice}", status.status_code))
}
