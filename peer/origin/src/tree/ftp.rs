//! `ftp://`: RFC 959 in passive mode, with EPSV (RFC 2428) and SIZE, MDTM, REST and MLSD (RFC 3659). `ftpes://` and `ftps://` are the same over TLS.
//!
//! Of the server's replies only the numbers are shown: their text may quote the password.

use std::io;
use std::ops::Range;
use std::path::Path;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use async_trait::async_trait;
use base64::Engine;
use bytes::{Buf, Bytes};
use d7y_types::{FileVersion, Sha256Digest, chain};
use http::HeaderMap;
use http::header::AUTHORIZATION;
use suppaftp::tokio::{AsyncRustlsConnector, AsyncRustlsFtpStream, AsyncRustlsStream, TransferStream};
use suppaftp::tokio_rustls::TlsConnector;
use suppaftp::types::Response;
use suppaftp::{Encoding, FtpError, FtpResult, Mode, Status};
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;

use crate::config::OriginConfig;
use crate::error::{OriginError, TreeFault, Wait};
use crate::net::addresses::{self, Connector};
use crate::net::{RetryPolicy, Trust};
use crate::tree::client::{ListedKind, MAX_ENTRIES, MAX_LISTING_BYTES, TreePath, TreeRead, expect_version};
use crate::tree::tree_url::{FtpTls, TreeUrl};

/// `YYYYMMDDHHMMSS`, and a fraction.
const MAX_TIME_CHARS: usize = 32;
const READ_BYTES: usize = 64 << 10;
/// Lower ones are those of other services (RFC 2577, section 3).
const LEAST_DATA_PORT: u16 = 1024;
const ANONYMOUS: &str = "anonymous:d7y@";
/// The fault of an unclear failure until a login has worked. It is final, because servers lock out users whose logins fail.
const AT_FIRST: TreeFault = TreeFault::Unusable;
const TLS_ADVICE: &str = "set caFile under origin.registries for a private CA; use ftps:// for implicit TLS and ftpes:// for explicit TLS";

type Transfer = TransferStream<AsyncRustlsStream>;

pub(crate) struct FtpPath {
    url: TreeUrl,
    tls: Option<FtpTls>,
    /// `USER:PASSWORD`.
    login: String,
    connector: Connector,
    ca_file: Option<Box<Path>>,
    /// The time limit for a login and the commands that follow it.
    response: Duration,
    idle: Duration,
}

impl FtpPath {
    /// The login is that of a header `Authorization: Basic`.
    pub fn new(
        url: TreeUrl,
        tls: Option<FtpTls>,
        headers: &HeaderMap,
        connector: Connector,
        config: &OriginConfig,
    ) -> Self {
        let basic = || {
            let encoded = headers.get(AUTHORIZATION)?.to_str().ok()?.strip_prefix("Basic ")?;
            String::from_utf8(base64::engine::general_purpose::STANDARD.decode(encoded).ok()?).ok()
        };
        let own = config.registries.iter().find(|entry| entry.host.eq_ignore_ascii_case(url.authority()));
        let ca_file = own.and_then(|entry| entry.ca_file.as_deref()).map(Box::from);
        let login = basic().unwrap_or_else(|| ANONYMOUS.to_owned());
        let (response, idle) = (config.timeouts.short_response(), config.timeouts.short_idle());
        Self { url, tls, login, connector, ca_file, response, idle }
    }

    fn user_and_password(&self) -> (&str, &str) {
        self.login.split_once(':').unwrap_or((&self.login, ""))
    }

    /// A new one for each login: servers want a connection for data to resume the session of its own control connection.
    fn tls_connector(&self) -> Result<AsyncRustlsConnector, OriginError> {
        static SYSTEM: LazyLock<Trust> = LazyLock::new(Trust::system);
        let unusable = |error: &dyn std::error::Error| TreeFault::Unusable.at(&self.url, error.to_string());
        let trust = match &self.ca_file {
            Some(file) => SYSTEM.with_ca_file(file).map_err(|error| unusable(&error))?,
            None => SYSTEM.clone(),
        };
        let config = trust.client_config().map_err(|error| unusable(&error))?;
        Ok(TlsConnector::from(Arc::new(config)).into())
    }

