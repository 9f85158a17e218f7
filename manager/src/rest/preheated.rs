//! The content that jobs have brought, and the peers that hold it now. Jobs say what was wanted; only schedulers know what is left.

use std::collections::{BTreeSet, HashSet};
use std::ops::Range;

use axum::extract::Query;
use d7y_manager_db::entity::{cluster, job, member};
use d7y_manager_db::{JobState, Kind, PlacementState, Selection, Stored};
use d7y_origin::image::ImageName;
use d7y_types::Sha256Digest;
use futures_util::future::join_all;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::access::{Call, Caller};
use super::error::ApiError;
use super::pages::{PageQuery, Paged, time};
use super::tenure::{HolderReports, PeerTenure};
use crate::auth::pace::Cost;
use crate::manager::App;
use crate::preheat::{Holdings, JobContent, NEWEST_JOBS, PreheatArgs, Terms, announced, is_removal};

/// Of one page: each costs a question to each scheduler.
const MAX_ROWS: usize = 50;
/// Of the holders of one image in one cluster.
const MAX_NAMES: usize = 100;
const MAX_IMAGE_CHARS: usize = 255;
/// The newest manifests or lists of files of one name that a removal covers.
const MAX_REMOVED_VARIANTS: usize = 64;
/// Other names of `docker.io`.
const HUB_ALIASES: [&str; 2] = ["index.docker.io", "registry-1.docker.io"];

#[derive(Deserialize, JsonSchema)]
pub(super) struct PreheatedQuery {
    /// Return only the image or files that were preheated under this name. An image without a tag gives all its tags.
    #[serde(default)]
    image: String,
}

/// An image or a set of files that was preheated in one cluster. After its keep time, a peer evicts it when it needs the space.
#[derive(Serialize, JsonSchema)]
pub(super) struct Preheated {
    url: String,
    platform: String,
    /// The manifest digest that the job resolved the name to.
    manifest: String,
    cluster: String,
    /// Id of the last job that preheated it.
    job_id: i64,
    /// Id of the user who started that job.
    user_id: i64,
    /// State of that job.
    state: String,
    preheated_at: String,
    /// Peers that have all of it now. Files of up to 64 KiB are not tracked, and are assumed to be present.
    whole: Option<usize>,
    /// Number of peers with a partial copy. Null if `silent` is set.
    partial: Option<usize>,
    /// The first 100 peers with a complete copy.
    holders: Vec<String>,
    /// Set if a scheduler is missing or could not be queried. There may then be more holders, and `whole` is null in place of 0.
    silent: Option<String>,
    /// Retention on the holders, ordered by nearest eviction. For each page, only the five holders with the least free space are queried.
    tenures: Vec<PeerTenure>,
    #[serde(skip)]
    tasks: HashSet<String>,
}

/// The last job of a name in a cluster.
struct Brought<'a> {
    job: &'a job::Model,
    url: String,
    platform: String,
    manifest: String,
    /// Its place among the job's tasks. None for all.
    tasks: Option<Range<usize>>,
    cluster: &'a cluster::Model,
}

/// The newest first.
pub(super) async fn list(
    Call { app, caller }: Call,
    Query(query): Query<PreheatedQuery>,
    page: PageQuery,
) -> Paged<Preheated> {
    app.logins.pace.admit(caller.payer(), Cost::Question)?;
    let mut jobs = jobs_named(&app, &caller, &query.image).await?;
    let failed =
        jobs.iter().filter(|(job, _)| job.state == JobState::Failure).map(|(job, _)| job.id).collect();
    let placed = app.db.placed_jobs(failed).await?;
    jobs.retain(|(job, _)| job.state != JobState::Failure || placed.contains(&job.id));
    let clusters = app.db.clusters().await?;
    let all = brought(&jobs, &clusters);
    if page.of(&all).len() > MAX_ROWS {
        return Err(ApiError::bad(
            "per_page must be at most 50 for this list, because each row queries the schedulers",
        ));
    }
    let schedulers = app.alive(Kind::Scheduler).await?;
    let rows = join_all(page.of(&all).iter().map(|brought| held(&app, brought, &schedulers))).await;
    let mut rows = rows.into_iter().collect::<Result<Vec<_>, _>>()?;
    let mut holders = Vec::new();
    for (row, brought) in rows.iter().zip(page.of(&all)) {
        holders.extend(row.holders.iter().map(|name| (brought.cluster.id, name.as_str())));
    }
    let reports = HolderReports::of_the_fullest(&app, holders).await;
    for (row, brought) in rows.iter_mut().zip(page.of(&all)) {
        row.tenures = reports.tenures(&row.tasks);
        row.tenures.retain(|tenure| tenure.cluster_id == brought.cluster.id);
    }
    Ok(page.answer(&rows, all.len() as u64))
}

