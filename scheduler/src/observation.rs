//! The manager's questions on behalf of people.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use d7y_identity::{Component, only};
use d7y_proto::digest_from_wire;
use d7y_proto::observe::{
    Census, Holder, Holders, InspectRequest, LocateRequest, Report, SurveyRequest, observation_server,
};
use d7y_types::{PeerId, Role};
use tokio::sync::Mutex;
use tokio::time::Instant;
use tonic::{Request, Response, Status};

use crate::hub::Hub;

const REPORT_TIMEOUT: Duration = Duration::from_secs(4);

pub(crate) struct Observations {
    hub: Arc<Hub>,
    /// From when on the next one may locate: that takes the hub from those who wait for parents.
    rested: Mutex<Instant>,
}

impl Observations {
    pub fn new(hub: Arc<Hub>) -> Self {
        Self { hub, rested: Mutex::new(Instant::now()) }
    }
}

#[tonic::async_trait]
impl observation_server::Observation for Observations {
    async fn survey(&self, request: Request<SurveyRequest>) -> Result<Response<Census>, Status> {
        only(Component::Manager, &request)?;
        Ok(Response::new(self.hub.census()))
    }

    async fn inspect(&self, request: Request<InspectRequest>) -> Result<Response<Report>, Status> {
        only(Component::Manager, &request)?;
        let gone = || Status::not_found("the peer is not connected");
        let report = PeerId::new(&request.get_ref().peer)
            .ok()
            .and_then(|peer| self.hub.inspect(&peer))
            .ok_or_else(gone)?;
        match tokio::time::timeout(REPORT_TIMEOUT, report).await {
            Ok(report) => Report::decode_bounded(&report.map_err(|_| gone())?)
                .map(Response::new)
                .ok_or_else(|| Status::data_loss("the peer's status report is malformed")),
            Err(_) => Err(Status::deadline_exceeded("the peer does not answer; run d7y doctor on its host")),
        }
    }

    async fn locate(&self, request: Request<LocateRequest>) -> Result<Response<Holders>, Status> {
        only(Component::Manager, &request)?;
        let mut rested = self.rested.lock().await;
        tokio::time::sleep_until(*rested).await;
        let began = Instant::now();
        let mut holders = BTreeMap::new();
        for (place, task) in (0..).zip(&request.get_ref().tasks).take(LocateRequest::MAX_TASKS) {
            let task = digest_from_wire(task).map_err(|error| Status::invalid_argument(error.to_string()))?;
            for (peer, role, is_complete) in self.hub.holders(&task) {
                let holder = holders.entry(peer).or_insert_with_key(|peer| Holder {
                    name: peer.to_string(),
                    is_seed: role == Role::Seed,
                    ..Holder::default()
                });
                if is_complete { &mut holder.complete } else { &mut holder.partial }.push(place);
            }
            *rested = began + began.elapsed() * 2;
            tokio::task::yield_now().await;
        }
        Ok(Response::new(Holders { holders: holders.into_values().collect() }))
    }
}
