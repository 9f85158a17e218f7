//! The keys of the proxy and of the hub's endpoint.

use std::io::ErrorKind;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use d7y_chassis::config::{ByteSize, Fault, HumanDuration, Secret, Validate};
use d7y_origin::{HUGGING_FACE, Hub};
use http::uri::Authority;
use regex::Regex;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use rustls::server::ParsedCertificate;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Packages, archives, disk images, weights, and what is named by its digest. Not everything: the origin is sent a HEAD first, and
/// that uses up a link which works once.
const DOWNLOADS: &str = r"\.(7z|apk|bin|bz2|ckpt|conda|crate|deb|gem|gguf|gz|img|iso|jar|mar|onnx|parquet|pt|pth|qcow2|rpm|safetensors|tar|tgz|whl|xz|zip|zst)$|[0-9a-f]{64}";

/// An HTTP proxy, for `http_proxy` and `https_proxy`: downloads come through the swarm, and all else is passed on.
#[derive(Debug, Clone, JsonSchema, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct ProxyConfig {
    /// Such as `127.0.0.1:4001`; null for nowhere. May be the address of `mirror.listen` and `hub.listen`.
    pub listen: Option<SocketAddr>,
    /// The first rule that matches a GET decides; without one it is passed on. By default packages, archives, disk images, weights
    /// and URLs with a sha256 in them come through the swarm.
    pub rules: Vec<ProxyRule>,
    /// Hosts whose HTTPS is decrypted so that the rules apply, such as `files.example` or `*.cdn.example`. Their clients have to trust
    /// `d7y proxy ca`. All other HTTPS is tunnelled.
    pub decrypt: Vec<String>,
    /// The certificate of the authority for these hosts, in PEM; null for one that this peer makes and keeps in `store.directory`.
    pub ca_file: Option<PathBuf>,
    /// Its key, in PEM (PKCS #8).
    pub ca_key_file: Option<PathBuf>,
    /// Regular expressions of URLs, without their query, that proxy, mirror, `d7y get` and preheats refuse. A tunnel's is
    /// `https://host/`, an image's `https://registry/v2/repository/`.
    pub block: Vec<String>,
    /// The ports to which CONNECT may lead.
    pub connect_ports: Vec<u16>,
    /// A tunnel or an upgraded connection, such as a WebSocket, is closed when no byte has passed either way for this long.
    pub tunnel_idle: HumanDuration,
    /// `user:password` that clients have to send (basic authentication).
    pub login: Secret,
    /// Allows an address other than loopback without a `login`: whoever reaches it reaches the networks of this node.
    pub open: bool,
    /// Requests beyond this, of all clients together, are answered 429; 0 for no limit.
    pub requests_per_second: u32,
}

#[derive(Debug, Clone, Default, JsonSchema, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct ProxyRule {
    /// Searched for in the URL without its query.
    pub regex: String,
    /// Pass the request on, past the swarm.
    pub direct: bool,
    /// Ask the origin by https where the client says http.
    #[serde(rename = "useTLS")]
    pub use_tls: bool,
    /// `host` or `host:port` that is asked in place of the URL's, without the client's cookies and `Authorization`.
    pub redirect: String,
    /// A file under such a URL never changes: it is shared even where its origin sends neither ETag nor Last-Modified.
    pub immutable: bool,
    /// Query parameters that say nothing of the content. Those of the usual signed URLs are known.
    pub filtered_query_params: Vec<String>,
}

/// An endpoint for the clients of Hugging Face's hub (`HF_ENDPOINT`): files of models and data sets come through the swarm.
#[derive(Debug, Clone, JsonSchema, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct HubConfig {
    /// Such as `127.0.0.1:4001`; null for nowhere. Clients get what their own token opens.
    pub listen: Option<SocketAddr>,
    /// The hub itself, or a mirror of it; also for `d7y get hf://`.
    pub endpoint: String,
    /// The same of ModelScope, whose clients are given `http://LISTEN/-/modelscope` as `MODELSCOPE_ENDPOINT`; also for `d7y get ms://`.
    pub modelscope_endpoint: String,
    /// Files from this size on are offered by Xet: huggingface_hub takes none of over 50 GB in another way.
    pub xet_from: ByteSize,
}

impl Default for ProxyConfig {
    fn default() -> Self {
        Self {
            listen: None,
            rules: vec![ProxyRule { regex: DOWNLOADS.into(), ..ProxyRule::default() }],
            decrypt: Vec::new(),
            ca_file: None,
            ca_key_file: None,
            block: Vec::new(),
            connect_ports: vec![443],
            tunnel_idle: HumanDuration::from_secs(3600),
            login: Secret::default(),
            open: false,
            requests_per_second: 0,
        }
    }
}

