//! Nodes that take their cluster's images before they are ready.
//!
//! A node asks again and again, and each question takes the next step from the rows, at whichever manager. Nodes that wait together
//! become a *wave*, and a wave has one job for each image: five hundred nodes that join at once are a few waves, whose nodes
//! trade with each other. A node hears of its own layers alone, and so does not wait for the slowest of its wave.
//!
//! `keep` gives the images to all other nodes that lack them, as often as `refill` allows. `list` reads the images from the configuration.

mod keep;
mod list;
mod refill;

use std::time::Duration;

use d7y_identity::{Caller, Component};
use d7y_manager_db::entity::{cluster, warm_up};
use d7y_manager_db::{Caused, DbError, JobState, Kind, Placement, PlacementState, Timestamp};
use d7y_origin::image::Platform;
use d7y_proto::manager as wire;
use d7y_proto::manager::warm_up_image::State;
use d7y_proto::manager::warm_ups_server;
use d7y_types::Sha256Digest;
use tonic::{Request, Response, Status};

pub(crate) use self::list::WarmUpList;
use super::holdings::Holdings;
use super::order::{Unwished, Wish, switched_off};
use super::request::{MAX_PLATFORM_BYTES, PreheatArgs};
use crate::auth::reach::Reach;
use crate::manager::{App, Manager};
use crate::members::{name, unavailable};

/// Between two waves of a cluster.
const WAVE_EVERY: Duration = Duration::from_secs(5);
/// Between two warm-ups of a node.
const AGAIN_AFTER: Duration = Duration::from_secs(30);
/// Of a wave's jobs: so long a node that has died keeps them pending.
pub(super) const TIMEOUT: Duration = Duration::from_secs(1800);
/// Pending jobs of waves, of one cluster and of all: half of the jobs that a manager drives are left to people.
const MAX_JOBS_OF_A_CLUSTER: usize = 64;
const MAX_JOBS: usize = 128;
/// The beginning of the causes of these jobs.
const CAUSE: &str = "warm-up ";
/// The user of these jobs.
pub(super) const NOBODY: i64 = 0;

/// The gRPC service.
pub(crate) struct WarmUps(pub App);

#[tonic::async_trait]
impl warm_ups_server::WarmUps for WarmUps {
    async fn warm_up(
        &self,
        request: Request<wire::WarmUpRequest>,
    ) -> Result<Response<wire::WarmUpReport>, Status> {
        let caller = d7y_identity::caller(&request).cloned().unwrap_or_else(|| Caller::unknown(None));
        let asked = request.into_inner();
        if !caller.may_act_as(Component::Peer) {
            return Err(Component::Peer.denied());
        }
        if !caller.may_be_named(&asked.peer_id) {
            return Err(Status::permission_denied(
                "a node can request a warm-up only for itself, but its certificate has another name",
            ));
        }
        if asked.platform.len() > MAX_PLATFORM_BYTES || asked.platform.parse::<Platform>().is_err() {
            return Err(Status::invalid_argument("the platform must have the form os/architecture"));
        }
        let cluster =
            self.0.db.cluster_named(&name(asked.cluster)?).await.map_err(|error| unavailable(&error))?;
        let cluster = cluster.ok_or_else(|| Status::not_found("there is no such cluster"))?;
        crate::members::admit_to(&cluster, &caller)?;
        let node = warm_up::Model {
            cluster_id: cluster.id,
            peer: name(asked.peer_id)?,
            attempt: asked.attempt.cast_signed(),
            platform: asked.platform,
            wave: None,
            asked_at: self.0.clock.steady().0,
        };
        let images = self.0.warm_up(&cluster, node).await.map_err(|error| unavailable(&error))?;
        Ok(Response::new(wire::WarmUpReport { images }))
    }
}

