//! containerd's certs.d, read as containerd reads it (its docs/hosts.md), so that nobody configures a node twice.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use http::{HeaderMap, HeaderName, HeaderValue};
use toml_edit::{DocumentMut, Item, Table, Value};
use url::Url;

use crate::registry::credentials::MAX_SETTINGS_BYTES;

/// The directories that are read. No node has a thousandth of them.
const MAX_DIRECTORIES: usize = 1024;
/// The directory for all that have none of their own.
pub(crate) const DEFAULT: &str = "_default";
const CAPABILITIES: [(&str, Capability); 2] = [("pull", Capability::Pull), ("resolve", Capability::Resolve)];

/// The settings of one registry, from its directory in certs.d.
#[derive(Debug, Default)]
pub(crate) struct Hosts {
    /// In the order of the file; the server comes last.
    pub hosts: Vec<Host>,
    pub server: Host,
    /// Messages about settings that are not understood here.
    pub faults: Vec<String>,
}

#[derive(Debug, Clone, Default)]
pub(crate) struct Host {
    /// None: the registry itself.
    pub url: Option<Url>,
    pub override_path: bool,
    /// The capabilities that it does not have.
    pub lacks: Vec<Capability>,
    pub ca: Vec<PathBuf>,
    /// Certificate and key, both perhaps in one file.
    pub client: Vec<(PathBuf, PathBuf)>,
    pub skip_verify: bool,
    pub headers: HeaderMap,
    pub dial_timeout: Option<Duration>,
}

/// A kind of request that a host may be sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Capability {
    /// Requests for anything by its digest.
    Pull,
    /// Requests for the image that a tag names: not every host that has blobs is trusted with those.
    Resolve,
}

/// The settings in the directories, by registry. The first directory that knows a registry holds, and one that says
/// something for all registries is the last.
pub(crate) fn load(directories: &Path) -> BTreeMap<String, Hosts> {
    let mut found = BTreeMap::new();
    for directory in std::env::split_paths(directories) {
        let mut here = BTreeMap::new();
        for path in entries(&directory).into_iter().filter(|path| path.is_dir()) {
            let name = path.file_name().unwrap_or_default().to_string_lossy();
            // Of `host:5000` and `host_5000_` the latter, as containerd looks for it first.
            here.insert(registry_of(&name), path);
        }
        for (registry, path) in here {
            found.entry(registry).or_insert_with(|| Hosts::read(&path));
        }
        if found.contains_key(DEFAULT) {
            break;
        }
    }
    found
}

/// The entries of a directory, sorted by name.
pub(crate) fn entries(directory: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(directory).into_iter().flatten().filter_map(Result::ok);
    let mut paths: Vec<_> = entries.take(MAX_DIRECTORIES).map(|entry| entry.path()).collect();
    paths.sort_unstable();
    paths
}

/// `host_5000_` stands for `host:5000`, where a colon cannot be in a name.
fn registry_of(directory: &str) -> String {
    let name = directory.to_ascii_lowercase();
    let port = name.strip_suffix('_').and_then(|name| name.rsplit_once('_'));
    match port {
        Some((host, port)) if port.parse::<u16>().is_ok() => format!("{host}:{port}"),
        _ => name,
    }
}

impl Hosts {
    fn read(directory: &Path) -> Self {
        let file = directory.join("hosts.toml");
        let size = match std::fs::metadata(&file) {
            Ok(found) => found.len(),
            // Docker's way: only certificates.
            Err(_) => return Self { server: certificates_only(directory), ..Self::default() },
        };
        let fault =
            |text: String| Self { faults: vec![format!("{}: {text}", file.display())], ..Self::default() };
        if size > MAX_SETTINGS_BYTES {
            return fault("larger than 1 MiB".to_owned());
        }
        match std::fs::read_to_string(&file) {
            Ok(text) => Self::parse(&text, directory).unwrap_or_else(fault),
            Err(error) => fault(error.to_string()),
        }
    }

