//! Takes the schedulers' orders and queries about preheats.
//!
//! Each job has a task of its own, which protects the job's content until a scheduler ends the job. A repeated order makes it check all
//! parts again. Only pins and keep times are remembered over a restart: the scheduler repeats its orders, and what is on disk by then is done.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use d7y_origin::PullToken;
use d7y_origin::image::ImageName;
use d7y_peer_core::policy::STOP_SPREADS;
use d7y_peer_engine::cluster::starts::ANSWER_TIMEOUT;
use d7y_peer_engine::failure::chain;
use d7y_proto::digest_from_wire;
use d7y_proto::manager::DocumentsRequest;
use d7y_proto::manager::documents_client::DocumentsClient;
use d7y_proto::scheduler::{
    Answer, Check, EndPreheat, PeerMessage, Preheat, PullGrant, Query, Removal, peer_message, query,
};
use d7y_store::{Hold, Store};
use d7y_types::Content;
use parking_lot::Mutex;
use tokio::sync::{Semaphore, mpsc};

use super::delegated::{self, ManagerGrant};
use super::fetch::Fetch;
use super::holdings::Holdings;
use super::job::{self, Job};
use super::plan::JobPlan;
use super::{check, removal};
use crate::cluster::{Order, report};
use crate::services::{Forms, Services};

/// Jobs at once; the scheduler has as many for the whole cluster.
const MAX_JOBS: usize = 1024;
/// Queries that are answered at once. Each may take a thread while the disk stalls. Further ones time out, and the manager repeats them.
const MAX_QUERIES: usize = 64;
/// The interval between checks for preheats that ended while there was no session.
const ENDED_EVERY: Duration = Duration::from_secs(10);

/// The runner of this peer's preheat jobs.
pub struct Preheater {
    services: Arc<Services>,
    holdings: Holdings,
    jobs: Mutex<HashMap<String, Arc<Job>>>,
    queries: Arc<Semaphore>,
}

impl Preheater {
    pub fn new(services: Arc<Services>, store: Arc<Store>) -> Arc<Self> {
        let queries = Arc::new(Semaphore::new(MAX_QUERIES));
        let holdings = Holdings { store, role: services.config.role, keeping: Arc::default() };
        Arc::new(Self { services, holdings, jobs: Mutex::default(), queries })
    }

    /// Takes orders for as long as the peer runs.
    pub async fn run(self: Arc<Self>, mut orders: mpsc::Receiver<Order>) {
        loop {
            match tokio::time::timeout(ENDED_EVERY, orders.recv()).await {
                Ok(Some(Order::Grant(grant))) => self.take(grant),
                Ok(Some(Order::Preheat(order))) => self.begin(order),
                Ok(Some(Order::End(end))) => self.end(end),
                Ok(Some(Order::Query(query, session))) => self.ask(query, session),
                Ok(Some(Order::Anew(jobs))) => {
                    jobs.iter().filter_map(|name| self.job(name)).for_each(|job| job.orphan());
                }
                Ok(None) => break,
                Err(_) => {}
            }
            self.jobs.lock().extract_if(|_, job| job.is_abandoned()).for_each(|(_, job)| job.cancel());
        }
        // Without a scheduler nobody orders anything.
        std::future::pending().await
    }

    fn job(&self, name: &str) -> Option<Arc<Job>> {
        self.jobs.lock().get(name).cloned()
    }

    fn take(&self, grant: PullGrant) {
        let life = Duration::from_millis(u64::from(grant.lives_ms));
        if !grant.manager_grant.is_empty() {
            let delegate = Arc::new(ManagerGrant {
                manager: self.services.config.manager.address.clone(),
                identity: self.services.identity.clone(),
                grant: grant.clone(),
            });
            return self.services.origin.add_delegate(&grant.registry, &grant.repository, delegate, life);
        }
        let Some(token) = PullToken::new(&grant.authorization, life) else {
            tracing::warn!(registry = grant.registry, "ignoring a malformed registry token for a preheat");
            return;
        };
        self.services.origin.grant(&grant.registry, &grant.repository, token);
    }

