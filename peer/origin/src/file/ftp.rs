//! `ftp://`: RFC 959 in passive mode, with EPSV (RFC 2428) and SIZE, MDTM, REST and MLSD (RFC 3659).
//!
//! Of the server's replies only the numbers are shown: their text may quote the password.

use std::io;
use std::ops::Range;
use std::time::Duration;

use async_trait::async_trait;
use base64::Engine;
use bytes::{Buf, Bytes};
use d7y_types::{FileVersion, Sha256Digest, chain};
use http::HeaderMap;
use http::header::AUTHORIZATION;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tower::Service;

use crate::addresses::{self, Connector};
use crate::config::Timeouts;
use crate::error::{OriginError, TreeFault, Wait};
use crate::file::tree::{ListedKind, MAX_ENTRIES, MAX_LISTING_BYTES, TreePath, TreeRead, expect_version};
use crate::file::tree_url::TreeUrl;
use crate::patience::Patience;

/// Greetings have some dozen lines.
const MAX_REPLY_BYTES: u64 = 64 << 10;
/// `YYYYMMDDHHMMSS`, and a fraction.
const MAX_TIME_CHARS: usize = 32;
const READ_BYTES: usize = 64 << 10;
/// Lower ones are those of other services (RFC 2577, section 3).
const LEAST_DATA_PORT: u16 = 1024;
const ANONYMOUS: &str = "anonymous:d7y@";

pub(super) struct FtpPath {
    url: TreeUrl,
    /// `USER:PASSWORD`.
    login: String,
    connector: Connector,
    timeouts: Timeouts,
}

impl FtpPath {
    /// The login is that of a header `Authorization: Basic`.
    pub fn new(url: TreeUrl, headers: &HeaderMap, connector: Connector, timeouts: Timeouts) -> Self {
        let basic = || {
            let encoded = headers.get(AUTHORIZATION)?.to_str().ok()?.strip_prefix("Basic ")?;
            String::from_utf8(base64::engine::general_purpose::STANDARD.decode(encoded).ok()?).ok()
        };
        Self { url, login: basic().unwrap_or_else(|| ANONYMOUS.to_owned()), connector, timeouts }
    }

    fn user_and_password(&self) -> (&str, &str) {
        self.login.split_once(':').unwrap_or((&self.login, ""))
    }

    async fn in_time<T>(
        &self,
        patience: &mut Patience,
        dialogue: impl Future<Output = Result<T, OriginError>>,
    ) -> Result<T, OriginError> {
        patience.run(&self.url.server, Wait::Response, self.timeouts.response, dialogue).await?
    }

    async fn log_in(&self) -> Result<FtpControl, OriginError> {
        let server = format!("ftp://{}", self.url.server).parse();
        let server = server.map_err(|_| TreeFault::Absent.at(&self.url, "it names no host"))?;
        let connecting = self.connector.clone().call(server);
        let stream = connecting.await.map_err(|error| match addresses::refused(&*error) {
            Some(address) => OriginError::Address { host: self.url.server.clone(), address },
            None => {
                TreeFault::Passing.at(&self.url, format!("its server cannot be reached: {}", chain(&*error)))
            }
        })?;
        let mut control = FtpControl { stream: BufReader::new(stream.into_inner()), url: self.url.clone() };
        let (greeting, _) = control.reply().await?;
        if greeting != 220 {
            return Err(control.refusal("the connection", greeting));
        }
        let (user, password) = self.user_and_password();
        let code = match control.ask("USER", user.as_bytes()).await?.0 {
            331 => control.ask("PASS", password.as_bytes()).await?.0,
            code => code,
        };
        if !matches!(code, 202 | 230) {
            return Err(control.refusal("the login", code));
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
            return Err(TreeFault::Unusable.at(&self.url, "SIZE or MDTM is answered with no number"));
        };
        // Paths begin in the home of each user.
        let home = Sha256Digest::of_fields([self.user_and_password().0.to_owned()]).to_hex();
        Ok(FileVersion {
            entity_tag: format!("{time}-{home:.16}"),
            bytes: Some(bytes),
            ..FileVersion::default()
        })
    }

