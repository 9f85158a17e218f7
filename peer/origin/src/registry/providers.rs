//! Runs the kubelet's image credential providers (`credentialprovider.kubelet.k8s.io/v1`), which have the logins of a cloud's registry.

use std::collections::BTreeMap;
use std::error::Error;
use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::time::Duration;

use lru::LruCache;
use parking_lot::Mutex;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::process::Command;
use tokio::time::{Instant, timeout};

use crate::error::safe_to_print;
use crate::registry::credentials::{Environment, Login};
use crate::registry::helper::converse;

/// The kubelet's flags for the providers, each with the environment variable that gives its value to the peer.
pub const PROVIDER_FLAGS: [(&str, &str); 2] = [
    ("--image-credential-provider-config", "KUBELET_CREDENTIAL_PROVIDER_CONFIG"),
    ("--image-credential-provider-bin-dir", "KUBELET_CREDENTIAL_PROVIDER_BIN_DIR"),
];
const MAX_REPOSITORIES: NonZeroUsize = NonZeroUsize::new(1024).expect("not zero");
/// A login is cached for the time that its provider states, and at most this long.
const MAX_CACHED: Duration = Duration::from_secs(12 * 3600);
/// The time for which a failure, or the lack of a provider, is cached.
const RETRY_AFTER: Duration = Duration::from_secs(10);

#[derive(Debug)]
pub(crate) struct KubeletProviders {
    config: PathBuf,
    programs: PathBuf,
    limit: Duration,
    /// By `registry/repository`, each with its end.
    cache: Mutex<LruCache<String, (Option<Login>, Instant)>>,
}

#[derive(Deserialize)]
struct ProvidersFile {
    providers: Vec<ProviderEntry>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct ProviderEntry {
    name: String,
    api_version: String,
    match_images: Vec<String>,
    default_cache_duration: String,
    args: Option<Vec<String>>,
    env: Option<Vec<BTreeMap<String, String>>>,
}

impl KubeletProviders {
    /// `None` unless both variables of [`PROVIDER_FLAGS`] are set. A provider may run for `limit`.
    pub fn from_env(variable: Environment<'_>, limit: Duration) -> Option<Self> {
        let [config, programs] = PROVIDER_FLAGS.map(|(_, name)| variable(name).map(PathBuf::from));
        Some(Self {
            config: config?,
            programs: programs?,
            limit,
            cache: Mutex::new(LruCache::new(MAX_REPOSITORIES)),
        })
    }

    /// A provider that fails gives no login, because the image may be public.
    pub async fn find(&self, registry: &str, repository: &str) -> Option<Login> {
        let image = format!("{registry}/{repository}");
        let cached = self.cache.lock().get(&image).cloned();
        if let Some((login, _)) = cached.filter(|(_, ends)| Instant::now() < *ends) {
            return login;
        }
        let (login, life) = self.ask(&image).await.unwrap_or_else(|error| {
            tracing::warn!(image, config = %self.config.display(), "failed to get a login from the kubelet's credential provider: {error}");
            (None, RETRY_AFTER)
        });
        self.cache.lock().put(image, (login.clone(), Instant::now() + life.min(MAX_CACHED)));
        login
    }

    /// Runs the first provider that matches the image.
    async fn ask(&self, image: &str) -> Result<(Option<Login>, Duration), Box<dyn Error + Send + Sync>> {
        let text = tokio::fs::read_to_string(&self.config).await?;
        // The parser's message would quote the file, whose variables may be secrets.
        let file: Option<ProvidersFile> =
            serde_json::from_str(&text).ok().or_else(|| serde_saphyr::from_str(&text).ok());
        let providers = file.ok_or("its configuration is malformed")?.providers;
        let found =
            providers.into_iter().find(|it| it.match_images.iter().any(|pattern| covers(pattern, image)));
        let Some(provider) = found else { return Ok((None, RETRY_AFTER)) };
        let mut command = Command::new(self.programs.join(&provider.name));
        // The peer's own variables may be its secrets.
        command
            .env_clear()
            .envs(std::env::vars_os().filter(|(name, _)| !name.as_encoded_bytes().starts_with(b"D7Y_")));
        command.args(provider.args.unwrap_or_default());
        command.envs(provider.env.iter().flatten().filter_map(|it| it.get("name").zip(it.get("value"))));
        let request = json!({ "apiVersion": provider.api_version, "kind": "CredentialProviderRequest", "image": image }).to_string();
        let mut errors = Vec::new();
        let (status, output) = timeout(self.limit, converse(command, &request, &mut errors)).await??;
        let reply = serde_json::from_slice::<Value>(&output).ok().filter(|_| status.success());
        let Some(reply) = reply else {
            let stderr = safe_to_print(&String::from_utf8_lossy(&errors));
            return Err(format!("{} gave no response ({status}){stderr}", provider.name).into());
        };
        // As in the kubelet, the last pattern in alphabetical order counts as the most specific.
        let entry = reply["auth"]
            .as_object()
            .and_then(|all| all.iter().filter(|it| covers(it.0, image)).max_by_key(|it| it.0));
        let pair = entry.and_then(|(_, entry)| entry["username"].as_str().zip(entry["password"].as_str()));
        let login =
            pair.map(|(user, password)| Login::Password { user: user.into(), password: password.into() });
        let life = reply["cacheDuration"].as_str().unwrap_or(&provider.default_cache_duration);
        Ok((login, humantime::parse_duration(life).unwrap_or(RETRY_AFTER)))
    }
}

/// The kubelet's rule: a glob stands for one label of the host, the ports are equal, and the pattern's path begins the image's.
pub(crate) fn covers(pattern: &str, image: &str) -> bool {
    fn parts(name: &str) -> (Vec<&str>, &str, &str) {
        let name = name.trim_start_matches("https://");
        let (host, path) = name.split_once('/').unwrap_or((name, ""));
        let (host, port) = host.split_once(':').unwrap_or((host, ""));
        (host.split('.').collect(), port, path)
    }
    let ((globs, wanted_port, prefix), (labels, port, path)) = (parts(pattern), parts(image));
    let fits =
        globs.iter().zip(&labels).all(|(it, label)| glob::Pattern::new(it).is_ok_and(|it| it.matches(label)));
    fits && globs.len() == labels.len() && wanted_port == port && path.starts_with(prefix)
}

#[cfg(test)]
mod tests {
    #[test]
    fn patterns_match_as_in_the_kubelet() {
        for (pattern, image, expected) in [
            ("*.dkr.ecr.*.amazonaws.com", "1.dkr.ecr.eu-west-1.amazonaws.com/app", true),
            ("*.example", "a.b.example/app", false),
            ("*.example", "a.example.evil/app", false),
            ("*.example", "a.example:5000/app", false),
            ("app*.example:5000", "apps.example:5000/app", true),
            ("https://r.example/team", "r.example/team/app", true),
            ("r.example/team", "r.example/other", false),
        ] {
            assert_eq!(super::covers(pattern, image), expected, "{pattern} {image}");
        }
    }
}