    /// An order that differs from the job of its name replaces that job. It may have newer signed URLs, or need other forms.
    fn begin(self: &Arc<Self>, order: Preheat) {
        let forms = self.services.forms(order.wants_blobs);
        let mut jobs = self.jobs.lock();
        match jobs.get(&order.job) {
            Some(job) if job.order == order && job.plan.forms == forms && !job.has_ended() => {
                return job.repeat();
            }
            None if jobs.len() >= MAX_JOBS => {
                tracing::warn!(
                    job = order.job,
                    "ignoring a preheat because too many are in progress; its job will time out"
                );
                return;
            }
            _ => {}
        }
        let Some(plan) = JobPlan::new(&order.layers, &order.files, forms) else {
            tracing::warn!(job = order.job, "ignoring a preheat request with a malformed layer");
            return;
        };
        tracing::info!(job = order.job, layers = plan.parts.len(), "preheating");
        let job = Arc::new(Job::new(order, plan, self.services.cluster.clone()));
        let hold = self.holdings.store.budget().hold_for_preheat(&job.plan.content, job.is_lasting());
        jobs.insert(job.order.job.clone(), job.clone()).iter().for_each(|replaced| replaced.cancel());
        drop(jobs);
        // A part that waits for its index has nothing new to report until then.
        job.report_all();
        let (this, running) = (self.clone(), job.running());
        self.services.tasks.detach("preheat", async move {
            this.carry_out(&job, hold).await;
            this.jobs.lock().retain(|_, other| !Arc::ptr_eq(other, &job));
            drop(running);
        });
    }

    /// Ends a job, and stops its downloads when its time to finish is over. A seed does that for the jobs of other peers too.
    fn end(&self, end: EndPreheat) {
        let (job, cache) = (self.job(&end.job), self.services.engine.cache.clone());
        let mut tasks: Vec<_> = end.stopped_tasks.iter().filter_map(|id| digest_from_wire(id).ok()).collect();
        if let Some(job) = &job {
            if end.finish_seconds > 0 && !job.has_finished() {
                tasks.extend(job.plan.tasks().map(Content::task));
            }
            job.end(end);
        }
        if tasks.is_empty() {
            return;
        }
        self.services.tasks.background("stop downloads", async move {
            if let Some(job) = job {
                job.gone().await;
            }
            cache.stop_openings(&tasks);
            cache.stop_downloads(&tasks).await;
            // Until the stop has spread, an index may still arrive, and another peer's last request may resume a download.
            tokio::time::sleep(STOP_SPREADS).await;
            cache.stop_downloads(&tasks).await;
        });
    }

    async fn carry_out(&self, job: &Arc<Job>, hold: Hold) {
        let mut fetch = Fetch::new(&self.services, &self.holdings, job, &hold);
        let mut lacks_documents = !job.order.documents_handle.is_empty();
        let passes = async {
            loop {
                fetch.pass().await;
                if job.has_finished() && std::mem::take(&mut lacks_documents) {
                    self.keep_documents(&job.order);
                }
                tokio::select! {
                    biased;
                    end = job.ended() => return end.succeeded,
                    () = job.repeated() => {}
                }
            }
        };
        let time_is_up = async {
            let end = job.ended().await;
            tokio::time::sleep(Duration::from_secs(end.finish_seconds.into())).await;
            end.succeeded
        };
        let stopping = self.services.tasks.shutdown().stopping();
        let succeeded = tokio::select! {
            succeeded = passes => succeeded,
            succeeded = time_is_up => succeeded,
            () = job.cancelled() => false,
            () = stopping.cancelled() => false,
        };
        if succeeded && job.has_finished() && !job.is_kept() {
            let (holdings, kept) = (self.holdings.clone(), [job.clone()]);
            if let Ok(Err(error)) = tokio::task::spawn_blocking(move || job::keep(&holdings, &kept)).await {
                tracing::warn!(job = job.order.job, %error, "failed to keep preheated content; it is ordinary cache now");
            }
        }
    }

