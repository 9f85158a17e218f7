//! The peers' side of preheats, with a real scheduler. The tests take the manager's part.

mod blobs;
mod checks;
mod grants;
mod room;
mod transfers;

use std::net::Ipv4Addr;

use d7y_identity::{Component, Identity};
use d7y_origin::testing::FakeRegistry;
use d7y_peer::{Config, Role};
use d7y_proto::layer_to_wire;
use d7y_proto::observe::observation_client::ObservationClient;
use d7y_proto::observe::{InspectRequest, Report, SurveyRequest, Vitals};
use d7y_proto::scheduler::answer::Delivery;
use d7y_proto::scheduler::placement_client::PlacementClient;
use d7y_proto::scheduler::query::Kind;
use d7y_proto::scheduler::{
    Answer, Check, EndPreheatRequest, LayerProgress, PreheatRequest, PreheatState, Query, QueryRequest,
    Removal, RemovedPart,
};
use d7y_types::{LayerRef, TaskId};
use tonic::transport::Channel;

use crate::SOON;
use crate::daemon::Scheduler;
use crate::joined::to;
use crate::layer::TestLayer;
use crate::rig::{Cluster, Peer, in_cluster, until};
use crate::scheduled::join_with;

const HOUR: u32 = 3600;

struct Site {
    cluster: Cluster,
    scheduler: Scheduler,
    registry: FakeRegistry,
    channel: Channel,
}

impl Site {
    async fn new() -> Self {
        Self::with(FakeRegistry::start().await).await
    }

    async fn with(registry: FakeRegistry) -> Self {
        let (cluster, scheduler) = (Cluster::new(), Scheduler::start().await);
        let manager =
            Identity::open(&in_cluster(), "manager", &[Component::Manager], Ipv4Addr::LOCALHOST.into());
        let channel = to(scheduler.address, &manager.unwrap(), Component::Scheduler).await;
        Self { cluster, scheduler, registry, channel }
    }

    /// Returns when the scheduler has the peer's first heartbeat.
    async fn join(&self, name: &str, role: Role, change: impl FnOnce(&mut Config)) -> Peer {
        let as_installed = |config: &mut Config| {
            (config.role, config.fetch.background) = (role, true);
            change(config);
        };
        let peer = join_with(&self.cluster, self.scheduler.address, name, as_installed).await;
        until("the first heartbeat", async || self.vitals(name).await.is_some()).await;
        peer
    }

    /// A layer of about this many times 100 kB that does not compress. Layers of different sizes share no data.
    fn layer(&self, files: u32) -> LayerRef {
        TestLayer::noise(files, 100_000).push(&self.registry)
    }

    async fn order(&self, job: &PreheatRequest) -> Vec<LayerProgress> {
        PlacementClient::new(self.channel.clone()).preheat(job.clone()).await.unwrap().into_inner().changed
    }

    /// Waits until each part is done or has failed, and returns the errors.
    async fn errors_of(&self, job: &PreheatRequest) -> Vec<String> {
        let has_ended =
            |part: &LayerProgress| matches!(part.state(), PreheatState::Done | PreheatState::Failed);
        until("the job ends", async || self.order(job).await.iter().all(has_ended)).await;
        let parts = self.order(job).await.into_iter();
        parts.filter(|part| part.state() != PreheatState::Done).map(|part| part.error).collect()
    }

    async fn finish(&self, job: &PreheatRequest) {
        assert_eq!(self.errors_of(job).await, [""; 0]);
    }

    /// Does all that the manager does for a job that succeeds.
    async fn preheat(&self, job: &PreheatRequest) {
        self.finish(job).await;
        for peer in &job.peers {
            let answer = self.check(peer, &[&job.job]).await;
            assert!(answer.lacking_jobs.is_empty() && answer.problem.is_empty(), "{answer:?}");
        }
        self.end(job, 0, true).await;
    }

    async fn end(&self, job: &PreheatRequest, finish_seconds: u32, succeeded: bool) {
        let end = EndPreheatRequest { job: job.job.clone(), finish_seconds, succeeded };
        PlacementClient::new(self.channel.clone()).end_preheat(end).await.unwrap();
    }

    async fn check(&self, peer: &str, jobs: &[&str]) -> Answer {
        self.ask(
            peer,
            Kind::Check(Check { jobs: jobs.iter().map(ToString::to_string).collect(), skips_keep: false }),
        )
        .await
    }

    async fn remove(&self, peer: &str, job: &PreheatRequest) -> Vec<RemovedPart> {
        let removal = Removal { layers: job.layers.clone(), files: job.files.clone() };
        let answer = self.ask(peer, Kind::Removal(removal)).await;
        assert_eq!(answer.problem, "");
        answer.parts
    }

    /// Repeats a query that times out on a busy machine, as the manager does.
    async fn ask(&self, peer: &str, kind: Kind) -> Answer {
        let request =
            QueryRequest { peers: vec![peer.into()], query: Some(Query { id: 0, kind: Some(kind) }) };
        for _ in 0..10 {
            let report = PlacementClient::new(self.channel.clone()).query_peers(request.clone()).await;
            let answer = report.unwrap().into_inner().answers.remove(0);
            if answer.delivery() != Delivery::TimedOut {
                assert_eq!(answer.delivery(), Delivery::Answered);
                return answer;
            }
        }
        panic!("{peer} does not answer");
    }

    async fn vitals(&self, peer: &str) -> Option<Vitals> {
        let census = ObservationClient::new(self.channel.clone()).survey(SurveyRequest {}).await;
        census.unwrap().into_inner().peers.into_iter().find(|it| it.name == peer)?.vitals
    }

    async fn report(&self, peer: &str) -> Report {
        let request = InspectRequest { peer: peer.into() };
        ObservationClient::new(self.channel.clone()).inspect(request).await.unwrap().into_inner()
    }
}

fn job(name: &str, layers: &[&LayerRef], peers: &[&str]) -> PreheatRequest {
    PreheatRequest {
        job: name.into(),
        layers: layers.iter().map(|layer| layer_to_wire(layer)).collect(),
        peers: peers.iter().map(ToString::to_string).collect(),
        keep_seconds: HOUR,
        ..PreheatRequest::default()
    }
}

async fn has(peer: &Peer, task: TaskId) -> bool {
    let tasks = peer.client.tasks(SOON).await.unwrap();
    tasks.iter().any(|it| it.id == task.to_string() && it.pieces_present == it.pieces)
}
