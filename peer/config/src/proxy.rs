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

use super::fault::fault_if;

/// Packages, archives, disk images, weights, and what is named by its digest. Not everything: the origin is sent a HEAD first, and
/// that uses up a link which works once.
const DOWNLOADS: &str = r"\.(7z|apk|bin|bz2|ckpt|conda|crate|deb|gem|gguf|gz|img|iso|jar|mar|onnx|parquet|pt|pth|qcow2|rpm|safetensors|tar|tgz|whl|xz|zip|zst)$|[0-9a-f]{64}";

/// An HTTP proxy, for `http_proxy` and `https_proxy`: downloads come through the swarm, and all else is passed on.
#[derive(Debug, Clone, JsonSchema, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct ProxyConfig {
    /// IP address and port of the HTTP proxy, such as `127.0.0.1:4001`; null disables it. It may equal `mirror.listen` and
    /// `hub.listen`.
    pub listen: Option<SocketAddr>,
    /// Rules that select which GET requests use the swarm. The first match applies, and other requests are forwarded. The default
    /// matches packages, archives, disk images, model weights and URLs that contain a sha256.
    pub rules: Vec<ProxyRule>,
    /// Hosts whose HTTPS is decrypted so that the rules apply, such as `files.example` or `*.cdn.example`. Their clients have to trust
    /// `d7y proxy ca`. All other HTTPS is tunnelled.
    pub decrypt: Vec<String>,
    /// PEM file with the CA certificate for the hosts in `decrypt`. With null, the peer creates a CA in `store.directory`.
    pub ca_file: Option<PathBuf>,
    /// PEM file with the private key of `caFile` (PKCS #8).
    pub ca_key_file: Option<PathBuf>,
    /// Regular expressions for URLs that the proxy, the mirror, `d7y get` and preheats refuse. The query is ignored. A tunnel is
    /// matched as `https://host/`, and an image as `https://registry/v2/repository/`.
    pub block: Vec<String>,
    /// Destination ports that CONNECT requests may use.
    pub connect_ports: Vec<u16>,
    /// Idle time after which a tunnel or an upgraded connection, such as a WebSocket, is closed.
    pub tunnel_idle: HumanDuration,
    /// `user:password` that clients have to send (basic authentication).
    pub login: Secret,
    /// Allow a non-loopback `listen` address without a `login`. Any client that reaches the proxy can then reach this node's
    /// networks.
    pub open: bool,
    /// Maximum requests per second from all clients together; 0 for no limit. Further requests get status 429.
    pub requests_per_second: u32,
}

#[derive(Debug, Clone, Default, JsonSchema, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct ProxyRule {
    /// Regular expression that is searched for in the URL without its query.
    pub regex: String,
    /// Forward matching requests to the origin without using the swarm.
    pub direct: bool,
    /// Connect to the origin with https even if the client requested http.
    #[serde(rename = "useTLS")]
    pub use_tls: bool,
    /// `host` or `host:port` that replaces the URL's host. The client's cookies and `Authorization` header are not sent to it.
    pub redirect: String,
    /// Treat matching files as unchanging, and share them even if the origin sends neither ETag nor Last-Modified.
    pub immutable: bool,
    /// Query parameters that do not affect the content and are ignored when identifying a file. Those of common signed URLs are
    /// built in.
    pub filtered_query_params: Vec<String>,
}

/// An endpoint for the clients of Hugging Face's hub (`HF_ENDPOINT`): files of models and data sets come through the swarm.
#[derive(Debug, Clone, JsonSchema, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct HubConfig {
    /// IP address and port of the model hub endpoint, such as `127.0.0.1:4001`; null disables it. Clients can download only what
    /// their own token allows.
    pub listen: Option<SocketAddr>,
    /// URL of the Hugging Face hub or of a mirror. `d7y get hf://` uses it too.
    pub endpoint: String,
    /// URL of ModelScope or of a mirror. `d7y get ms://` uses it too. Clients set `MODELSCOPE_ENDPOINT` to
    /// `http://LISTEN/-/modelscope`.
    pub modelscope_endpoint: String,
    /// File size from which files are offered through Xet. huggingface_hub cannot download files over 50 GB without Xet.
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
                faults.push(Fault::new(key, format!("{pattern:?} is not a valid regular expression: {why}")));
            }
        }
        for redirect in self.rules.iter().map(|rule| &rule.redirect).filter(|host| !host.is_empty()) {
            // An authority may have any text for a port.
            let is_host = redirect.parse::<Authority>().is_ok()
                && url::Url::parse(&format!("http://{redirect}")).is_ok();
            let problem = "a redirect must be host or host:port, without scheme, login or path";
            faults.extend(fault_if(redirect.contains('@') || !is_host, "rules", problem));
        }
        for host in &self.decrypt {
            let name = host.strip_prefix("*.").unwrap_or(host);
            let problem = format!("{host:?} is not a valid host; write files.example or *.cdn.example");
            let is_malformed = name.contains('*') || url::Host::parse(name).is_err();
            faults.extend(fault_if(is_malformed, "decrypt", &problem));
        }
        faults.extend(fault_if(self.tunnel_idle.get().is_zero(), "tunnelIdle", "must be longer than 0s"));
        if self.ca_file.is_some() != self.ca_key_file.is_some() {
            faults.push(Fault::new("caFile", "set both proxy.caFile and proxy.caKeyFile, or neither"));
        } else if let Some(problem) = self.ca_file.as_deref().and_then(certificate_fault) {
            faults.push(Fault::new("caFile", problem));
        }
        let is_malformed = !self.login.is_empty() && !self.login.expose().contains(':');
        faults.extend(fault_if(is_malformed, "login", "must be user:password"));
        let is_public = self.listen.is_some_and(|at| !at.ip().is_loopback());
        let problem = "any client that reaches this address could reach this node's networks; set proxy.login, or proxy.open: true";
        faults.extend(fault_if(is_public && self.login.is_empty() && !self.open, "listen", problem));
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
    (!is_certificate).then(|| format!("{} contains no PEM certificate", path.display()))
}

impl Validate for HubConfig {
    fn validate(&self) -> Vec<Fault> {
        let problem = "must be an http or https URL, without login or query";
        let urls = [("endpoint", &self.endpoint), ("modelscopeEndpoint", &self.modelscope_endpoint)];
        urls.into_iter().filter_map(|(key, url)| fault_if(Hub::parse(url).is_err(), key, problem)).collect()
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