    /// The error says where the text is no TOML, and quotes none of it.
    pub fn parse(text: &str, directory: &Path) -> Result<Self, String> {
        let document: DocumentMut = text.parse().map_err(|error: toml_edit::TomlError| {
            format!("invalid TOML ({})", error.message().lines().next().unwrap_or_default())
        })?;
        let mut faults = Vec::new();
        let mut server = Host::parse(document.as_table(), directory, &mut faults);
        if let Some(text) = document.get("server").and_then(Item::as_str) {
            server.url = url_of(text);
            if server.url.is_none() {
                faults.push("server is not an http or https URL".to_owned());
            }
        }
        let mut hosts = Vec::new();
        for (name, item) in
            document.get("host").and_then(Item::as_table_like).into_iter().flat_map(|all| all.iter())
        {
            let empty = Table::new();
            let mut host = Host::parse(item.as_table().unwrap_or(&empty), directory, &mut faults);
            host.url = url_of(name);
            if host.is_ambiguous() {
                faults.push(format!(
                    "host {name:?} has TLS settings, with which containerd tries https and d7y does not; write https:// or remove the settings"
                ));
            }
            match host.url {
                Some(_) => hosts.push(host),
                None => faults.push(format!("host {name:?} is not an http or https URL")),
            }
        }
        hosts.retain(|host| host.lacks.len() < CAPABILITIES.len());
        Ok(Self { hosts, server, faults })
    }
}

impl Host {
    fn parse(table: &Table, directory: &Path, faults: &mut Vec<String>) -> Self {
        let mut host = Self::default();
        for (key, item) in table {
            match key {
                "server" | "host" => {}
                "capabilities" => {
                    let lacked = CAPABILITIES
                        .into_iter()
                        .filter(|(name, _)| !strings(item).iter().any(|word| word == name));
                    host.lacks = lacked.map(|(_, capability)| capability).collect();
                }
                "ca" => host.ca = strings(item).iter().map(|path| directory.join(path)).collect(),
                "client" => {
                    host.client = pairs(item, directory);
                    if host.client.len() > 1 {
                        faults.push(
                            "hosts.toml lists several client certificates; only the first is used".to_owned(),
                        );
                    }
                }
                "skip_verify" => host.skip_verify = item.as_bool().unwrap_or_default(),
                "override_path" => host.override_path = item.as_bool().unwrap_or_default(),
                "header" => host.headers = headers(item),
                "dial_timeout" => {
                    host.dial_timeout = item.as_str().and_then(|text| humantime::parse_duration(text).ok());
                }
                other => faults.push(format!("d7y ignores the unknown key {other} in hosts.toml")),
            }
        }
        host
    }

    /// True when the host has an `http` URL but also settings that only TLS needs.
    fn is_ambiguous(&self) -> bool {
        let is_plain = self.url.as_ref().is_some_and(|url| url.scheme() == "http");
        is_plain && (self.skip_verify || self.files().next().is_some())
    }

    /// True when the host has no TLS settings, dial timeout or headers, only an address.
    pub fn is_bare(&self) -> bool {
        let is_asked_as_usual = !self.skip_verify && self.dial_timeout.is_none() && self.headers.is_empty();
        is_asked_as_usual && self.files().next().is_none()
    }

    /// All certificates and keys.
    pub fn files(&self) -> impl Iterator<Item = &Path> {
        let pairs = self.client.iter().flat_map(|(certificate, key)| [certificate, key]);
        self.ca.iter().chain(pairs).map(PathBuf::as_path)
    }

    /// The part of a URL's path that comes before the repository.
    pub fn prefix(&self) -> String {
        let path = self.url.as_ref().map_or("", |url| url.path()).trim_end_matches('/');
        if self.override_path || path.ends_with("/v2") { path.to_owned() } else { format!("{path}/v2") }
    }
}

fn url_of(text: &str) -> Option<Url> {
    let text = if text.contains("://") { text.to_owned() } else { format!("https://{text}") };
    let url = Url::parse(&text).ok()?;
    let sound = matches!(url.scheme(), "http" | "https") && url.has_host() && url.username().is_empty();
    sound.then_some(url)
}

/// One string or several.
fn strings(item: &Item) -> Vec<String> {
    let several = item.as_array().into_iter().flatten().filter_map(Value::as_str);
    item.as_str().into_iter().chain(several).map(str::to_owned).collect()
}

