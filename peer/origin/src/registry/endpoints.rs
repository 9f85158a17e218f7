use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::{Ipv6Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;

use http::HeaderMap;
use url::{Host, Url};

use crate::config::{ConfigError, ConfigFault, OriginConfig, RegistryConfig, Scheme};
use crate::error::{OriginError, RedirectFault};
use crate::net::addresses::leads_to;
use crate::net::{Delegate, HttpClient, Paused, Proxies, Trust, host_and_port, http_client};
use crate::registry::certs::Capability;
use crate::registry::certs_directory::{CertsDirectory, Listing};
use crate::registry::clients::{Clients, Listed};
use crate::registry::fetch::Object;

/// RFC 1035, and a port.
pub const MAX_HOST_BYTES: usize = 253 + 6;
/// Distribution specification, "Pulling manifests": registries may limit names to 255 characters with the host.
const MAX_REPOSITORY_BYTES: usize = 255;
/// The host that image names call `docker.io`.
pub(crate) const HUB: &str = "docker.io";
const HUB_ENDPOINT: &str = "registry-1.docker.io";

/// The port of a registry that has no name of its own (the registry image, docker-registry).
const USUAL_PORT: u16 = 5000;

/// One place to ask for the blobs of a registry: itself or a mirror of it.
#[derive(Debug, Clone)]
pub(crate) struct Endpoint {
    /// As image names and credentials files call it.
    pub name: String,
    /// `scheme://host:port/`.
    pub base: Url,
    /// The registry that this is a mirror of.
    pub mirror_of: Option<String>,
    pub client: HttpClient,
    /// Of authorities besides the system's.
    pub ca_file: Option<PathBuf>,
    /// Of all paths: `/v2`, unless the mirror has its own.
    pub prefix: String,
    /// Sent with each request to it.
    pub headers: HeaderMap,
    /// The capabilities that a mirror does not have.
    pub lacks: Vec<Capability>,
    /// Set when `client` shows a certificate of this host. This client shows none.
    pub without_identity: Option<HttpClient>,
    /// Makes the first request of each chain of redirects in place of this process.
    pub delegate: Option<Arc<dyn Delegate>>,
    /// A redirect is the reply, because another host will follow it.
    pub returns_redirects: bool,
}

impl Endpoint {
    pub fn url(&self, repository: &str, object: Object<'_>) -> Url {
        let query = if let Object::Passed(question) = object { question.query.as_deref() } else { None };
        self.url_below(&format!("{repository}/{}", object.path()), query)
    }

    /// Of a path below `/v2/`. Mirrors of several registries tell them apart by the `ns` parameter (containerd, docs/hosts.md).
    pub fn url_below(&self, path: &str, query: Option<&str>) -> Url {
        let mut url = self.base.clone();
        url.set_path(&format!("{}/{path}", self.prefix));
        url.set_query(query);
        if let Some(registry) = &self.mirror_of {
            url.query_pairs_mut().append_pair("ns", registry);
        }
        url
    }

    /// A mirror that has asked us to stay away is left to itself: the next host is free.
    pub fn if_paused(&self) -> Paused {
        if self.mirror_of.is_some() { Paused::Leave } else { Paused::Wait }
    }

    /// True when `url` leads to this very host, port and scheme: the only place that may see its credentials.
    pub fn owns(&self, url: &Url) -> bool {
        self.base.origin() == url.origin()
    }

    /// This endpoint for a request to a `url` that another peer has lent. It shows no client certificate, because that peer could
    /// name any server that trusts the certificate.
    pub fn for_lent_url(&self, url: &Url) -> Result<Self, OriginError> {
        if self.base.scheme() == "https" && url.scheme() != "https" {
            return Err(OriginError::Redirect { host: host_and_port(url), fault: RedirectFault::Downgrade });
        }
        let client = self.without_identity.as_ref().unwrap_or(&self.client).clone();
        Ok(Self { client, without_identity: None, ..self.clone() })
    }

    /// This endpoint as it is reached through another host. As for a lent URL, redirects get no client certificate.
    pub fn through(&self, delegate: Arc<dyn Delegate>) -> Self {
        let client = self.without_identity.as_ref().unwrap_or(&self.client).clone();
        Self { client, headers: HeaderMap::new(), delegate: Some(delegate), ..self.clone() }
    }
}

/// The settings of registries, from the configuration.
#[derive(Debug)]
pub(crate) struct Registries {
    configured: BTreeMap<String, RegistryConfig>,
    with_own_ca: HashMap<String, HttpClient>,
    default_client: HttpClient,
    pub certs: Arc<CertsDirectory>,
    own_mirror: Option<SocketAddr>,
}

impl Registries {
    /// Of a configuration without [`OriginConfig::faults`].
    pub fn new(config: &OriginConfig, proxies: &Arc<Proxies>) -> Result<Self, ConfigError> {
        let trust = Trust::system();
        let (default_client, with_own_ca) =
            trust.clients(&config.registries, |tls| http_client(tls, &config.timeouts, proxies))?;
        let configured =
            config.registries.iter().map(|entry| (entry.host.to_ascii_lowercase(), entry.clone())).collect();
        let (timeouts, proxies, default) = (config.timeouts.clone(), proxies.clone(), default_client.clone());
        let clients = Clients { system: trust, timeouts, proxies, default };
        let certs = Arc::new(CertsDirectory::open(config.certs_directory.clone(), clients));
        Ok(Self { configured, with_own_ca, default_client, certs, own_mirror: config.own_mirror })
    }

    /// For a host as URLs name it, with what the configuration says of its certificate.
    pub fn client(&self, host: &str) -> HttpClient {
        self.with_own_ca.get(&host.to_ascii_lowercase()).unwrap_or(&self.default_client).clone()
    }

    /// The endpoints to ask, in this order: the mirrors, then the registry itself.
    ///
    /// containerd's `distribution.source` labels name a registry without its port. Such a name means the configured
    /// registries that it is the host of, if there are any.
    pub fn endpoints(&self, registry: &str) -> Result<Vec<Endpoint>, OriginError> {
        let (name, certs) = (canonical(registry), self.certs.now());
        let mut names = self.known_as(&name, &certs);
        if names.is_empty() || names.contains(name.as_str()) {
            names = BTreeSet::from([name.as_str()]);
        }
        let all = names.into_iter().flat_map(|name| self.with_mirrors(name, &certs));
        all.collect::<Option<_>>().ok_or_else(|| OriginError::Name(clip(registry)))
    }

    /// The same registry at [`USUAL_PORT`], for a name whose port containerd may have left out. What is read is checked
    /// by digest wherever it comes from, and credentials are those of that very host and port.
    pub fn elsewhere(&self, registry: &str) -> Option<Endpoint> {
        let name = canonical(registry);
        let is_configured = !self.known_as(&name, &self.certs.now()).is_empty();
        if is_configured || parse_host(&name)?.port().is_some() || name == HUB {
            return None;
        }
        self.endpoint(&format!("{name}:{USUAL_PORT}"), None)
    }

    /// The registries with settings that have this name, as it is or followed by a port.
    fn known_as<'a>(&'a self, name: &str, certs: &'a Listing) -> BTreeSet<&'a str> {
        let prefix = format!("{name}:");
        let known = self.configured.keys().chain(certs.hosts.keys()).map(String::as_str);
        known.filter(|host| *host == name || host.starts_with(&prefix)).collect()
    }

    fn with_mirrors(&self, name: &str, certs: &Listing) -> Vec<Option<Endpoint>> {
        if let (Some(listed), false) = (certs.of(name), self.configured.contains_key(name)) {
            let others = listed.iter().filter(|listed| !self.is_own(listed));
            let mut others: Vec<_> = others.map(|listed| self.listed(name, listed)).collect();
            // Named twice, as in containerd's example for the hub: the host's settings are those of the server, which has none.
            if listed.last().is_some_and(|server| server.host.is_bare())
                && let [.., Some(host), Some(server)] = &others[..]
                && (&server.base, &server.prefix) == (&host.base, &host.prefix)
            {
                others.pop();
            }
            // The registry's own entry may be missing, because its authority's file cannot be read now.
            return if others.is_empty() { vec![self.endpoint(name, None)] } else { others };
        }
        let mirrors = self.configured.get(name).map(|entry| entry.mirrors.as_slice()).unwrap_or_default();
        let mirrors =
            mirrors.iter().map(move |mirror| self.endpoint(&mirror.to_ascii_lowercase(), Some(name)));
        mirrors.chain([self.endpoint(name, None)]).collect()
    }

    /// True when a host of certs.d is this process: containerd is to ask it, and it the next one.
    fn is_own(&self, listed: &Listed) -> bool {
        listed.host.url.as_ref().zip(self.own_mirror).is_some_and(|(url, own)| leads_to(url, own))
    }

    /// A host of certs.d, for a registry.
    fn listed(&self, name: &str, listed: &Listed) -> Option<Endpoint> {
        let (host, own) = (&listed.host, self.endpoint(name, None)?);
        let (client, without_identity) = (listed.client.clone(), listed.without_identity.clone());
        let (prefix, headers, lacks) = (host.prefix(), host.headers.clone(), host.lacks.clone());
        let ca_file = host.ca.first().cloned();
        let own = Endpoint { client, ca_file, prefix, headers, lacks, without_identity, ..own };
        let Some(url) = &host.url else { return Some(own) };
        let mut base = url.clone();
        if name == HUB && base.host_str() == Some(HUB) {
            // So containerd's own example has it (docs/hosts.md). No registry listens there.
            base.set_host(Some(HUB_ENDPOINT)).ok()?;
        }
        base.set_path("/");
        base.set_query(None);
        let (name, mirror_of) = match base.origin() == own.base.origin() {
            true => (own.name.clone(), None),
            false => (host_and_port(&base), Some(name.to_owned())),
        };
        Some(Endpoint { name, base, mirror_of, ..own })
    }

    fn endpoint(&self, name: &str, mirror_of: Option<&str>) -> Option<Endpoint> {
        let address = if name == HUB { HUB_ENDPOINT } else { name };
        let (mut base, entry) = (parse_host(address)?, self.configured.get(name));
        if entry.and_then(|entry| entry.scheme).unwrap_or_else(|| default_scheme(&base)) == Scheme::Http {
            base = Url::parse(&format!("http://{address}/")).ok()?;
        }
        Some(Endpoint {
            name: name.to_owned(),
            base,
            mirror_of: mirror_of.map(str::to_owned),
            client: self.client(name),
            ca_file: entry.and_then(|entry| entry.ca_file.clone()),
            prefix: "/v2".to_owned(),
            headers: HeaderMap::new(),
            lacks: Vec::new(),
            without_identity: None,
            delegate: None,
            returns_redirects: false,
        })
    }
}

/// Refuses what would leave `/v2/<repository>/` (distribution specification, "Pulling manifests").
pub(crate) fn check_repository(repository: &str) -> Result<(), OriginError> {
    let safe = |part: &str| {
        part.starts_with(|c: char| c.is_ascii_lowercase() || c.is_ascii_digit())
            && part.chars().all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || "._-".contains(c))
    };
    if repository.len() <= MAX_REPOSITORY_BYTES && repository.split('/').all(safe) {
        Ok(())
    } else {
        Err(OriginError::Name(clip(repository)))
    }
}

