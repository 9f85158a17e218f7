//! The cluster under test: a manager, a scheduler, a seed and two nodes.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

use super::order::Member;
use d7y_rig::cluster::{Cluster, D7yNode, Extra};
use d7y_rig::host::Link;
use d7y_rig::lab::Lab;
use d7y_rig::metrics::Samples;
use d7y_rig::service::Service;

/// How long a daemon may take to exit after SIGTERM, and the cluster to reconnect afterwards.
const DEADLINE: Duration = Duration::from_secs(60);
/// Longer than the default heartbeat interval of 5 s, so that every peer sends one.
const HEARTBEAT_WINDOW: Duration = Duration::from_secs(6);
/// The seed and the peers of both nodes.
const PEERS: u64 = 3;

pub struct Site {
    pub cluster: Cluster,
    pub nodes: [D7yNode; 2],
}

impl Site {
    pub fn start(lab: &Lab) -> Result<Self> {
        let cluster = Cluster::managed(lab, Link(None))?;
        // Without background fetches and access traces, a file stays unfetched until a container reads it.
        let extra = Extra { snapshotter: vec!["--set=trace.window=0s".into()], ..Extra::on_demand() };
        let node = |name| cluster.node(lab, name, Link(None), &extra);
        let nodes = [node("node1")?, node("node2")?];
        Ok(Self { cluster, nodes })
    }

    /// Stops a daemon with SIGTERM, as systemd does.
    pub fn stop(&mut self, member: Member) -> Result<()> {
        let daemon = &self.service(member)?.daemon;
        ensure!(daemon.ended().is_none(), "{member} exited before its upgrade:\n{}", daemon.log_tail());
        let status = daemon.stop(DEADLINE)?;
        ensure!(status.success(), "{member} did not stop cleanly ({status}):\n{}", daemon.log_tail());
        Ok(())
    }

    /// Starts a stopped daemon from the lab's current programs.
    pub fn restart(&mut self, lab: &Lab, member: Member) -> Result<()> {
        let service = self.service(member)?;
        service.restart(lab)?;
        let program = std::fs::read_link(format!("/proc/{}/exe", service.daemon.pid()))?;
        ensure!(program.starts_with(&lab.places.binaries), "{member} still runs {}", program.display());
        Ok(())
    }

    /// Waits until all peers have a scheduler session and each node's peer holds the FUSE descriptor. Without systemd, only
    /// the peer keeps that descriptor open while the snapshotter restarts.
    pub fn wait_ready(&self) -> Result<()> {
        let wait_for = |service: &Service, name: &str, at_least: u64| {
            let is_reached = || metric(service, name).is_ok_and(|value| value >= at_least);
            let waited = service.daemon.wait_ready(DEADLINE, is_reached);
            waited.with_context(|| format!("{name} did not reach {at_least}"))
        };
        wait_for(&self.cluster.scheduler, "d7y_scheduler_peers", PEERS)?;
        self.nodes.iter().try_for_each(|node| {
            wait_for(&node.peer.service, "d7y_peer_parked_descriptors", 1)?;
            node.await_containerd(DEADLINE)
        })
    }

    pub fn watch_sessions(&self) -> Result<SessionWatch<'_>> {
        let scheduler = &self.cluster.scheduler;
        Ok(SessionWatch { scheduler, ended: metric(scheduler, SESSIONS_ENDED)?, began: Instant::now() })
    }

    fn service(&mut self, member: Member) -> Result<&mut Service> {
        let [node1, node2] = &mut self.nodes;
        Ok(match member {
            Member::Manager => {
                &mut self.cluster.manager.as_mut().context("the cluster has no manager")?.service
            }
            Member::Scheduler => &mut self.cluster.scheduler,
            Member::Seed => &mut self.cluster.seed.service,
            Member::Node1Peer => &mut node1.peer.service,
            Member::Node1Snapshotter => &mut node1.snapshotter,
            Member::Node2Peer => &mut node2.peer.service,
            Member::Node2Snapshotter => &mut node2.snapshotter,
        })
    }
}

const SESSIONS_ENDED: &str = "d7y_scheduler_sessions_ended_total";

/// Detects a scheduler that drops peers of another version. Dropped peers rejoin at once, so reads do not show it.
pub struct SessionWatch<'a> {
    scheduler: &'a Service,
    ended: u64,
    began: Instant,
}

impl SessionWatch<'_> {
    pub fn ensure_none_ended(self) -> Result<()> {
        std::thread::sleep(HEARTBEAT_WINDOW.saturating_sub(self.began.elapsed()));
        let ended = metric(self.scheduler, SESSIONS_ENDED)?.saturating_sub(self.ended);
        ensure!(ended == 0, "{ended} scheduler sessions ended:\n{}", self.scheduler.daemon.log_tail());
        Ok(())
    }
}

fn metric(service: &Service, name: &str) -> Result<u64> {
    Ok(Samples::of(service.address())?.sum(name, &[]) as u64)
}
