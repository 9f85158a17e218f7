//! Has a seed fetch the images and public models of Kubernetes pods that wait for a node, so that this is done when the node arrives.
//!
//! The manager watches unscheduled pods and starts an ordinary preheat job for each image. The image is the cause of its job, so replicas
//! of a pod and of the manager share one. A pod that finds no place is tried again while the watch stays open.

use std::collections::VecDeque;
use std::num::NonZeroUsize;
use std::time::Duration;

use d7y_kubernetes::Client;
use d7y_manager_db::entity::job;
use d7y_manager_db::{DbError, JobState, Kind, Timestamp};
use d7y_types::{Content, Sha256Digest};
use lru::LruCache;
use serde_json::{Value, json};

use super::order::{Unwished, Wish};
use super::pod_models::{self, PodModel};
use super::request::{self, PreheatArgs};
use super::warm_up::NOBODY;
use crate::auth::reach::Reach;
use crate::manager::App;

/// The API server answers version 0 from its cache, and begins with the pods that exist.
const WATCH: &str =
    "/api/v1/pods?watch=true&resourceVersion=0&fieldSelector=spec.nodeName%3D,status.phase%3DPending";
/// The length of one watch. It also ends a connection that was lost silently.
const WATCH_FOR: Duration = Duration::from_secs(300);
/// The pause after a watch that has ended early, and before a skipped pod is tried again.
const RETRY_AFTER: Duration = Duration::from_secs(10);
/// The beginning of the causes of these jobs.
const CAUSE: &str = "pod ";
/// A seed that gets nowhere holds one of the [`MAX_PENDING`] places for this long.
const TIMEOUT: Duration = Duration::from_secs(1800);
/// A registry that cannot be reached holds it for this long.
const REGISTRY_TIMEOUT: Duration = Duration::from_secs(60);
const MAX_PENDING: usize = 16;
/// One tenant, or one registry that hangs, leaves places for the others. Each manager counts the jobs that it has started.
const MAX_PENDING_OF_A_NAMESPACE: usize = 4;
const MAX_PENDING_OF_A_REGISTRY: usize = 12;
/// The skipped pods that are tried again. Earlier ones come again with the next watch.
const SKIPPED_PODS: NonZeroUsize = NonZeroUsize::new(64).expect("not zero");
const MAX_IMAGES_OF_A_POD: usize = 16;
/// The period of the two limits below, and the least time between two jobs for one image, whose tag may have moved.
const PERIOD: Duration = Duration::from_secs(3600);
const MAX_JOBS: usize = 240;
/// One tenant leaves jobs for the others.
const MAX_JOBS_OF_A_NAMESPACE: usize = 60;
/// Other pods wait while a model is listed. No further listing begins after those of a namespace have taken this long in a period.
const MAX_LISTING_TIME_OF_A_NAMESPACE: Duration = Duration::from_secs(30);
const REMEMBERED: NonZeroUsize = NonZeroUsize::new(4096).expect("not zero");

pub(crate) struct PendingPods {
    app: App,
    /// The time of the last job, by cause. It saves a query for each replica of a pod.
    known: LruCache<String, Timestamp>,
    /// The jobs that this manager has started within [`PERIOD`].
    started: VecDeque<StartedJob>,
    /// By the pod's UID.
    skipped: LruCache<String, WaitingPod>,
}

/// The part of a pod that its jobs need. The whole of a parsed pod can take a hundred megabytes.
struct WaitingPod {
    uid: String,
    namespace: String,
    name: String,
    created: Timestamp,
    wanted: Vec<Wanted>,
}

#[derive(Clone)]
enum Wanted {
    Image(PreheatArgs),
    Model(PodModel),
}

struct StartedJob {
    /// On the steady clock.
    at: Timestamp,
    cause: String,
    namespace: String,
    registry: String,
    listing_time: Duration,
}