    /// Keeps the image's manifest and config for an outage. It follows the layers, which tell whether the image is public.
    fn keep_documents(&self, order: &Preheat) {
        let (request, had_login) =
            (DocumentsRequest { handle: order.documents_handle.clone() }, order.granted);
        let (job, services) = (order.job.clone(), self.services.clone());
        let keep = async move {
            let Services { config, identity, engine, .. } = &*services;
            let channel = d7y_manager_client::connect(&config.manager.address, identity).await;
            let channel = channel.map_err(anyhow::Error::msg)?;
            let image = DocumentsClient::new(channel).get(request).await?.into_inner();
            let name: ImageName = image.image.parse()?;
            engine.documents.keep_image(&name, image.documents, had_login).await;
            anyhow::Ok(())
        };
        self.services.tasks.background("keep an image's documents", async move {
            if let Err(error) = Box::pin(keep).await {
                tracing::warn!(job, "failed to keep the image's manifest for a registry outage: {error:#}");
            }
        });
    }

    /// Answers in the background, so that a slow disk does not delay the orders.
    fn ask(self: &Arc<Self>, query: Query, session: mpsc::WeakSender<PeerMessage>) {
        let Ok(permit) = self.queries.clone().try_acquire_owned() else {
            tracing::warn!(
                "too many queries about preheats are in progress; the manager will repeat this one"
            );
            return;
        };
        let this = self.clone();
        self.services.tasks.background("preheat query", async move {
            let answer = match query.kind {
                Some(query::Kind::Check(check)) => this.check(check).await,
                Some(query::Kind::Removal(removal)) => this.remove(&removal).await,
                Some(query::Kind::Registry(request)) => {
                    Box::pin(delegated::answer(&this.services.origin, request)).await
                }
                None => Err("this peer does not support the query; upgrade d7y-peer".to_owned()),
            };
            let answer = answer.unwrap_or_else(|problem| Answer { problem, ..Answer::default() });
            let message = Some(peer_message::Message::Answer(Answer { id: query.id, ..answer }));
            if let Some(session) = session.upgrade() {
                let _ = session.send_timeout(PeerMessage { message }, ANSWER_TIMEOUT).await;
            }
            drop(permit);
        });
    }

    async fn check(self: &Arc<Self>, check: Check) -> Result<Answer, String> {
        let asked = check.jobs.into_iter().map(|name| (name.clone(), self.job(&name))).collect();
        let this = self.clone();
        let answer =
            move || check::answer(&this.services, &this.holdings, asked, this.problem(), check.skips_keep);
        tokio::task::spawn_blocking(answer).await.map_err(|panic| chain(&panic))
    }

    /// The reason why this host cannot use any content now.
    fn problem(&self) -> Option<String> {
        report::snapshotter_problem(&self.services).or_else(|| {
            let unhealthy = report::unhealthy(&self.services);
            Some(format!("the peer is unhealthy: {}", unhealthy.lines().next()?))
        })
    }

    async fn remove(&self, removal: &Removal) -> Result<Answer, String> {
        let plan = JobPlan::new(&removal.layers, &removal.files, Forms::Both);
        let plan = plan.ok_or("the request names a malformed layer or file")?;
        // A job that finishes in the background would keep the content again.
        let is_leftover = |job: &&Arc<Job>| job.has_ended() && job.plan.content.is_same_as(&plan.content);
        let leftovers: Vec<_> = self.jobs.lock().values().filter(is_leftover).cloned().collect();
        for job in leftovers {
            job.cancel();
            job.gone().await;
        }
        let parts = removal::remove(&self.services.engine.cache, &self.holdings.store, &plan).await?;
        Ok(Answer { parts, ..Answer::default() })
    }
}