/// A file with both, several such files, or pairs of certificate and key.
fn pairs(item: &Item, directory: &Path) -> Vec<(PathBuf, PathBuf)> {
    let both = |path: String| (directory.join(&path), directory.join(path));
    let of_arrays = item.as_array().into_iter().flatten().filter_map(Value::as_array).filter_map(|pair| {
        let path = |at: usize| pair.get(at).and_then(Value::as_str).map(|path| directory.join(path));
        let certificate = path(0)?;
        Some((certificate.clone(), path(1).unwrap_or(certificate)))
    });
    strings(item).into_iter().map(both).chain(of_arrays).collect()
}

fn headers(item: &Item) -> HeaderMap {
    let mut headers = HeaderMap::new();
    for (name, value) in item.as_table_like().into_iter().flat_map(|table| table.iter()) {
        let Ok(name) = name.parse::<HeaderName>() else { continue };
        for mut value in
            strings(value).iter().filter_map(|text| HeaderValue::from_bytes(text.as_bytes()).ok())
        {
            value.set_sensitive(true);
            headers.append(name.clone(), value);
        }
    }
    headers
}

fn certificates_only(directory: &Path) -> Host {
    let mut host = Host::default();
    for path in entries(directory) {
        match path.extension().and_then(|extension| extension.to_str()) {
            Some("crt") => host.ca.push(path),
            Some("cert") => host.client.push((path.clone(), path.with_extension("key"))),
            _ => {}
        }
    }
    host
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_of_directories() {
        for (directory, registry) in [
            ("docker.io", "docker.io"),
            ("registry.example:5000", "registry.example:5000"),
            ("registry.example_5000_", "registry.example:5000"),
            ("_default", "_default"),
            ("a_b_", "a_b_"),
        ] {
            assert_eq!(registry_of(directory), registry);
        }
    }

    #[test]
    fn a_file_as_containerd_documents_it() {
        let text = r#"
            server = "https://registry-1.docker.io"
            ca = "/etc/ca.pem"
            [host."https://harbor.example/v2/hub"]
              capabilities = ["pull", "resolve"]
              override_path = true
              ca = ["a.pem", "/b.pem"]
              client = [["c.pem", "c.key"], ["d.pem"]]
              skip_verify = true
              dial_timeout = "3s"
              [host."https://harbor.example/v2/hub".header]
                x-key = ["secret"]
            [host."http://plain.example:5000/path"]
              capabilities = "pull"
              skip_verify = true
            [host."https://push.example"]
              capabilities = ["push"]
            [host."ftp://bad.example"]
        "#;
        let hosts = Hosts::parse(text, Path::new("/d")).unwrap();
        let urls: Vec<_> =
            hosts.hosts.iter().map(|host| (host.url.as_ref().unwrap().host_str(), host.prefix())).collect();
        let expected =
            [(Some("harbor.example"), "/v2/hub".to_owned()), (Some("plain.example"), "/path/v2".to_owned())];
        assert_eq!(urls, expected);
        let first = &hosts.hosts[0];
        assert_eq!(first.ca, [PathBuf::from("/d/a.pem"), PathBuf::from("/b.pem")]);
        let pair = |a: &str, b: &str| (PathBuf::from(a), PathBuf::from(b));
        assert_eq!(first.client, [pair("/d/c.pem", "/d/c.key"), pair("/d/d.pem", "/d/d.pem")]);
        assert_eq!((first.skip_verify, first.dial_timeout), (true, Some(Duration::from_secs(3))));
        assert_eq!(first.headers["x-key"], "secret");
        assert!(!format!("{hosts:?}").contains("secret"));
        assert_eq!(hosts.server.ca, [PathBuf::from("/etc/ca.pem")]);
        assert_eq!(hosts.server.prefix(), "/v2");
        assert!(first.lacks.is_empty());
        assert_eq!(hosts.hosts[1].lacks, [Capability::Resolve]);
        assert_eq!(hosts.faults.len(), 3, "{:?}", hosts.faults);
        assert!(Hosts::parse("server = ", Path::new("/d")).is_err());
    }
}