impl Default for HubConfig {
    fn default() -> Self {
        Self {
            listen: None,
            endpoint: HUGGING_FACE.into(),
            modelscope_endpoint: d7y_origin::MODELSCOPE.into(),
            xet_from: ByteSize::gib(46),
        }
    }
}

impl Validate for ProxyConfig {
    fn validate(&self) -> Vec<Fault> {
        let mut faults = Vec::new();
        let of_rules = self.rules.iter().map(|rule| ("rules", &rule.regex));
        let patterns = of_rules.chain(self.block.iter().map(|pattern| ("block", pattern)));
        // Every `d7y get` reads this configuration, and has no millisecond for what is known to be right.
        for (key, pattern) in patterns.filter(|(_, pattern)| *pattern != DOWNLOADS) {
            if let Err(error) = Regex::new(pattern) {
                let why = error.to_string();
                let why = why.lines().last().unwrap_or_default().trim_start_matches("error: ");
                faults.push(Fault::new(key, format!("{pattern:?} is no regular expression: {why}")));
            }
        }
        for redirect in self.rules.iter().map(|rule| &rule.redirect).filter(|host| !host.is_empty()) {
            // An authority may have any text for a port.
            let is_host = redirect.parse::<Authority>().is_ok()
                && url::Url::parse(&format!("http://{redirect}")).is_ok();
            if redirect.contains('@') || !is_host {
                faults.push(Fault::new(
                    "rules",
                    "a redirect is host or host:port, without scheme, login and path",
                ));
            }
        }
        for host in &self.decrypt {
            let name = host.strip_prefix("*.").unwrap_or(host);
            if name.contains('*') || url::Host::parse(name).is_err() {
                faults.push(Fault::new(
                    "decrypt",
                    format!("{host:?} is no host; write files.example or *.cdn.example"),
                ));
            }
        }
        if self.tunnel_idle.get().is_zero() {
            faults.push(Fault::new("tunnelIdle", "must be longer than 0s"));
        }
        if self.ca_file.is_some() != self.ca_key_file.is_some() {
            faults.push(Fault::new("caFile", "set both proxy.caFile and proxy.caKeyFile, or neither"));
        } else if let Some(problem) = self.ca_file.as_deref().and_then(certificate_fault) {
            faults.push(Fault::new("caFile", problem));
        }
        if !self.login.is_empty() && !self.login.expose().contains(':') {
            faults.push(Fault::new("login", "must be user:password"));
        }
        if self.listen.is_some_and(|at| !at.ip().is_loopback()) && self.login.is_empty() && !self.open {
            let problem = "whoever reaches this address would reach the networks of this node; set proxy.login, or proxy.open: true";
            faults.push(Fault::new("listen", problem));
        }
        faults
    }
}

/// A file that only the peer may read is no fault: every `d7y get` reads this configuration. So the key is left to the proxy's start.
fn certificate_fault(path: &Path) -> Option<String> {
    let pem = match std::fs::read(path) {
        Ok(pem) => pem,
        Err(error) if error.kind() == ErrorKind::PermissionDenied => return None,
        Err(error) => return Some(format!("cannot read {}: {error}", path.display())),
    };
    let is_certificate =
        CertificateDer::from_pem_slice(&pem).is_ok_and(|own| ParsedCertificate::try_from(&own).is_ok());
    (!is_certificate).then(|| format!("{} holds no certificate in PEM", path.display()))
}

impl Validate for HubConfig {
    fn validate(&self) -> Vec<Fault> {
        let faulty = [("endpoint", &self.endpoint), ("modelscopeEndpoint", &self.modelscope_endpoint)]
            .into_iter()
            .filter(|(_, url)| Hub::parse(url).is_err());
        faulty
            .map(|(key, _)| Fault::new(key, "it is an http or https URL, without login and query"))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_mistake_is_one_fault() {
        for (json, faults) in [
            (r#"{"listen": "127.0.0.1:1", "decrypt": ["a.example", "*.b.example", "[::1]"]}"#, 0),
            (r#"{"listen": "0.0.0.0:1", "login": "me:secret"}"#, 0),
            (r#"{"listen": "0.0.0.0:1", "open": true}"#, 0),
            (r#"{"listen": "0.0.0.0:1"}"#, 1),
            (r#"{"login": "secret", "caFile": "a"}"#, 2),
            (r#"{"decrypt": ["*", "https://a.example", "a.example:443", ""]}"#, 4),
            (r#"{"rules": [{"regex": "*.deb", "redirect": "http://a/"}], "block": ["("]}"#, 3),
        ] {
            assert_eq!(serde_json::from_str::<ProxyConfig>(json).unwrap().validate().len(), faults, "{json}");
        }
    }
}