/// The content that earlier jobs have preheated under this name, one variant for each manifest or list of files.
pub(super) async fn content_named(app: &App, caller: &Caller, name: &str) -> Result<JobContent, ApiError> {
    let (mut all, mut seen) = (JobContent::default(), HashSet::new());
    for (job, terms) in
        jobs_named(app, caller, &in_full(name)).await?.into_iter().filter(|_| !name.is_empty())
    {
        let manifests =
            Vec::from_iter(terms.resolution.variants.iter().map(|variant| variant.manifest.clone()));
        if all.variants().len() < MAX_REMOVED_VARIANTS && seen.insert((job.manifest.clone(), manifests)) {
            let content =
                JobContent::new(terms.resolution, job.manifest.as_deref(), app.db.layers(job.id).await?);
            for variant in content.variants() {
                all.add(variant.manifest.clone(), None, content.tasks_of(variant).to_vec());
            }
        }
    }
    Ok(all)
}

/// The preheats of this name whose content is known, the newest first. An empty name gives all, and an image without a tag all its tags.
pub(super) async fn jobs_named(
    app: &App,
    caller: &Caller,
    name: &str,
) -> Result<Vec<(job::Model, Terms)>, ApiError> {
    // Only a name without a tag or digest stays valid with one more tag.
    let (image, is_repository) = (canonical(name), canonical(&format!("{name}:x")).is_some());
    let wanted = in_full(name);
    // The part that all spellings of the name share.
    let shared = match &image {
        Some(image) if is_repository => image.repository.trim_start_matches("library/"),
        Some(_) => wanted.rsplit(['/', '@']).next().unwrap_or(name),
        None => name,
    };
    let search: String =
        shared.chars().take_while(|letter| !letter.is_control()).take(MAX_IMAGE_CHARS).collect();
    let newest =
        Selection { search: Some(search).filter(|text| !text.is_empty()), ..Selection::page(1, NEWEST_JOBS) };
    let (jobs, _) = app.db.jobs(caller.reach.ids(), &newest).await?;
    let preheats = jobs.into_iter().filter(|job| job.manifest.is_some() && !is_removal(job));
    let is_same = |(image, other): (&ImageName, ImageName)| {
        image.registry == other.registry
            && image.repository == other.repository
            && (is_repository || image.version == other.version)
    };
    let has_name = |args: &PreheatArgs| {
        let other = canonical(&args.url).filter(|_| args.kind.is_image());
        wanted.is_empty() || args.has_name(&wanted) || image.as_ref().zip(other).is_some_and(is_same)
    };
    Ok(preheats
        .filter_map(|job| Terms::of(&job).filter(|terms| has_name(&terms.args)).map(|terms| (job, terms)))
        .collect())
}

/// The digest that the name had at the newest of these jobs.
pub(super) fn last_digest(jobs: &[(job::Model, Terms)]) -> Option<Sha256Digest> {
    jobs.first()?.1.resolution.root
}

/// The newest of these jobs that has preheated the manifest successfully.
pub(super) fn last_success(jobs: &[(job::Model, Terms)], manifest: &str) -> Option<i64> {
    let has_manifest = |job: &job::Model, terms: &Terms| match &terms.resolution.variants[..] {
        [] => job.manifest.as_deref() == Some(manifest),
        variants => variants.iter().any(|variant| variant.manifest == manifest && !variant.is_unused),
    };
    jobs.iter()
        .find(|(job, terms)| job.state == JobState::Success && has_manifest(job, terms))
        .map(|(job, _)| job.id)
}