impl Manager {
    /// The next step for a node that asks now, and how far each of its images is.
    pub(crate) async fn warm_up(
        &self,
        cluster: &cluster::Model,
        node: warm_up::Model,
    ) -> Result<Vec<wire::WarmUpImage>, DbError> {
        let images = cluster.warm_up_images();
        let all = |state, note: &str| images.iter().map(|image| said(image, state, note)).collect();
        if images.is_empty() {
            return Ok(Vec::new());
        }
        if let Some(why) = switched_off(cluster) {
            return Ok(all(State::Failed, &why));
        }
        let now = Timestamp(node.asked_at);
        let mut node = match self.enrolled(node, &images).await? {
            Ok(node) => node,
            Err(why) => return Ok(all(State::Pending, why)),
        };
        if node.wave.is_none() && self.room(cluster.id).await? >= images.len() {
            self.db.begin_wave(&node, WAVE_EVERY, now).await?;
            node = self.db.warm_up(cluster.id, &node.peer).await?.unwrap_or(node);
        }
        let Some(wave) = node.wave else {
            return Ok(all(State::Pending, "waiting for the manager to start the next batch of warm-ups"));
        };
        let mut report = Vec::new();
        for (image, known) in images.iter().zip(self.progress(&node, wave, &images).await?) {
            report.push(match known {
                Some(known) => known,
                None => self.begin_for_wave(&node, wave, image).await?,
            });
        }
        self.confirm(&node, wave, &mut report).await?;
        Ok(report)
    }

    /// A finished job does not show that the node still has the image. The schedulers are asked only once nothing is pending,
    /// because each of their answers lists all nodes.
    async fn confirm(
        &self,
        node: &warm_up::Model,
        wave: i64,
        report: &mut [wire::WarmUpImage],
    ) -> Result<(), DbError> {
        let has = |state| report.iter().any(|image| image.state() == state);
        let (has_pending, has_failed) = (has(State::Pending), has(State::Failed));
        for image in report.iter_mut().filter(|image| image.state() == State::Done) {
            if has_pending {
                *image = said(&image.image, State::Pending, "downloaded; waiting for the other images");
            } else if let Some(why) = self.doubt(node, cause(node.cluster_id, wave, &image.image)).await? {
                // `keep` fetches it again. That is worth the wait only if the warm-up can still succeed.
                *image = said(&image.image, if has_failed { State::Failed } else { State::Pending }, &why);
            }
        }
        Ok(())
    }

    /// The reason why the node does not count as having the image of this cause's job, if there is one.
    async fn doubt(&self, node: &warm_up::Model, cause: String) -> Result<Option<String>, DbError> {
        let Some(job) = self.db.jobs_caused_by(&[cause]).await?.pop() else {
            return Ok(Some("its job was deleted".to_owned()));
        };
        let mut schedulers = self.alive(Kind::Scheduler).await?;
        schedulers.retain(|scheduler| scheduler.cluster_id == node.cluster_id);
        let surveyed = self.survey.clusters();
        let peer = surveyed.get(&node.cluster_id).and_then(|cluster| cluster.peer(&node.peer));
        let wants_blobs = peer.and_then(|(peer, _)| peer.vitals.as_ref()).is_some_and(|it| it.wants_blobs);
        let holdings = Holdings::ask(&self.survey, &schedulers, &self.db.layers(job.id).await?).await;
        Ok(match holdings.silent() {
            Some(why) => Some(format!("downloaded, but cannot be checked: {why}")),
            None if holdings.has_all(&node.peer, wants_blobs) => None,
            None => Some("downloaded, but the node does not report all of its layers".to_owned()),
        })
    }