    /// A certificate that is not trusted looks here like a handshake that is cut: either is `unclear`.
    async fn connect(&self, unclear: TreeFault) -> Result<FtpControl, OriginError> {
        let failed = |of: &str, error: FtpError| match error {
            FtpError::Tls(problem) => unclear.at(&self.url, format!("TLS failed: {problem}; {TLS_ADVICE}")),
            error => failure(&self.url, of, error),
        };
        let server = format!("ftp://{}", self.url.server).parse();
        let server = server.map_err(|_| TreeFault::Absent.at(&self.url, "the URL has no host"))?;
        let connecting = self.connector.connect(server);
        let stream = connecting.await.map_err(|error| match addresses::refused(&*error) {
            Some(address) => OriginError::Address { host: self.url.server.clone(), address },
            None => {
                TreeFault::Passing.at(&self.url, format!("the server cannot be reached: {}", chain(&*error)))
            }
        })?;
        let stream = stream.into_inner();
        let server = stream.peer_addr().map_err(|error| broken(&self.url, &error))?;
        let host = self.url.server.rsplit_once(':').unwrap_or_default().0.trim_matches(['[', ']']);
        let greeted = match self.tls {
            Some(FtpTls::Implicit) => {
                AsyncRustlsFtpStream::connect_secure_implicit_with_stream(stream, self.tls_connector()?, host)
                    .await
            }
            Some(FtpTls::Explicit) | None => AsyncRustlsFtpStream::connect_with_stream(stream).await,
        };
        let mut stream = greeted.map_err(|error| failed("the connection", error))?;
        if self.tls == Some(FtpTls::Explicit) {
            let secured = stream.into_secure(self.tls_connector()?, host).await;
            stream = secured.map_err(|error| failed("AUTH TLS", error))?;
        }
        stream.set_encoding(Octets).await;
        // Always to the address that was admitted: the server chooses no more than the port.
        let stream = stream.passive_stream_builder(move |named| {
            let mut address = server;
            address.set_port(named.port());
            Box::pin(async move {
                if address.port() < LEAST_DATA_PORT {
                    return Err(FtpError::Io(io::ErrorKind::PermissionDenied.into()));
                }
                TcpStream::connect(address).await.map_err(FtpError::Io)
            })
        });
        Ok(FtpControl { stream, url: self.url.clone() })
    }

    async fn log_in(&self, unclear: TreeFault) -> Result<FtpControl, OriginError> {
        let mut control = self.connect(unclear).await?;
        let (user, password) = self.user_and_password();
        let code = match control.ask("USER", user.as_bytes()).await?.0 {
            331 => control.ask("PASS", password.as_bytes()).await?.0,
            code => code,
        };
        if !matches!(code, 202 | 230) {
            return Err(refusal(&self.url, "the login", code));
        }
        if self.tls == Some(FtpTls::Implicit) {
            control.demand("PBSZ", b"0").await?;
            control.demand("PROT", b"P").await?;
        }
        control.demand("TYPE", b"I").await?;
        Ok(control)
    }

    fn path(&self) -> Vec<u8> {
        if self.url.is_server_root() { b"/".to_vec() } else { self.url.names.join(&b'/') }
    }