/// An image's name with its registry and tag. Other names are unchanged.
fn in_full(name: &str) -> String {
    name.parse::<ImageName>().map_or_else(|_| name.to_owned(), |name| name.to_string())
}

/// One spelling for all equivalent names of an image.
fn canonical(name: &str) -> Option<ImageName> {
    let mut image: ImageName = name.parse().ok()?;
    image.registry.make_ascii_lowercase();
    if HUB_ALIASES.contains(&image.registry.as_str()) {
        "docker.io".clone_into(&mut image.registry);
    }
    // Parsing adds `library/` for Docker Hub.
    image.to_string().parse().ok()
}

fn brought<'a>(jobs: &'a [(job::Model, Terms)], clusters: &'a [cluster::Model]) -> Vec<Brought<'a>> {
    let (mut seen, mut all) = (HashSet::new(), Vec::new());
    for (job, Terms { args, resolution, .. }) in jobs {
        let used = resolution.variants.iter().filter(|variant| !variant.is_unused);
        let mut variants: Vec<_> =
            used.map(|it| (it.platforms.join(","), it.manifest.clone(), Some(it.tasks.clone()))).collect();
        if variants.is_empty() {
            variants.push((String::new(), job.manifest.clone().unwrap_or_default(), None));
        }
        let ids = job.cluster_ids();
        for cluster in clusters.iter().filter(|cluster| ids.contains(&cluster.id)) {
            for (platform, manifest, tasks) in variants.iter().cloned() {
                let (url, platform) =
                    (args.url.clone(), if platform.is_empty() { args.platform.clone() } else { platform });
                if seen.insert((url.clone(), platform.clone(), cluster.id)) {
                    all.push(Brought { job, url, platform, manifest, tasks, cluster });
                }
            }
        }
    }
    all
}

async fn held(app: &App, brought: &Brought<'_>, schedulers: &[member::Model]) -> Result<Preheated, ApiError> {
    let Brought { job, cluster, .. } = brought;
    let content = app.db.layers(job.id).await?;
    let content = brought.tasks.clone().and_then(|tasks| content.get(tasks)).unwrap_or(&content);
    let tasks: HashSet<_> = content.iter().filter_map(announced).map(|task| task.to_string()).collect();
    let schedulers: Vec<_> = schedulers.iter().filter(|row| row.cluster_id == cluster.id).cloned().collect();
    let holdings = Holdings::ask(&app.survey, &schedulers, content).await;
    let whole: Vec<_> = match tasks.is_empty() {
        true => finished_peers(app, job.id, cluster.id).await?.into_iter().collect(),
        false => holdings.peers().filter(|(_, is_whole)| *is_whole).map(|(peer, _)| peer.clone()).collect(),
    };
    let is_known = holdings.silent().is_none();
    Ok(Preheated {
        url: brought.url.clone(),
        platform: brought.platform.clone(),
        manifest: brought.manifest.clone(),
        cluster: cluster.name.clone(),
        job_id: job.id,
        user_id: job.user_id,
        state: job.state.to_value(),
        preheated_at: time(job.updated_at),
        whole: (is_known || !whole.is_empty()).then_some(whole.len()),
        partial: is_known.then(|| holdings.peers().filter(|(_, is_whole)| !is_whole).count()),
        holders: whole.into_iter().take(MAX_NAMES).collect(),
        silent: holdings.silent().map(str::to_owned),
        tenures: Vec::new(),
        tasks,
    })
}

/// The connected peers on which the job has finished. Nothing newer is known about content that has only small files.
async fn finished_peers(app: &App, job: i64, cluster: i64) -> Result<BTreeSet<String>, ApiError> {
    let mut rows = app.db.placements(job).await?;
    rows.retain(|row| row.cluster_id == cluster);
    let chosen: HashSet<_> = rows.iter().map(|row| &row.peer).collect();
    let mut peers: BTreeSet<_> = app.peers().await?.into_iter().map(|peer| peer.name).collect();
    peers.retain(|peer| chosen.contains(peer));
    rows.iter().filter(|row| row.state != PlacementState::Done).for_each(|row| _ = peers.remove(&row.peer));
    Ok(peers)
}
