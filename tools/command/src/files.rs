//! The flags with which `d7y get`, `d7y mount` and `d7y preheat` select files.
//!
//! [`Choice::resolve`] combines them with the environment and the peer's configuration.

use std::net::SocketAddr;
use std::path::PathBuf;

use d7y_peer_config::Config;
use d7y_sources::args::{self, Hdfs, HubAccess, Purpose, Storage, digest, glob};
use d7y_types::Sha256Digest;
use globset::Glob;

use crate::hf_login::{self, Login, is_on, variable};
use crate::node_peer::NodePeer;

#[derive(clap::Args, Debug, Clone)]
pub struct Choice {
    /// Expected digest of the file: sha256:<64 hex digits>. Downloads with the same digest share one copy, even from different URLs
    #[arg(long, value_name = "DIGEST", value_parser = digest)]
    pub digest: Option<Sha256Digest>,
    /// File with the expected digest of each file, in sha256sum's format. A file that is not listed there is refused
    #[arg(long, value_name = "FILE", conflicts_with = "digest")]
    pub checksums: Option<PathBuf>,
    /// Header to send to the file's own host, such as 'Accept: text/plain'. Other users can see it in the process list, so put
    /// secret headers in a file, one per line, and pass @FILE, or @- for standard input
    #[arg(short = 'H', long, value_name = "NAME: VALUE")]
    pub header: Vec<String>,
    /// Query parameters that do not affect the content, such as signatures. URLs that differ only in them share one copy
    #[arg(long, visible_alias = "filtered-query-param", value_name = "NAME", value_delimiter = ',')]
    pub filter_query: Vec<String>,
    /// Cache tag. Downloads with different tags do not share a copy
    #[arg(long, default_value = "", hide_default_value = true)]
    pub tag: String,
    /// Application name, for priorities, quotas and rate limits. Like --tag, it keeps copies separate
    #[arg(long, default_value = "", hide_default_value = true)]
    pub application: String,
    /// Treat the URL as a directory, and use all files in its nginx or Apache listing. A repository does not need this, nor does a URL that ends with /, except an http(s) URL in `d7y get`
    #[arg(short, long, conflicts_with = "digest")]
    pub recursive: bool,
    /// Use only files that match these patterns, such as '*.safetensors,*.json' or a directory; * also matches slashes
    #[arg(short = 'I', long, visible_alias = "include-files", value_name = "GLOB", value_parser = glob)]
    pub include: Vec<Glob>,
    /// Skip files that match these patterns
    #[arg(long, value_name = "GLOB", value_parser = glob)]
    pub exclude: Vec<Glob>,
    #[command(flatten)]
    pub peer: NodePeer,
    #[command(flatten)]
    pub hubs: HubFlags,
    /// Token for hf://. Default: the one that `hf auth login` saved, except for a hub that only --hf-base-url names
    #[arg(long, env = "HF_TOKEN", hide_env_values = true, value_name = "TOKEN")]
    pub hf_token: Option<String>,
    /// Branch, tag or commit for an hf:// URL without @REVISION
    #[arg(long, default_value = "main", value_name = "REVISION")]
    pub hf_revision: String,
    #[command(flatten)]
    pub hdfs: Hdfs,
    #[command(flatten)]
    pub storage: Storage,
    #[arg(skip)]
    pub purpose: Purpose,
    /// The commit or digest that takes the place of the URL's revision or tag.
    #[arg(skip)]
    pub pinned: Option<String>,
}

// These flags override the peer's configuration and the environment.
#[derive(clap::Args, Debug, Clone)]
pub struct HubFlags {
    /// Hub URL for hf://. Default: HF_ENDPOINT except in a preheat, or else the peer's hub.endpoint
    #[arg(long, value_name = "URL")]
    pub hf_base_url: Option<String>,
    /// Hub URL for ms://. Default: the peer's hub.modelscopeEndpoint
    #[arg(long, value_name = "URL")]
    pub ms_base_url: Option<String>,
    /// Token for ms://. Default: MODELSCOPE_API_TOKEN
    #[arg(long, value_name = "TOKEN")]
    pub ms_token: Option<String>,
    /// Revision for an ms:// URL without @REVISION
    #[arg(long, default_value = "master", value_name = "REVISION")]
    pub ms_revision: String,
    /// URL of the Hugging Face-compatible API for opencsg://
    #[arg(long, default_value = "https://hub.opencsg.com/csg/", value_name = "URL")]
    pub csg_base_url: String,
    /// Token for opencsg://
    #[arg(long, value_name = "TOKEN")]
    pub csg_token: Option<String>,
    /// Revision for an opencsg:// URL without @REVISION
    #[arg(long, default_value = "main", value_name = "REVISION")]
    pub csg_revision: String,
    /// The hub is not the user's choice, and gets none of the user's tokens.
    #[arg(skip)]
    pub is_anonymous: bool,
}