/// Hosts that are none, two entries for one, and certificate files that cannot be used.
pub(crate) fn registry_faults(registries: &[RegistryConfig]) -> Vec<ConfigFault> {
    let mut faults = Vec::new();
    let mut seen = BTreeSet::new();
    for registry in registries {
        let hosts = std::iter::once(&registry.host).chain(&registry.mirrors);
        faults.extend(
            hosts.filter(|host| parse_host(host).is_none()).map(|host| ConfigFault::Host(host.clone())),
        );
        if !seen.insert(registry.host.to_ascii_lowercase()) {
            faults.push(ConfigFault::Duplicate(registry.host.clone()));
        }
        if let Some(path) = &registry.ca_file
            && let Err(source) = Trust::nobody().with_ca_file(path)
        {
            faults.push(ConfigFault::CaFile { host: registry.host.clone(), source });
        }
    }
    faults
}

/// As configurations have it. containerd's `distribution.source` labels name an IPv6 address without its brackets.
fn canonical(registry: &str) -> String {
    let name = registry.to_ascii_lowercase();
    if name.parse::<Ipv6Addr>().is_ok() { format!("[{name}]") } else { name }
}

/// The host of a registry as its URLs have it.
pub(crate) fn host_in_urls(registry: &str) -> String {
    Some(canonical(registry)).filter(|name| name != HUB).unwrap_or_else(|| HUB_ENDPOINT.into())
}