    async fn version_at(&self, control: &mut FtpControl) -> Result<FileVersion, OriginError> {
        let path = self.path();
        let (size, time) = (control.demand("SIZE", &path).await?, control.demand("MDTM", &path).await?);
        let is_time = (1..=MAX_TIME_CHARS).contains(&time.len())
            && time.bytes().all(|letter| letter.is_ascii_digit() || letter == b'.');
        let (Ok(bytes), true) = (size.parse(), is_time) else {
            return Err(
                TreeFault::Unusable.at(&self.url, "the server's reply to SIZE or MDTM is not a number")
            );
        };
        // Paths begin in the home of each user.
        let home = Sha256Digest::of_fields([self.user_and_password().0.to_owned()]).to_hex();
        Ok(FileVersion {
            entity_tag: format!("{time}-{home:.16}"),
            bytes: Some(bytes),
            ..FileVersion::default()
        })
    }

    async fn look(&self, unclear: TreeFault) -> Result<FileVersion, OriginError> {
        self.version_at(&mut self.log_in(unclear).await?).await
    }

    async fn retrieve(
        &self,
        version: &FileVersion,
        range: Range<u64>,
    ) -> Result<Box<dyn TreeRead>, OriginError> {
        let mut control = self.log_in(TreeFault::Passing).await?;
        expect_version(&self.url, &self.version_at(&mut control).await?, version)?;
        control.choose_mode().await?;
        let (path, failed) = (text(&self.url, &self.path())?, |error| failure(&self.url, "RETR", error));
        control.stream.resume_transfer(range.start as usize).await.map_err(failed)?;
        let (data, skip) = match control.stream.retr_as_stream(&path).await {
            Err(error @ FtpError::UnexpectedResponse(_)) if range.start > 0 => {
                // The refusal does not tell its command, and a server that has taken REST may still begin there.
                if control.ask("REST", range.start.to_string().as_bytes()).await?.0 == 350 {
                    return Err(failed(error));
                }
                (control.stream.retr_as_stream(&path).await, range.start)
            }
            data => (data, 0),
        };
        let (url, left) = (self.url.clone(), range.end - range.start);
        Ok(Box::new(FtpRead { data: data.map_err(failed)?, url, skip, left, idle: self.idle }))
    }

    async fn list(&self) -> Result<Vec<(Vec<u8>, ListedKind)>, OriginError> {
        let mut control = self.log_in(AT_FIRST).await?;
        if !self.url.names.is_empty() {
            control.demand("CWD", &self.path()).await?;
        }
        control.choose_mode().await?;
        let (data, entry): (_, LineParser) = match control.listing("MLSD").await {
            // vsftpd has none.
            Err(error) if is_unknown(&error) => (control.listing("LIST -a").await, unix_entry),
            data => (data, machine_entry),
        };
        let failed = |error| failure(&self.url, "the listing", error);
        let (mut data, mut text) = (data.map_err(failed)?.take(MAX_LISTING_BYTES as u64), Vec::new());
        if data.read_to_end(&mut text).await.map_err(|error| broken(&self.url, &error))? == MAX_LISTING_BYTES
        {
            return Err(TreeFault::Unusable.at(&self.url, "the directory listing is too large"));
        }
        data.into_inner().finish().await.map_err(failed)?;
        entries(&text, entry).ok_or_else(|| {
            TreeFault::Unusable.at(
                &self.url,
                "the directory listing is in neither MLSD nor `ls -l` format; list the files with -i",
            )
        })
    }
}

#[async_trait]
impl TreePath for FtpPath {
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

struct FtpControl {
    stream: AsyncRustlsFtpStream,
    url: TreeUrl,
}

impl FtpControl {
    /// The text of a reply that is no refusal.
    async fn demand(&mut self, command: &str, argument: &[u8]) -> Result<String, OriginError> {
        match self.ask(command, argument).await? {
            (100..300, text) => Ok(text),
            (code, _) => Err(refusal(&self.url, command, code)),
        }
    }

    /// The number of the reply, and the text of its last line.
    async fn ask(&mut self, command: &str, argument: &[u8]) -> Result<(u16, String), OriginError> {
        let gap = if argument.is_empty() { "" } else { " " };
        let line = format!("{command}{gap}{}", text(&self.url, argument)?);
        match self.stream.custom_command(line, &[]).await {
            Ok(reply) | Err(FtpError::UnexpectedResponse(reply)) => Ok(last_line(&reply)),
            Err(error) => Err(failure(&self.url, command, error)),
        }
    }