    async fn retrieve(&self, version: &FileVersion, range: Range<u64>) -> Result<FtpRead, OriginError> {
        let mut control = self.log_in().await?;
        expect_version(&self.url, &self.version_at(&mut control).await?, version)?;
        let data = control.passive().await?;
        let goes_on =
            range.start > 0 && control.ask("REST", range.start.to_string().as_bytes()).await?.0 == 350;
        control.demand("RETR", &self.path()).await?;
        let (skip, left) = (if goes_on { 0 } else { range.start }, range.end - range.start);
        Ok(FtpRead { data, control, skip, left, idle: self.timeouts.idle })
    }

    async fn list(&self) -> Result<Vec<(Vec<u8>, ListedKind)>, OriginError> {
        let mut control = self.log_in().await?;
        if !self.url.names.is_empty() {
            control.demand("CWD", &self.path()).await?;
        }
        let mut data = control.passive().await?;
        let entry: LineParser = match control.ask("MLSD", b"").await?.0 {
            125 | 150 => machine_entry,
            // vsftpd has none.
            500..=504 => {
                data = control.passive().await?;
                control.demand("LIST", b"-a").await?;
                unix_entry
            }
            code => return Err(control.refusal("MLSD", code)),
        };
        let mut text = Vec::new();
        let read = data.take(MAX_LISTING_BYTES as u64).read_to_end(&mut text).await;
        if read.map_err(|error| control.broken(&error))? == MAX_LISTING_BYTES {
            return Err(TreeFault::Unusable.at(&self.url, "its listing has no end"));
        }
        match control.reply().await?.0 {
            226 | 250 => entries(&text, entry).ok_or_else(|| {
                TreeFault::Unusable
                    .at(&self.url, "it is listed neither by MLSD nor as by `ls -l`; name its files with -i")
            }),
            code => Err(control.refusal("the listing", code)),
        }
    }
}

#[async_trait]
impl TreePath for FtpPath {
    async fn version(&self, patience: &mut Patience) -> Result<FileVersion, OriginError> {
        self.in_time(patience, async { self.version_at(&mut self.log_in().await?).await }).await
    }

    async fn read(
        &self,
        version: &FileVersion,
        range: Range<u64>,
        patience: &mut Patience,
    ) -> Result<Box<dyn TreeRead>, OriginError> {
        Ok(Box::new(self.in_time(patience, self.retrieve(version, range)).await?))
    }

    async fn entries(&self, patience: &mut Patience) -> Result<Vec<(Vec<u8>, ListedKind)>, OriginError> {
        self.in_time(patience, self.list()).await
    }
}

struct FtpControl {
    stream: BufReader<TcpStream>,
    url: TreeUrl,
}

impl FtpControl {
    /// The text of a reply that is no refusal.
    async fn demand(&mut self, command: &str, argument: &[u8]) -> Result<String, OriginError> {
        match self.ask(command, argument).await? {
            (100..300, text) => Ok(text),
            (code, _) => Err(self.refusal(command, code)),
        }
    }

    async fn ask(&mut self, command: &str, argument: &[u8]) -> Result<(u16, String), OriginError> {
        // The end of a line would begin another command, and 255 one of Telnet.
        if argument.iter().any(|byte| byte.is_ascii_control() || *byte == u8::MAX) {
            return Err(
                TreeFault::Absent.at(&self.url, "FTP takes no control character in a name or a login")
            );
        }
        let gap: &[u8] = if argument.is_empty() { b"" } else { b" " };
        let line = [command.as_bytes(), gap, argument, b"\r\n"].concat();
        self.stream.write_all(&line).await.map_err(|error| self.broken(&error))?;
        self.reply().await
    }

    /// Its number, and the text of its last line (RFC 959, section 4.2).
    async fn reply(&mut self) -> Result<(u16, String), OriginError> {
        let (mut left, mut first) = (MAX_REPLY_BYTES, None);
        loop {
            let mut line = Vec::new();
            let read = (&mut self.stream).take(left).read_until(b'\n', &mut line).await;
            left -= read.map_err(|error| self.broken(&error))? as u64;
            if left > 0 && !line.ends_with(b"\n") {
                return Err(self.broken(&io::ErrorKind::UnexpectedEof.into()));
            }
            let line = String::from_utf8_lossy(&line);
            let code = line.get(..3).and_then(|digits| digits.parse::<u16>().ok());
            first = first.or(code);
            match code {
                _ if left == 0 || first.is_none() => {
                    return Err(TreeFault::Unusable.at(&self.url, "its server does not answer as by FTP"));
                }
                Some(code) if first == Some(code) && !line[3..].starts_with('-') => {
                    return Ok((code, line[3..].trim().to_owned()));
                }
                _ => {}
            }
        }
    }