/// True for a name by which a registry can be asked: `host` or `host:port`.
pub fn is_registry(name: &str) -> bool {
    parse_host(&canonical(name)).is_some()
}

/// `host` or `host:port`, and nothing that a URL parser would take for something else.
pub(crate) fn parse_host(text: &str) -> Option<Url> {
    let safe = |c: char| c.is_ascii_alphanumeric() || "-._:[]".contains(c);
    if text.is_empty() || text.len() > MAX_HOST_BYTES || !text.chars().all(safe) {
        return None;
    }
    let url = Url::parse(&format!("https://{text}/")).ok()?;
    (url.path() == "/" && url.username().is_empty() && url.password().is_none()).then_some(url)
}

/// As docker and containerd do: a registry on this machine is a plain one.
fn default_scheme(base: &Url) -> Scheme {
    let loopback = match base.host() {
        Some(Host::Domain(name)) => name == "localhost",
        Some(Host::Ipv4(address)) => address.is_loopback(),
        Some(Host::Ipv6(address)) => address.is_loopback(),
        None => false,
    };
    if loopback { Scheme::Http } else { Scheme::Https }
}

fn clip(text: &str) -> String {
    text.chars().take(128).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn where_a_registry_is_asked() {
        let configured = |host: &str, scheme, mirrors: &[&str]| RegistryConfig {
            scheme,
            mirrors: mirrors.iter().map(|&mirror| mirror.to_owned()).collect(),
            ..RegistryConfig::new(host)
        };
        let config = OriginConfig {
            registries: vec![
                configured("plain.example:5000", Some(Scheme::Http), &[]),
                configured("docker.io", None, &["mirror.example", "plain.example:5000"]),
                configured("127.0.0.1:5443", Some(Scheme::Https), &[]),
                configured("[2001:db8::5]:5443", None, &[]),
            ],
            ..OriginConfig::default()
        };
        let registries = Registries::new(&config, &Arc::default()).unwrap();
        let cases: &[(&str, Option<&[&str]>)] = &[
            ("registry.example", Some(&["https://registry.example/"])),
            ("Registry.Example:444", Some(&["https://registry.example:444/"])),
            ("plain.example:5000", Some(&["http://plain.example:5000/"])),
            ("plain.example", Some(&["http://plain.example:5000/"])),
            ("localhost:5000", Some(&["http://localhost:5000/"])),
            ("127.0.0.9", Some(&["http://127.0.0.9/"])),
            ("[::1]:5000", Some(&["http://[::1]:5000/"])),
            ("::1", Some(&["http://[::1]/"])),
            ("2001:DB8::1", Some(&["https://[2001:db8::1]/"])),
            ("2001:db8::5", Some(&["https://[2001:db8::5]:5443/"])),
            ("127.0.0.1:5443", Some(&["https://127.0.0.1:5443/"])),
            (
                "docker.io",
                Some(&[
                    "https://mirror.example/",
                    "http://plain.example:5000/",
                    "https://registry-1.docker.io/",
                ]),
            ),
            ("", None),
            ("user@host", None),
            ("host/path", None),
            ("host:port", None),
            ("host:99999", None),
            ("ho st", None),
            ("host?x", None),
            ("hóst", None),
        ];
        for (name, expected) in cases {
            let endpoints = registries.endpoints(name).ok();
            let urls = endpoints.map(|all| all.iter().map(|one| one.base.to_string()).collect::<Vec<_>>());
            assert_eq!(
                urls,
                expected.map(|urls| urls.iter().map(|url| url.to_string()).collect()),
                "{name:?}"
            );
        }
    }

    #[test]
    fn several_directories_and_the_example_that_containerd_gives() {
        let (first, second) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let write = |directory: &tempfile::TempDir, registry: &str, text: &str| {
            let directory = directory.path().join(registry);
            std::fs::create_dir_all(&directory).unwrap();
            std::fs::write(directory.join("hosts.toml"), text).unwrap();
        };
        let asked = |registry: &str| {
            let certs_directory = std::env::join_paths([first.path(), second.path()]).unwrap().into();
            let config = OriginConfig { certs_directory, ..OriginConfig::default() };
            let registries = Registries::new(&config, &Arc::default()).unwrap();
            let all = registries.endpoints(registry).unwrap();
            all.into_iter().map(|one| (one.base.to_string(), one.mirror_of)).collect::<Vec<_>>()
        };
        let example = "server = \"https://docker.io\"\n[host.\"https://registry-1.docker.io\"]\n";
        write(&first, "docker.io", example);
        assert_eq!(asked("docker.io"), [("https://registry-1.docker.io/".to_owned(), None)]);
        write(&first, "a.example", "server = \"https://one.example\"\n");
        write(&second, "a.example", "server = \"https://two.example\"\n");
        write(&second, "b.example", "server = \"https://two.example\"\n");
        assert_eq!(
            [&asked("a.example")[0].0, &asked("b.example")[0].0],
            ["https://one.example/", "https://two.example/"]
        );
        write(&first, "_default", "server = \"https://all.example\"\n");
        assert_eq!(asked("b.example")[0].0, "https://all.example/", "containerd looks no further");
    }

    #[test]
    fn the_port_that_a_name_may_have_lost() {
        let config = OriginConfig {
            registries: vec![RegistryConfig::new("known.example:444"), RegistryConfig::new("plain.example")],
            ..OriginConfig::default()
        };
        let registries = Registries::new(&config, &Arc::default()).unwrap();
        for (name, expected) in [
            ("registry.example", Some("https://registry.example:5000/")),
            ("localhost", Some("http://localhost:5000/")),
            ("[::1]", Some("http://[::1]:5000/")),
            ("::1", Some("http://[::1]:5000/")),
            ("localhost:5001", None),
            ("known.example", None),
            ("plain.example", None),
            ("docker.io", None),
            ("user@host", None),
        ] {
            let url = registries.elsewhere(name).map(|endpoint| endpoint.base.to_string());
            assert_eq!(url.as_deref(), expected, "{name}");
        }
    }

    #[test]
    fn repositories() {
        for good in ["a", "library/python", "a/b/c-d__e.f", "0/1"] {
            assert!(check_repository(good).is_ok(), "{good:?}");
        }
        let long = "a".repeat(256);
        for bad in ["", "/", "a//b", "../x", "a/..", "a/./b", "A", "a b", "a?b", "a%2fb", "a/", "é", &long] {
            assert!(check_repository(bad).is_err(), "{bad:?}");
        }
    }
}
