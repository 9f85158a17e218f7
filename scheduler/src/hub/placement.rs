//! The hub's part in the manager's jobs: it passes orders and queries to peers, and collects their progress and answers.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use d7y_proto::scheduler as wire;
use d7y_proto::scheduler::answer::Delivery;
use d7y_types::{PeerId, Role};
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::{Hub, Member, State};
use crate::grant::Grant;
use crate::outbox::Outgoing;
use crate::preheats::{PreheatError, Wanted};

/// A peer that hangs delays the end of a job by this long.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);

impl Hub {
    /// Starts or continues a preheat. `seen` is the incarnation and version of the manager's last report.
    pub fn preheat(&self, wanted: Wanted, seen: (String, u64)) -> Result<wire::PreheatReport, PreheatError> {
        let (Wanted { peers, grant, order }, settling) = (wanted, self.is_settling());
        let (job, since) = (order.job.clone(), if seen.0 == self.incarnation { seen.1 } else { 0 });
        let mut state = self.state.lock();
        let orders = state.preheats.want(order, peers, self.started.elapsed())?;
        // The grant goes first, or the registry would refuse the peers.
        if let Some((grant, peers)) = grant.clone().and_then(|grant| state.preheats.grant(&job, grant)) {
            state.tell_grant(&grant, peers);
        } else if let Some(grant) = grant.filter(|_| !orders.is_empty()) {
            // These peers have joined a job that is running.
            state.tell_grant(&Arc::new(grant), orders.iter().map(|(peer, _)| peer.clone()).collect());
        }
        for (peer, order) in orders {
            match state.sessions.get(&peer) {
                Some(session) => session.outbox.push(Outgoing::Preheat(order)),
                None => state.preheats.gone(&peer),
            }
        }
        let report = state.preheats.report(&job, since);
        Ok(wire::PreheatReport { incarnation: self.incarnation.clone(), settling, ..report })
    }

    /// Records a member's progress, unless it has a newer session.
    pub fn preheat_progress(&self, member: &Member, said: wire::PreheatProgress) {
        let Some(mut state) = self.state_for(member) else { return };
        state.preheats.progress(&member.peer, said);
    }

    pub fn end_preheat(&self, mut end: wire::EndPreheat) {
        let mut state = self.state.lock();
        if end.finish_seconds == 0 && !end.succeeded {
            end.stopped_tasks = state.preheats.task_ids(&end.job);
        }
        let mut peers = state.preheats.end(&end.job);
        if !end.stopped_tasks.is_empty() {
            peers = state.with_seeds(peers).into_iter().collect();
        }
        state.tell_end(&end, &peers);
    }

    /// Sends the query to all `peers` at once, and returns an answer for each.
    pub async fn query(&self, peers: Vec<PeerId>, query: wire::Query) -> Vec<wire::Answer> {
        let sent: Vec<_> = {
            let mut state = self.state.lock();
            state.next_query += 1;
            let query = Arc::new(wire::Query { id: state.next_query, ..query });
            peers.iter().map(|peer| state.send_query(peer, &query)).collect()
        };
        let deadline = Instant::now() + ANSWER_TIMEOUT;
        let mut answers = Vec::with_capacity(peers.len());
        for (peer, sent) in peers.iter().zip(sent) {
            let (delivery, answer) = match sent {
                None => (Delivery::NotConnected, wire::Answer::default()),
                Some(answer) => match tokio::time::timeout_at(deadline, answer).await {
                    Ok(Ok(answer)) => (Delivery::Answered, answer),
                    Ok(Err(_)) => (Delivery::NotConnected, wire::Answer::default()),
                    Err(_) => (Delivery::TimedOut, wire::Answer::default()),
                },
            };
            answers.push(wire::Answer { peer: peer.to_string(), delivery: delivery.into(), ..answer });
        }
        answers
    }

    /// Passes on a member's answer, and orders again the jobs that it lacks. Ignored if the member has a newer session.
    pub fn answer(&self, member: &Member, answer: wire::Answer) {
        let state = &mut *self.state.lock();
        let session = state.sessions.get_mut(&member.peer).filter(|session| session.number == member.number);
        let Some(session) = session else { return };
        let Some(caller) = session.queries.remove(&answer.id) else { return };
        for job in answer.lacking_jobs.iter().collect::<BTreeSet<_>>() {
            if let Some(order) = state.preheats.restart(job, &member.peer) {
                session.outbox.push(Outgoing::Preheat(order));
            }
        }
        let _ = caller.send(answer);
    }
}

impl State {
    pub(super) fn tell_end(&self, end: &wire::EndPreheat, peers: &[PeerId]) {
        peers.iter().for_each(|peer| self.tell(peer, Outgoing::EndPreheat(end.clone())));
    }

    /// A job's peers and all seeds, which read the origin for those peers.
    fn with_seeds(&self, peers: Vec<PeerId>) -> BTreeSet<PeerId> {
        let seeds = self.core.peers().filter(|peer| peer.role == Role::Seed).map(|peer| peer.id.clone());
        seeds.chain(peers).collect()
    }

    fn tell_grant(&self, grant: &Arc<Grant>, peers: Vec<PeerId>) {
        self.with_seeds(peers).iter().for_each(|peer| self.tell(peer, Outgoing::Grant(grant.clone())));
    }

    /// Returns `None` for a peer that is not connected, or whose first heartbeat is still on its way.
    fn send_query(
        &mut self,
        peer: &PeerId,
        query: &Arc<wire::Query>,
    ) -> Option<oneshot::Receiver<wire::Answer>> {
        let session = self.sessions.get_mut(peer).filter(|session| session.observed.vitals.is_some())?;
        let (caller, answer) = oneshot::channel();
        session.queries.retain(|_, caller| !caller.is_closed());
        session.queries.insert(query.id, caller);
        session.outbox.push(Outgoing::Query(query.clone()));
        Some(answer)
    }
}