    /// A transfer's refusal would not tell which of its commands is unknown.
    async fn choose_mode(&mut self) -> Result<(), OriginError> {
        let (code, _) = self.ask("EPSV", b"").await?;
        self.stream.set_mode(if code == 229 { Mode::ExtendedPassive } else { Mode::Passive });
        Ok(())
    }

    /// As a stream: the crate's own listings are read without a limit.
    async fn listing(&mut self, command: &str) -> FtpResult<Transfer> {
        Ok(self.stream.custom_data_command(command, &[Status::AboutToSend, Status::AlreadyOpen]).await?.1)
    }
}

/// A character for each byte: names need not be UTF-8.
#[derive(Debug)]
struct Octets;

impl Encoding for Octets {
    fn decode(&self, bytes: &[u8]) -> String {
        bytes.iter().copied().map(char::from).collect()
    }

    fn encode(&self, text: &str) -> io::Result<Vec<u8>> {
        text.chars().map(|letter| u8::try_from(letter).map_err(io::Error::other)).collect()
    }
}

fn text(url: &TreeUrl, argument: &[u8]) -> Result<String, OriginError> {
    // The end of a line would begin another command, and 255 one of Telnet.
    if argument.iter().any(|byte| byte.is_ascii_control() || *byte == u8::MAX) {
        return Err(TreeFault::Absent.at(url, "FTP allows no control character in a name or a login"));
    }
    Ok(Octets.decode(argument))
}

fn last_line(reply: &Response) -> (u16, String) {
    let body = String::from_utf8_lossy(&reply.body);
    let (code, text) = body.lines().next_back().and_then(|line| line.split_once(' ')).unwrap_or_default();
    (code.parse().unwrap_or_default(), text.trim().to_owned())
}

/// True when the server does not know a command.
fn is_unknown(error: &FtpError) -> bool {
    matches!(error, FtpError::UnexpectedResponse(reply) if (500..=504).contains(&last_line(reply).0))
}

fn failure(url: &TreeUrl, of: &str, error: FtpError) -> OriginError {
    let problem = match error {
        FtpError::UnexpectedResponse(reply) => return refusal(url, of, last_line(&reply).0),
        FtpError::Io(error) if error.kind() == io::ErrorKind::PermissionDenied => {
            "the server named a data port that is blocked here or is below 1024".to_owned()
        }
        FtpError::Io(error) if error.kind() != io::ErrorKind::InvalidData => {
            return broken(url, &error);
        }
        // Of a connection for data: the control connection's handshake has worked.
        FtpError::Tls(problem) => return broken(url, &io::Error::other(problem)),
        _ => "the server's reply is not valid FTP".to_owned(),
    };
    TreeFault::Unusable.at(url, problem)
}

fn refusal(url: &TreeUrl, of: &str, code: u16) -> OriginError {
    let (fault, advice) = match (of, code) {
        (_, 400..500) => (TreeFault::Passing, "the server may be busy"),
        ("AUTH TLS", _) => (
            TreeFault::Unusable,
            "the server does not support TLS, and ftp:// would send the login unencrypted",
        ),
        (_, 332 | 530 | 532) | ("RETR" | "the login", 550) => (
            TreeFault::Denied,
            "give a login with read access as ftp://USER:PASSWORD@HOST/PATH, and use ftpes:// if the server requires TLS",
        ),
        (_, 550) => (
            TreeFault::Absent,
            "check the path, which is relative to the user's home directory; use -r to download a directory",
        ),
        _ => (
            TreeFault::Unusable,
            "the server must support SIZE, MDTM and passive mode; use ftpes:// if it requires TLS",
        ),
    };
    fault.at(url, format!("the server answered {of} with {code}; {advice}"))
}

fn broken(url: &TreeUrl, error: &io::Error) -> OriginError {
    TreeFault::Passing.at(url, format!("a connection to the server failed: {error}"))
}

struct FtpRead {
    /// It holds the control connection open.
    data: Transfer,
    url: TreeUrl,
    /// Bytes before the range, from a server without REST.
    skip: u64,
    /// FTP knows no end of a range.
    left: u64,
    idle: Duration,
}

#[async_trait]
impl TreeRead for FtpRead {
    async fn next(&mut self, retry_policy: &mut RetryPolicy) -> Result<Option<Bytes>, OriginError> {
        while self.left > 0 {
            let mut part = Vec::with_capacity(READ_BYTES);
            let reading = self.data.read_buf(&mut part);
            let read = retry_policy.run(&self.url.server, Wait::Body, self.idle, reading).await?;
            let count = read.map_err(|error| broken(&self.url, &error))? as u64;
            if count == 0 {
                break;
            }
            let skipped = self.skip.min(count);
            let taken = self.left.min(count - skipped);
            (self.skip, self.left) = (self.skip - skipped, self.left - taken);
            retry_policy.arrived();
            if taken > 0 {
                let mut part = Bytes::from(part);
                part.advance(skipped as usize);
                return Ok(Some(part.split_to(taken as usize)));
            }
        }
        Ok(None)
    }
}

type LineParser = fn(&[u8]) -> Option<(&[u8], ListedKind)>;

/// Nothing when a line is not understood: a file would be missing without a word.
fn entries(text: &[u8], entry: LineParser) -> Option<Vec<(Vec<u8>, ListedKind)>> {
    let lines = text.split(|byte| *byte == b'\n').map(|line| line.strip_suffix(b"\r").unwrap_or(line));
    let found = lines.filter(|line| !line.is_empty() && !line.starts_with(b"total ")).map(entry);
    let found = found.filter(|entry| !matches!(entry, Some((b"." | b"..", _)))).take(MAX_ENTRIES + 1);
    found.map(|entry| entry.map(|(name, kind)| (name.to_vec(), kind))).collect()
}

/// `size=5;type=file; NAME`.
fn machine_entry(line: &[u8]) -> Option<(&[u8], ListedKind)> {
    let (facts, name) = line.split_at(line.iter().position(|byte| *byte == b' ')?);
    let facts = String::from_utf8_lossy(facts).to_ascii_lowercase();
    Some(match facts.split(';').find_map(|fact| fact.strip_prefix("type="))? {
        "file" => (&name[1..], ListedKind::File),
        "dir" => (&name[1..], ListedKind::Directory),
        "cdir" | "pdir" => (b".", ListedKind::Directory),
        _ => (&name[1..], ListedKind::Other),
    })
}

/// `-rw-r--r-- 1 ftp ftp 5 Dec 26 08:00 NAME`.
fn unix_entry(line: &[u8]) -> Option<(&[u8], ListedKind)> {
    let mut rest = line;
    for _ in 0..8 {
        rest = rest.trim_ascii_start();
        rest = &rest[rest.iter().position(|byte| *byte == b' ')? + 1..];
    }
    match line.first()? {
        b'-' => Some((rest, ListedKind::File)),
        b'd' => Some((rest, ListedKind::Directory)),
        b'l' => {
            let arrow = rest.windows(4).position(|letters| letters == b" -> ");
            Some((&rest[..arrow.unwrap_or(rest.len())], ListedKind::Other))
        }
        b'b' | b'c' | b'p' | b's' => Some((rest, ListedKind::Other)),
        _ => None,
    }
}

#[cfg(feature = "fuzzing")]
pub(crate) fn exercise(text: &[u8]) {
    let _ = (entries(text, machine_entry), entries(text, unix_entry));
    let _ = last_line(&Response::new(Status::Unknown, text.to_vec()));
}
