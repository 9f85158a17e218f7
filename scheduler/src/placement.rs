//! The manager's questions.

use std::sync::Arc;

use d7y_chassis::spans::{About, Spans};
use d7y_identity::{Component, only};
use d7y_proto::scheduler::{
    EndPreheat, EndPreheatRequest, EndPreheatResponse, PreheatReport, PreheatRequest, QueryReport,
    QueryRequest, placement_server,
};
use d7y_types::PeerId;
use tonic::{Request, Response, Status};

use crate::hub::Hub;
use crate::preheats::{PreheatError, Wanted};

#[derive(Debug, Clone)]
pub(crate) struct Placements {
    pub hub: Arc<Hub>,
    pub spans: Spans,
}

#[tonic::async_trait]
impl placement_server::Placement for Placements {
    async fn preheat(&self, request: Request<PreheatRequest>) -> Result<Response<PreheatReport>, Status> {
        only(Component::Manager, &request)?;
        let request = request.into_inner();
        let seen = (request.incarnation.clone(), request.version);
        // The manager repeats the request, and only the first one has no incarnation.
        let first = request.incarnation.is_empty().then(|| (self.spans.own_root(), request.job.clone()));
        let report = Wanted::parse(request).and_then(|wanted| self.hub.preheat(wanted, seen));
        if let Some((span, job)) = first {
            self.spans.end(span, || {
                let peers = report.as_ref().map_or(0, |report| report.peers.len() as u64);
                let about = About::new("place a preheat").text("d7y.job", job).number("d7y.peers", peers);
                about.error(report.as_ref().err())
            });
        }
        report.map(Response::new).map_err(|error| match error {
            PreheatError::Malformed(_) => Status::invalid_argument(error.to_string()),
            PreheatError::TooLarge { .. } => Status::invalid_argument(error.to_string()),
            PreheatError::TooMany => Status::resource_exhausted(error.to_string()),
        })
    }

    async fn end_preheat(
        &self,
        request: Request<EndPreheatRequest>,
    ) -> Result<Response<EndPreheatResponse>, Status> {
        only(Component::Manager, &request)?;
        let EndPreheatRequest { job, finish_seconds, succeeded } = request.into_inner();
        self.hub.end_preheat(EndPreheat { job, finish_seconds, succeeded, stopped_tasks: Vec::new() });
        Ok(Response::new(EndPreheatResponse {}))
    }

    async fn query_peers(&self, request: Request<QueryRequest>) -> Result<Response<QueryReport>, Status> {
        only(Component::Manager, &request)?;
        let QueryRequest { peers, query } = request.into_inner();
        let peers = peers.iter().map(|peer| PeerId::new(peer)).collect::<Result<_, _>>();
        let (Ok(peers), Some(query)) = (peers, query) else {
            return Err(Status::invalid_argument("the request lacks a query, or a peer's name is malformed"));
        };
        Ok(Response::new(QueryReport { answers: self.hub.query(peers, query).await }))
    }
}