/// The reason why an image got no job for now.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Skipped {
    #[error("cannot watch pods: {0}")]
    Watch(#[from] d7y_kubernetes::Error),
    #[error("there is no cluster {0:?}; correct pendingPods.cluster")]
    NoCluster(String),
    #[error("no seed is connected")]
    NoSeed,
    #[error(
        "too many of their jobs are running: {MAX_PENDING} in all, {MAX_PENDING_OF_A_REGISTRY} of a registry or {MAX_PENDING_OF_A_NAMESPACE} of a namespace"
    )]
    Busy,
    #[error("they have had {MAX_JOBS} jobs within an hour, or {MAX_JOBS_OF_A_NAMESPACE} in one namespace")]
    Rate,
    #[error(
        "listing the models of one namespace has taken {MAX_LISTING_TIME_OF_A_NAMESPACE:?} within an hour"
    )]
    SlowListings,
    #[error(transparent)]
    Refused(#[from] Unwished),
    #[error(transparent)]
    Database(#[from] DbError),
}

impl PendingPods {
    pub fn new(app: App) -> Self {
        let (known, skipped) = (LruCache::new(REMEMBERED), LruCache::new(SKIPPED_PODS));
        Self { app, known, started: VecDeque::new(), skipped }
    }

    /// Runs for as long as the manager does.
    pub async fn run(mut self, client: Client) {
        let mut last = String::new();
        loop {
            let mut skipped = None;
            let watched = tokio::time::timeout(WATCH_FOR, self.watch(&client, &mut skipped)).await;
            let has_ended_early = watched.is_ok();
            let why = watched.ok().and_then(Result::err).or(skipped).map(|why| why.to_string());
            if let Some(why) = why.as_ref().filter(|why| **why != last) {
                tracing::warn!("the images of some pods that wait for a node are not preheated: {why}");
            }
            last = why.unwrap_or_default();
            if has_ended_early {
                tokio::time::sleep(RETRY_AFTER).await;
            }
        }
    }

    /// Only the API server ends a watch early. Each new one makes it copy and sort all pods of the cluster.
    async fn watch(&mut self, client: &Client, why: &mut Option<Skipped>) -> Result<(), Skipped> {
        let mut events = client.watch(WATCH).await?;
        let mut retries = tokio::time::interval(RETRY_AFTER);
        retries.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        self.skipped.clear();
        loop {
            // A cancelled call would lose its place in the response.
            let mut next = std::pin::pin!(events.next());
            let event = loop {
                tokio::select! {
                    event = &mut next => break event?,
                    _ = retries.tick() => self.retry_skipped().await,
                }
            };
            let Some(event) = event else { return Ok(()) };
            if let Err(skipped) = self.consider(&event).await {
                *why = Some(skipped);
            }
        }
    }

    /// Starts the jobs that one event of the watch calls for. A pod that is skipped is kept for [`Self::retry_skipped`].
    pub async fn consider(&mut self, event: &Value) -> Result<(), Skipped> {
        let pod = &event["object"];
        let [uid, namespace, name] =
            ["uid", "namespace", "name"].map(|key| text(&pod["metadata"][key]).to_owned());
        self.skipped.pop(&uid);
        // A pod that has got a node is reported as DELETED, in its last state without one.
        if event["type"] == "DELETED" || !is_waiting(pod) {
            return Ok(());
        }
        let created = chrono::DateTime::parse_from_rfc3339(text(&pod["metadata"]["creationTimestamp"]));
        let created = Timestamp(created.map_or(0, |at| at.timestamp_millis()));
        let hub = self.app.config.hub_endpoint();
        let models =
            pod_models::volumes(pod).filter_map(|volume| PodModel::of(volume, hub)).take(MAX_IMAGES_OF_A_POD);
        let wanted = images(pod).into_iter().map(Wanted::Image).chain(models.map(Wanted::Model)).collect();
        self.start_or_keep(WaitingPod { uid, namespace, name, created, wanted }).await
    }

    pub async fn retry_skipped(&mut self) {
        for (_, pod) in std::mem::replace(&mut self.skipped, LruCache::new(SKIPPED_PODS)) {
            // The first attempt has reported the reason.
            let _ = self.start_or_keep(pod).await;
        }
    }

    async fn start_or_keep(&mut self, pod: WaitingPod) -> Result<(), Skipped> {
        let started = self.start_jobs(&pod).await;
        if started.is_err() {
            self.skipped.put(pod.uid.clone(), pod);
        }
        started
    }

    async fn start_jobs(&mut self, pod: &WaitingPod) -> Result<(), Skipped> {
        // A pod that waits for days must not cost its registry a request every hour.
        let covered_from = Timestamp(pod.created.0.min(self.app.clock.wall().minus(PERIOD).0));
        for args in &pod.wanted {
            let cause = Sha256Digest::of_fields(match args {
                Wanted::Image(args) => [args.url.clone(), args.platform.clone()],
                Wanted::Model(model) => [format!("{model:?}"), String::new()],
            });
            let cause = format!("{CAUSE}{}", cause.to_hex());
            if self.known.get(&cause).is_none_or(|at| at.0 < covered_from.0) {
                let at = self.job_for(&cause, covered_from, pod, args.clone()).await?;
                self.known.put(cause, at);
            }
        }
        Ok(())
    }

    /// Starts a job unless the cause has had one since `covered_from`. Returns the time of its job.
    async fn job_for(
        &mut self,
        cause: &str,
        covered_from: Timestamp,
        pod: &WaitingPod,
        wanted: Wanted,
    ) -> Result<Timestamp, Skipped> {
        let WaitingPod { uid, namespace, name, .. } = pod;
        self.check_rate(namespace, &wanted)?;
        let earlier = self.app.db.jobs_caused_by(&[cause.to_owned()]).await?.pop();
        if let Some(job) = &earlier
            && (job.created_at >= covered_from.0 || job.state == JobState::Pending)
        {
            return Ok(Timestamp(job.created_at));
        }
        let registry = match &wanted {
            Wanted::Image(args) => args.url.split('/').next().unwrap_or_default().to_owned(),
            Wanted::Model(model) => model.endpoint.clone(),
        };
        let cluster = self.cluster_with_room(namespace, &registry).await?;
        let (began, is_model) = (tokio::time::Instant::now(), matches!(wanted, Wanted::Model(_)));
        let resolved = self.resolve(wanted).await;
        let mut started = Some(StartedJob {
            at: self.app.clock.steady(),
            cause: cause.to_owned(),
            namespace: namespace.to_owned(),
            registry,
            listing_time: began.elapsed(),
        });
        // A listing counts as a job even if none follows, so that the same limits apply.
        self.started.extend(started.take_if(|_| is_model));
        let Some((args, resolved)) = resolved else { return Ok(self.app.clock.wall()) };
        // A tenant's reach keeps the stored credentials and `origin.dockerConfig` from the job.
        let has_logins = self.app.config.pending_pods.stored_logins;
        let reach = if has_logins { Reach::Whole } else { Reach::Only(vec![cluster]) };
        let wish = Wish {
            clusters: vec![cluster],
            resolved,
            is_kept: false,
            waiting_pod: Some(
                json!({ "apiVersion": "v1", "kind": "Pod", "namespace": namespace, "name": name, "uid": uid }),
            ),
            ..Wish::new(args, format!("pod {namespace}/{name}"), TIMEOUT)
        };
        let new = self.app.plan(NOBODY, &reach, wish).await?;
        if let Some(job) = earlier {
            self.app.db.release_cause(job.id).await?;
        }
        if self.app.begin_once(cause.to_owned(), new).await?.is_some() {
            self.started.extend(started);
        }
        Ok(self.app.clock.wall())
    }

    /// The job finds an image's layers itself. A model's files have to be listed first.
    async fn resolve(&self, wanted: Wanted) -> Option<(PreheatArgs, Option<(String, Vec<Content>)>)> {
        let model = match wanted {
            Wanted::Image(args) => return Some((args, None)),
            Wanted::Model(model) => model,
        };
        let files = model.files(&self.app.origin, self.app.config.hub_endpoint()).await?;
        let args = PreheatArgs { url: model.source, kind: request::Kind::File, ..PreheatArgs::default() };
        Some((args.checked().ok()?, Some(files)))
    }

    fn check_rate(&mut self, namespace: &str, wanted: &Wanted) -> Result<(), Skipped> {
        let since = self.app.clock.steady().minus(PERIOD);
        self.started.retain(|job| job.at.0 > since.0);
        let own = || self.started.iter().filter(|job| job.namespace == namespace);
        if self.started.len() >= MAX_JOBS || own().count() >= MAX_JOBS_OF_A_NAMESPACE {
            return Err(Skipped::Rate);
        }
        let listing_time: Duration = own().map(|job| job.listing_time).sum();
        match wanted {
            Wanted::Model(_) if listing_time >= MAX_LISTING_TIME_OF_A_NAMESPACE => Err(Skipped::SlowListings),
            _ => Ok(()),
        }
    }

    /// The id of the cluster, if it can take another job now.
    async fn cluster_with_room(&self, namespace: &str, registry: &str) -> Result<i64, Skipped> {
        let db = &self.app.db;
        let cluster = match self.app.config.pending_pods.cluster.as_str() {
            "" => db.default_cluster(self.app.clock.wall()).await?,
            name => db.cluster_named(name).await?.ok_or_else(|| Skipped::NoCluster(name.to_owned()))?,
        };
        if !self.app.alive(Kind::Seed).await?.iter().any(|seed| seed.cluster_id == cluster.id) {
            return Err(Skipped::NoSeed);
        }
        let pending = db.pending_causes(CAUSE).await?;
        let own = || self.started.iter().filter(|job| pending.contains(&job.cause));
        let has_room = pending.len() < MAX_PENDING
            && own().filter(|job| job.namespace == namespace).count() < MAX_PENDING_OF_A_NAMESPACE
            && own().filter(|job| job.registry == registry).count() < MAX_PENDING_OF_A_REGISTRY;
        if has_room { Ok(cluster.id) } else { Err(Skipped::Busy) }
    }
}

/// Whether a pod has caused the job, and its registry has failed for too long. The pod's node will have read the image by itself.
pub(super) fn has_waited_enough(job: &job::Model, now: Timestamp) -> bool {
    job.cause.as_ref().is_some_and(|cause| cause.starts_with(CAUSE))
        && job.created_at < now.minus(REGISTRY_TIMEOUT).0
}

/// True once Kubernetes has found no node for the pod. A pod that gets one at once pulls its images itself.
fn is_waiting(pod: &Value) -> bool {
    let is_unscheduled =
        |condition: &Value| condition["type"] == "PodScheduled" && condition["status"] == "False";
    items(&pod["status"]["conditions"]).any(is_unscheduled) && pod["metadata"]["deletionTimestamp"].is_null()
}

/// The images that the kubelet would pull.
fn images(pod: &Value) -> Vec<PreheatArgs> {
    let spec = &pod["spec"];
    let selected = |label: &str| text(&spec["nodeSelector"][format!("kubernetes.io/{label}")]);
    let platform = match (selected("os"), selected("arch")) {
        ("" | "linux", "") => String::new(),
        ("" | "linux", architecture) => format!("linux/{architecture}"),
        _ => return Vec::new(),
    };
    let containers = items(&spec["initContainers"]).chain(items(&spec["containers"]));
    let volumes = items(&spec["volumes"]).map(|it| (&it["image"]["reference"], &it["image"]["pullPolicy"]));
    let named = containers.map(|it| (&it["image"], &it["imagePullPolicy"])).chain(volumes);
    let pulled = named.filter(|(_, policy)| **policy != "Never").filter_map(|(image, _)| image.as_str());
    let artifacts =
        pod_models::volumes(pod).filter_map(|volume| volume["source"].as_str()?.strip_prefix("oci://"));
    // A preheat also accepts URLs, and the kubelet does not.
    let args = pulled.chain(artifacts).filter(|image| !image.contains("://")).filter_map(|image| {
        PreheatArgs { url: image.to_owned(), platform: platform.clone(), ..PreheatArgs::default() }
            .checked()
            .ok()
    });
    args.take(MAX_IMAGES_OF_A_POD).collect()
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}
