//! The public Hugging Face models in the volumes of a waiting pod. The manager lists them without any login.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use d7y_origin::{Hub, Origin, RepositoryName, Snapshot, SnapshotFile};
use d7y_types::{Content, Sha256Digest, volume};
use globset::{Glob, GlobSet};
use serde_json::Value;

/// Other pods wait meanwhile.
const LISTING_TIMEOUT: Duration = Duration::from_secs(10);
/// For matching the globs, which usually takes a millisecond.
const MATCHING_TIMEOUT: Duration = Duration::from_secs(5);
/// Each attribute and each path. The time for one match grows with the lengths of the glob and the path.
const MAX_TEXT_BYTES: usize = 1024;
/// The URLs and names of a job's files. A job from the API has the same limit.
const MAX_JOB_BYTES: usize = 1 << 20;

#[derive(Debug, Clone)]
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
    /// `None` for another kind of source, and if an attribute is too long.
    pub fn of(attributes: &Value, default_endpoint: &str) -> Option<Self> {
        let text = |name: &str| attributes[name].as_str().unwrap_or_default().trim().to_owned();
        let [source, endpoint, include, exclude] = ["source", "endpoint", "include", "exclude"].map(text);
        let endpoint = if endpoint.is_empty() { default_endpoint.to_owned() } else { endpoint };
        let is_short = [&source, &endpoint, &include, &exclude].iter().all(|it| it.len() <= MAX_TEXT_BYTES);
        (is_short && source.starts_with("hf://")).then_some(Self { source, endpoint, include, exclude })
    }

    /// The name of the job's files, and the files under the names that the pod's node will use. `None` unless they are public
    /// and within the limits.
    pub async fn files(&self, origin: &Origin, default_endpoint: &str) -> Option<(String, Vec<Content>)> {
        // Another hub could redirect the seed into a network that is closed to the pod.
        (self.endpoint == default_endpoint || origin.lists_host_of(&self.endpoint)).then_some(())?;
        let name = RepositoryName::parse(self.source.strip_prefix("hf://")?, "main")?;
        let hub = Hub::new(&self.endpoint, Arc::new(origin.guarded_forwarder().ok()?)).ok()?;
        let snapshot =
            tokio::time::timeout(LISTING_TIMEOUT, hub.public_snapshot(&name)).await.ok()?.ok()??;
        let model = self.clone();
        let files = tokio::task::spawn_blocking(move || model.choose(&snapshot, &name)).await.ok()??;
        let all = Sha256Digest::of_fields(files.iter().map(|file| file.task().to_hex()));
        (!files.is_empty()).then(|| (all.to_string(), files))
    }

    /// Blocks.
    fn choose(&self, snapshot: &Snapshot, name: &RepositoryName) -> Option<Vec<Content>> {
        let (directory, deadline) = (name.directory(), Instant::now() + MATCHING_TIMEOUT);
        let is_meant = |file: &SnapshotFile<'_>| file.path == name.path || file.path.starts_with(&directory);
        let listed: Vec<_> = snapshot.files().filter(|file| file.bytes > 0 && is_meant(file)).collect();
        if listed.iter().any(|file| file.path.len() > MAX_TEXT_BYTES) {
            return None;
        }
        let paths: Vec<_> =
            listed.iter().map(|file| file.path.strip_prefix(&directory).unwrap_or_default()).collect();
        let [include, exclude] = [&self.include, &self.exclude].map(|it| volume::patterns(it));
        let (included, excluded) =
            (matched(&paths, &include, deadline)?, matched(&paths, &exclude, deadline)?);
        let is_chosen = |at: &usize| {
            listed[*at].path == name.path || ((include.is_empty() || included[*at]) && !excluded[*at])
        };
        let chosen = (0..listed.len()).filter(is_chosen);
        let files: Vec<_> = chosen.filter_map(|at| Some(snapshot.locate(&listed[at], None)?.file)).collect();
        let bytes: usize = files.iter().map(|file| file.url.len() + file.tag.len() + file.title.len()).sum();
        (bytes <= MAX_JOB_BYTES).then(|| files.into_iter().map(Content::from).collect())
    }
}

/// Says for each path whether a pattern matches it. The patterns take turns, because each can fill a cache of 10 MiB.
fn matched(paths: &[&str], patterns: &[&str], deadline: Instant) -> Option<Vec<bool>> {
    let mut matched = vec![false; paths.len()];
    for pattern in patterns {
        let glob = Glob::new(pattern.trim_start_matches("./").trim_end_matches('/')).ok()?;
        let glob = GlobSet::new([glob]).ok()?;
        for (path, is_matched) in paths.iter().zip(&mut matched) {
            for path in Path::new(path).ancestors() {
                if Instant::now() > deadline {
                    return None;
                }
                *is_matched = *is_matched || glob.is_match(path);
            }
        }
    }
    Some(matched)
}