impl Choice {
    pub fn resolve(&self, config: &Config) -> args::Choice {
        let Self { hubs, hdfs, storage, .. } = self.clone();
        let access = |endpoint, login: Login, revision| {
            let (token, token_advice) = match login {
                _ if hubs.is_anonymous => (None, "none was given, because a manifest names this hub".into()),
                Ok((token, source)) => (Some(token), format!("the token came from {source}")),
                Err(why) => (None, format!("none was given: {why}")),
            };
            HubAccess { endpoint, token, token_advice, revision }
        };
        // The token belongs to the hub in this variable, unless that is a peer's endpoint.
        let modelscope = variable("MODELSCOPE_ENDPOINT").filter(|named| !named.contains("/-/modelscope"));
        // A preheat must name the files as the nodes will, and they do not have this environment.
        let of_environment = variable("HF_ENDPOINT").filter(|_| self.purpose == Purpose::Download);
        let hub = hub_behind(hubs.hf_base_url.or(of_environment), config);
        let mut hf_warnings = hf_login::ignored_variables();
        let login = token(self.hf_token.as_deref(), hub.trim_end_matches('/'), config, &mut hf_warnings);
        args::Choice {
            digest: self.digest,
            checksums: self.checksums.clone(),
            filter_query: self.filter_query.clone(),
            tag: self.tag.clone(),
            application: self.application.clone(),
            recursive: self.recursive,
            include: split(&self.include),
            exclude: split(&self.exclude),
            purpose: self.purpose,
            pinned: self.pinned.clone(),
            hugging_face: access(hub, login, self.hf_revision.clone()),
            hf_warnings,
            modelscope: access(
                hubs.ms_base_url.or(modelscope).unwrap_or_else(|| config.hub.modelscope_endpoint.clone()),
                named(hubs.ms_token.or_else(|| variable("MODELSCOPE_API_TOKEN")), "--ms-token"),
                hubs.ms_revision,
            ),
            opencsg: access(hubs.csg_base_url, named(hubs.csg_token, "--csg-token"), hubs.csg_revision),
            hdfs,
            storage,
            origin: config.origins(),
            peer_socket: config.local.socket.clone(),
            proof_lifetime: config.access.proof_lifetime.get(),
        }
    }
}

/// Separates patterns at commas, as the attributes of a volume do. The whole pattern still matches a name that has a comma.
fn split(given: &[Glob]) -> Vec<Glob> {
    let split = |whole: &Glob| {
        let parts: Result<Vec<_>, _> =
            d7y_types::volume::patterns(whole.glob()).into_iter().map(glob).collect();
        let parts = parts.unwrap_or_default().into_iter().filter(|part| part != whole);
        parts.chain([whole.clone()]).collect::<Vec<_>>()
    };
    given.iter().flat_map(split).collect()
}

/// The hub that a URL stands for. This node's hub endpoint stands for the hub behind it, which the peer then reads without a detour.
fn hub_behind(named: Option<String>, config: &Config) -> String {
    let is_own = |url: &str| {
        let address =
            url.strip_prefix("http://")?.replace("localhost", "127.0.0.1").parse::<SocketAddr>().ok()?;
        let own = config.hub.listen?;
        Some(
            address == own
                || (own.ip().is_unspecified() && address.ip().is_loopback() && address.port() == own.port()),
        )
    };
    let named = named.map(|url| url.trim().trim_end_matches('/').to_owned());
    named.filter(|url| is_own(url) != Some(true)).unwrap_or_else(|| config.hub.endpoint.clone())
}

/// The token that `hf download` would send, if it is for `hub`. `given` is the value of `--hf-token`, or else of `HF_TOKEN`.
fn token(given: Option<&str>, hub: &str, config: &Config, warnings: &mut Vec<String>) -> Login {
    let is_usual_hub = hub_behind(variable("HF_ENDPOINT"), config).trim_end_matches('/') == hub;
    let given = given.filter(|token| !token.trim().is_empty()).map(str::to_owned);
    let is_typed = std::env::args_os().any(|word| word.as_encoded_bytes().starts_with(b"--hf-token"));
    if given.is_some() && (is_typed || given != variable("HF_TOKEN")) {
        return named(given, "--hf-token");
    }
    let name = if given.is_some() { "HF_TOKEN" } else { "HUGGING_FACE_HUB_TOKEN" };
    let profile = variable("HF_PROFILE");
    if is_on("HF_HUB_DISABLE_IMPLICIT_TOKEN") {
        Err("HF_HUB_DISABLE_IMPLICIT_TOKEN is set; use --hf-token".into())
    } else if !is_usual_hub && variable("HF_ENDPOINT").is_some() {
        Err("the environment's token is only for HF_ENDPOINT; use --hf-token".into())
    } else if profile.is_none() && variable(name).is_some() {
        named(variable(name), name)
    } else if is_usual_hub || hub == Config::default().hub.endpoint {
        hf_login::saved(profile.as_deref(), warnings)
    } else {
        Err("a saved login does not go to a hub that only --hf-base-url names; use --hf-token".into())
    }
}

/// The token of the flag or variable `name`.
fn named(token: Option<String>, name: &str) -> Login {
    let source = format!("{name}; replace it if it has expired or lacks access");
    token.map(|token| (token, source)).ok_or_else(|| format!("use {name}"))
}