    /// A connection for data, always to the address that was admitted for this one: the server chooses no more than the port.
    async fn passive(&mut self) -> Result<TcpStream, OriginError> {
        let port = match self.ask("EPSV", b"").await? {
            (229, text) => extended_port(&text),
            _ => passive_port(&self.demand("PASV", b"").await?),
        };
        let Some(port) = port.filter(|port| *port >= LEAST_DATA_PORT) else {
            return Err(
                TreeFault::Unusable.at(&self.url, "its server names no port for data, or that of a service")
            );
        };
        let mut address = self.stream.get_ref().peer_addr().map_err(|error| self.broken(&error))?;
        address.set_port(port);
        TcpStream::connect(address).await.map_err(|error| self.broken(&error))
    }

    fn refusal(&self, of: &str, code: u16) -> OriginError {
        let (fault, advice) = match (of, code) {
            (_, 400..500) => (TreeFault::Passing, "it may be busy"),
            (_, 332 | 530 | 532) | ("RETR", 550) => {
                (TreeFault::Denied, "write a login that may read it as ftp://USER:PASSWORD@HOST/PATH")
            }
            (_, 550) => {
                (TreeFault::Absent, "check the path, which begins in the login's home; -r gets a directory")
            }
            _ => (TreeFault::Unusable, "it has to know SIZE, MDTM and passive mode, without TLS"),
        };
        fault.at(&self.url, format!("its server answers {of} with {code}; {advice}"))
    }

    fn broken(&self, error: &io::Error) -> OriginError {
        TreeFault::Passing.at(&self.url, format!("a connection to its server failed: {error}"))
    }
}

struct FtpRead {
    data: TcpStream,
    /// Closed, it would end the transfer.
    control: FtpControl,
    /// Bytes before the range, from a server without REST.
    skip: u64,
    /// FTP knows no end of a range.
    left: u64,
    idle: Duration,
}

#[async_trait]
impl TreeRead for FtpRead {
    async fn next(&mut self, patience: &mut Patience) -> Result<Option<Bytes>, OriginError> {
        while self.left > 0 {
            let mut part = Vec::with_capacity(READ_BYTES);
            let reading = self.data.read_buf(&mut part);
            let read = patience.run(&self.control.url.server, Wait::Body, self.idle, reading).await?;
            let count = read.map_err(|error| self.control.broken(&error))? as u64;
            if count == 0 {
                break;
            }
            let skipped = self.skip.min(count);
            let taken = self.left.min(count - skipped);
            (self.skip, self.left) = (self.skip - skipped, self.left - taken);
            patience.arrived(skipped);
            if taken > 0 {
                let mut part = Bytes::from(part);
                part.advance(skipped as usize);
                return Ok(Some(part.split_to(taken as usize)));
            }
        }
        Ok(None)
    }
}

/// `Entering Extended Passive Mode (|||6446|)`.
fn extended_port(text: &str) -> Option<u16> {
    let inner = text.split_once('(')?.1;
    inner.split(inner.chars().next()?).nth(3)?.parse().ok()
}

/// `Entering Passive Mode (10,0,0,1,25,46)`.
fn passive_port(text: &str) -> Option<u16> {
    let mut numbers = text.split(',').skip(4);
    let high = numbers.next()?.trim().parse().ok()?;
    let low = numbers.next()?.trim().split(|letter: char| !letter.is_ascii_digit()).next()?.parse().ok()?;
    Some(u16::from_be_bytes([high, low]))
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
pub(super) fn exercise(text: &[u8]) {
    let _ = (entries(text, machine_entry), entries(text, unix_entry));
    let _ = str::from_utf8(text).map(|text| (extended_port(text), passive_port(text)));
}
