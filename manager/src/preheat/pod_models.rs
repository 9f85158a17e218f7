//! The public Hugging Face models in the volumes of a waiting pod. The manager lists them without any login.

use std::sync::Arc;
use std::time::Duration;

use d7y_origin::{Hub, Origin, RepositoryName};
use d7y_types::{Content, Sha256Digest, volume};
use globset::{Glob, GlobSet};
use serde_json::Value;

/// Other pods wait meanwhile.
const LISTING_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Debug)]
pub(super) struct PodModel {
    pub source: String,
    pub endpoint: String,
    include: String,
    exclude: String,
}

/// The attributes of each model volume of a pod.
pub(super) fn volumes(pod: &Value) -> impl Iterator<Item = &Value> {
    let volumes = pod["spec"]["volumes"].as_array().into_iter().flatten().map(|it| &it["csi"]);
    volumes.filter(|csi| csi["driver"] == volume::DRIVER).map(|csi| &csi["volumeAttributes"])
}

impl PodModel {
    /// `None` for another kind of source.
    pub fn of(attributes: &Value, default_endpoint: &str) -> Option<Self> {
        let text = |name: &str| attributes[name].as_str().unwrap_or_default().trim().to_owned();
        let [source, endpoint, include, exclude] = ["source", "endpoint", "include", "exclude"].map(text);
        let endpoint = if endpoint.is_empty() { default_endpoint.to_owned() } else { endpoint };
        source.starts_with("hf://").then_some(Self { source, endpoint, include, exclude })
    }

    /// The name of the job's files, and the files under the names that the pod's node will use. `None` unless they are public.
    pub async fn files(&self, origin: &Origin) -> Option<(String, Vec<Content>)> {
        let name = RepositoryName::parse(self.source.strip_prefix("hf://")?, "main")?;
        let hub = Hub::new(&self.endpoint, Arc::new(origin.guarded_forwarder().ok()?)).ok()?;
        let snapshot =
            tokio::time::timeout(LISTING_TIMEOUT, hub.public_snapshot(&name)).await.ok()?.ok()??;
        let (include, exclude, directory) = (globs(&self.include)?, globs(&self.exclude)?, name.directory());
        let is_chosen = |path: &str| {
            let has =
                |globs: &GlobSet| std::path::Path::new(path).ancestors().any(|path| globs.is_match(path));
            (include.is_empty() || has(&include)) && !has(&exclude)
        };
        let chosen = snapshot.files().filter(|file| {
            file.bytes > 0
                && (file.path == name.path || file.path.strip_prefix(&directory).is_some_and(is_chosen))
        });
        let files: Vec<Content> =
            chosen.filter_map(|file| Some(snapshot.locate(&file, None)?.file.into())).collect();
        let all = Sha256Digest::of_fields(files.iter().map(|file| file.task().to_hex()));
        (!files.is_empty()).then(|| (all.to_string(), files))
    }
}

fn globs(attribute: &str) -> Option<GlobSet> {
    let glob = |pattern: &str| Glob::new(pattern.trim_start_matches("./").trim_end_matches('/')).ok();
    GlobSet::new(volume::patterns(attribute).into_iter().map(glob).collect::<Option<Vec<_>>>()?).ok()
}
