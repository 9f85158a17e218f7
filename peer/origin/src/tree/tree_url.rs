//! The URLs of origins that have directories, each written in one way: it is a part of a task's name.

use std::fmt;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, percent_encode};
use url::Url;

/// All but the unreserved characters of RFC 3986.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
/// The longest path of Linux, with each byte escaped, fits.
const MAX_URL_BYTES: usize = 16 << 10;
/// As of Linux, and of HDFS by default.
const MAX_NAME_BYTES: usize = 255;
/// WebHDFS believes this parameter where it has no Kerberos: it is no secret.
pub const HDFS_USER: &str = "user.name";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TreeProtocol {
    Disk,
    Ftp(Option<FtpTls>),
    Sftp,
    /// With the scheme of its requests.
    WebHdfs(&'static str),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FtpTls {
    /// By `AUTH TLS` (RFC 4217).
    Explicit,
    /// From the first byte on.
    Implicit,
}

impl TreeProtocol {
    /// The protocol that a URL's scheme names, if it is one of these.
    pub fn of(url: &str) -> Option<Self> {
        match url.split_once("://")?.0.to_ascii_lowercase().as_str() {
            "file" => Some(Self::Disk),
            "ftp" => Some(Self::Ftp(None)),
            "ftpes" => Some(Self::Ftp(Some(FtpTls::Explicit))),
            "ftps" => Some(Self::Ftp(Some(FtpTls::Implicit))),
            "sftp" => Some(Self::Sftp),
            "hdfs" | "webhdfs" => Some(Self::WebHdfs("http")),
            "swebhdfs" => Some(Self::WebHdfs("https")),
            _ => None,
        }
    }

    /// False where it shows only at the end of a file that it was written meanwhile.
    pub fn gives_parts_of_one_version(self) -> bool {
        matches!(self, Self::Disk | Self::WebHdfs(_))
    }

    fn usual_port(self) -> u16 {
        match self {
            Self::Disk => 0,
            Self::Ftp(Some(FtpTls::Implicit)) => 990,
            Self::Ftp(_) => 21,
            Self::Sftp => 22,
            Self::WebHdfs("https") => 9871,
            Self::WebHdfs(_) => 9870,
        }
    }
}

/// A file or a directory. It is shown without its query, and has no login.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct TreeUrl {
    /// Scheme, host and port, as they were given.
    top: String,
    /// `HOST:PORT`.
    pub server: String,
    /// Unescaped; for FTP an empty first one stands for the server's root.
    pub names: Vec<Vec<u8>>,
    pub user: Option<String>,
}

impl TreeUrl {
    /// The error is a sentence without any part of the URL.
    pub fn parse(protocol: TreeProtocol, url: &Url) -> Result<Self, &'static str> {
        let host = url.host_str().unwrap_or_default().to_ascii_lowercase();
        match (protocol, host.is_empty()) {
            (TreeProtocol::Disk, false) => return Err("a file URL must not have a host; write file:///PATH"),
            (TreeProtocol::Ftp(_) | TreeProtocol::Sftp | TreeProtocol::WebHdfs(_), true) => {
                return Err("the URL has no host");
            }
            _ if url.as_str().len() > MAX_URL_BYTES => return Err("the URL is too long"),
            _ => {}
        }
        let has_user = matches!(protocol, TreeProtocol::WebHdfs(_));
        if url.fragment().is_some() || url.query_pairs().any(|(key, _)| !has_user || key != HDFS_USER) {
            return Err(
                "write ? and # in a name as %3F and %23, and pass a token with --hdfs-delegation-token",
            );
        }
        let parts = url.path().split('/').filter(|part| !part.is_empty());
        let mut names: Vec<Vec<u8>> = parts.map(|part| percent_decode_str(part).collect()).collect();
        if !names.iter().all(|name| is_name(name)) {
            return Err("a name in its path has an escaped slash, NUL, or more than 255 bytes");
        }
        if matches!(protocol, TreeProtocol::Ftp(_)) && url.path().starts_with("//") {
            names.insert(0, Vec::new());
        }
        let port = url.port().map(|port| format!(":{port}")).unwrap_or_default();
        Ok(Self {
            top: format!("{}://{host}{port}", url.scheme()),
            server: format!("{host}:{}", url.port().unwrap_or(protocol.usual_port())),
            names,
            user: url.query_pairs().next().map(|(_, user)| user.into_owned()),
        })
    }

    /// Nothing for a name that would lead anywhere else than into this directory, or makes too long a URL.
    pub fn child(&self, name: &[u8]) -> Option<Self> {
        let mut child = is_name(name).then(|| self.clone())?;
        child.names.push(name.to_vec());
        (child.with_query().len() <= MAX_URL_BYTES).then_some(child)
    }

    /// The host, with the port where the URL has one.
    pub fn authority(&self) -> &str {
        self.top.split_once("://").unwrap_or_default().1
    }

    /// True for `ftp://HOST//`.
    pub fn is_server_root(&self) -> bool {
        self.names.last().is_some_and(Vec::is_empty)
    }

    /// Escaped, with its leading slash.
    pub fn path(&self) -> String {
        let names: Vec<_> = self.names.iter().map(|name| percent_encode(name, ESCAPED).to_string()).collect();
        format!("/{}{}", names.join("/"), if self.is_server_root() { "/" } else { "" })
    }

    pub fn with_query(&self) -> String {
        match &self.user {
            Some(user) => format!("{self}?{HDFS_USER}={}", percent_encode(user.as_bytes(), ESCAPED)),
            None => self.to_string(),
        }
    }
}

impl fmt::Display for TreeUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", self.top, self.path())
    }
}

fn is_name(name: &[u8]) -> bool {
    name.len() <= MAX_NAME_BYTES
        && !matches!(name, b"" | b"." | b"..")
        && !name.iter().any(|byte| matches!(byte, b'/' | 0))
}