    /// The row of this attempt, or why it has none yet. A new attempt stays in a wave that is still at work for the node.
    async fn enrolled(
        &self,
        mut node: warm_up::Model,
        images: &[String],
    ) -> Result<Result<warm_up::Model, &'static str>, DbError> {
        if let Some(last) = self.db.warm_up(node.cluster_id, &node.peer).await? {
            if last.attempt == node.attempt {
                return Ok(Ok(last));
            }
            if Duration::from_millis(node.asked_at.abs_diff(last.asked_at)) < AGAIN_AFTER {
                return Ok(Err("this node started another warm-up a moment ago"));
            }
            if let Some(wave) = last.wave {
                let progress = self.progress(&last, wave, images).await?;
                if progress.iter().flatten().any(|image| image.state() == State::Pending) {
                    // The platform is that of the whole wave.
                    (node.wave, node.platform) = (last.wave, last.platform);
                }
            }
        }
        if !self.db.has_peer(node.cluster_id, &node.peer).await? {
            return Ok(Err("this node's peer is not connected to a scheduler of the cluster yet"));
        }
        self.db.keep_warm_up(node.clone()).await?;
        Ok(Ok(node))
    }

    /// The jobs that may still be begun for waves of a cluster.
    async fn room(&self, cluster: i64) -> Result<usize, DbError> {
        let (pending, own) = (self.db.pending_causes(CAUSE).await?, format!("{CAUSE}{cluster} "));
        let own = pending.iter().filter(|cause| cause.starts_with(&own)).count();
        Ok(MAX_JOBS.saturating_sub(pending.len()).min(MAX_JOBS_OF_A_CLUSTER.saturating_sub(own)))
    }

    /// For each image; None where the wave has no job for it.
    async fn progress(
        &self,
        node: &warm_up::Model,
        wave: i64,
        images: &[String],
    ) -> Result<Vec<Option<wire::WarmUpImage>>, DbError> {
        let causes: Vec<_> = images.iter().map(|image| cause(node.cluster_id, wave, image)).collect();
        let jobs = self.db.jobs_caused_by(&causes).await?;
        let rows = self.db.placements_on(node, jobs.iter().map(|job| job.id).collect()).await?;
        let of = |(image, cause): (&String, &String)| {
            let (state, note) = state(jobs.iter().find(|job| job.cause == *cause)?, &rows);
            Some(said(image, state, note))
        };
        Ok(images.iter().zip(&causes).map(of).collect())
    }

    /// With the stored logins: only users of all clusters set a cluster's images.
    async fn begin_for_wave(
        &self,
        node: &warm_up::Model,
        wave: i64,
        image: &str,
    ) -> Result<wire::WarmUpImage, DbError> {
        let cluster = node.cluster_id;
        if self.room(cluster).await? == 0 {
            return Ok(said(image, State::Pending, "waiting for the warm-up jobs of other nodes"));
        }
        let (url, platform, scope) = (image.to_owned(), node.platform.clone(), "all_peers".to_owned());
        let args = PreheatArgs { url, platform, scope, ..PreheatArgs::default() };
        let chosen: Vec<_> =
            self.db.wave(cluster, wave).await?.into_iter().map(|peer| (cluster, peer)).collect();
        let bio = format!("warm-up of {} node(s)", chosen.len());
        let wish = Wish { clusters: vec![cluster], chosen, ..Wish::new(args, bio, TIMEOUT) };
        match self.plan(NOBODY, &Reach::Whole, wish).await {
            Ok(new) => self.begin_once(cause(cluster, wave, image), new).await?,
            Err(Unwished::Database(error)) => return Err(error),
            Err(why) => return Ok(said(image, State::Failed, &why.to_string())),
        };
        Ok(said(image, State::Pending, ""))
    }
}

fn cause(cluster: i64, wave: i64, image: &str) -> String {
    format!("{CAUSE}{cluster} {wave} {}", Sha256Digest::of_fields([image.to_owned()]).to_hex())
}

/// The wave in a [`cause`], if that is of this cluster and image.
fn wave_of(text: &str, cluster: i64, image: &str) -> Option<i64> {
    let wave = text.rsplit(' ').nth(1)?.parse().ok()?;
    (cause(cluster, wave, image) == text).then_some(wave)
}

/// Of a job on the node that has these rows.
fn state<'a>(job: &'a Caused, rows: &'a [Placement]) -> (State, &'a str) {
    let own = || rows.iter().filter(|row| row.job_id == job.id);
    let has_ended = |row: &Placement| matches!(row.state, PlacementState::Done | PlacementState::Failed);
    if own().count() > 0 && own().all(has_ended) {
        let failed = own().find(|row| row.state == PlacementState::Failed);
        return failed.map_or((State::Done, ""), |row| (State::Failed, &row.error));
    }
    match job.state {
        JobState::Pending => (State::Pending, &job.note),
        JobState::Success => (State::Done, ""),
        JobState::Failure => (State::Failed, &job.note),
    }
}

fn said(image: &str, state: State, note: &str) -> wire::WarmUpImage {
    wire::WarmUpImage { image: image.to_owned(), state: state.into(), note: note.to_owned() }
}
