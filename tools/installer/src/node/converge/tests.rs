//! Seeded histories of a small cluster. The agents' steps interleave, and setup takes time.

use std::collections::BTreeSet;

use super::*;

const TIMES: Times =
    Times { check_interval: Duration::from_secs(120), warm_up_timeout: Duration::from_secs(600) };
const PARALLEL: usize = 2;
/// Setup fails on each node with this revision.
const BAD: u32 = 666;
const HOUR: Duration = Duration::from_secs(3600);

#[derive(Default)]
struct Node {
    agent: Option<(Converger, Duration)>,
    revision: u32,
    due: Duration,
    /// What the agent has read for its next step. Other agents may act in between.
    facts: Option<Facts>,
    is_setting_up: bool,
    is_settled: bool,
    is_warm: bool,
    state: Option<State>,
    /// The revision and the manager's address.
    installed: Option<(u32, u32)>,
    is_selected: bool,
    is_down: bool,
    has_startup_taint: bool,
    is_closed: bool,
    is_full: bool,
    cannot_start: bool,
    keeps_taint: bool,
    runs: usize,
}

#[derive(Default)]
struct Cluster {
    seed: u64,
    now: Duration,
    nodes: Vec<Node>,
    leases: Vec<Lease>,
    address: u32,
    is_manager_down: bool,
}

impl Node {
    fn is_broken(&self) -> bool {
        self.is_selected && self.is_down
    }

    fn restart_agent(&mut self, revision: u32, now: Duration) {
        (self.agent, self.facts, self.revision, self.due) = (None, None, revision, now);
        (self.is_setting_up, self.is_settled, self.is_warm) = (false, false, false);
    }
}

impl Cluster {
    fn new(seed: u64) -> Self {
        Self { seed, nodes: (0..6).map(|_| Node::default()).collect(), ..Self::default() }
    }

    fn installed(seed: u64) -> Self {
        let mut cluster = Self::new(seed);
        cluster.run(HOUR);
        cluster
    }

    fn below(&mut self, limit: u64) -> u64 {
        self.seed = self.seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.seed >> 33) % limit
    }

    fn roll_out(&mut self, revision: u32) {
        self.nodes.iter_mut().for_each(|node| node.restart_agent(revision, self.now));
    }

    fn run(&mut self, time: Duration) {
        let end = self.now + time;
        while let Some(at) = (0..self.nodes.len()).min_by_key(|at| self.nodes[*at].due)
            && self.nodes[at].due <= end
        {
            self.now = self.now.max(self.nodes[at].due);
            let took = self.act(at) + Duration::from_millis(1 + self.below(50));
            self.nodes[at].due = self.now + took;
        }
        self.now = end;
    }

    fn act(&mut self, at: usize) -> Duration {
        let node = &mut self.nodes[at];
        let seat = Seat { node: at.to_string(), revision: node.revision.to_string(), parallel: PARALLEL };
        let (mut agent, began) = node.agent.take().unwrap_or((Converger::new(seat, TIMES), self.now));
        let (now, mut took) = (self.now - began, Duration::ZERO);
        if std::mem::take(&mut node.is_setting_up) {
            agent.note_run(self.set_up(at), now);
        } else if let Some(facts) = node.facts.take() {
            let step = agent.next(&facts, now);
            took = self.carry_out(at, step, (&mut agent, now));
        } else {
            let Node { has_startup_taint, is_closed, is_warm, .. } = *node;
            let (is_broken, leases) = (node.is_broken(), self.leases.clone());
            let installed_revision = node.installed.map(|(revision, _)| revision.to_string());
            node.facts =
                Some(Facts { installed_revision, has_startup_taint, is_closed, is_broken, is_warm, leases });
        }
        self.nodes[at].agent = Some((agent, began));
        took
    }

    fn carry_out(&mut self, at: usize, step: Step, (agent, now): (&mut Converger, Duration)) -> Duration {
        let (host, version) = (self.inspect(at), [self.below(1 << 30).to_string(), String::new()]);
        let node = &mut self.nodes[at];
        match step {
            Step::Inspect => agent.note_inspection(host, now),
            Step::SetUp { .. } => {
                node.is_setting_up = true;
                return Duration::from_secs(8);
            }
            Step::StandDown => node.is_selected = false,
            Step::BeginWarmUp => node.is_warm = true,
            Step::RemoveStartupTaint if node.keeps_taint => agent.note_refusal("refused".into()),
            Step::RemoveStartupTaint => node.has_startup_taint = false,
            Step::Close | Step::Open => node.is_closed = step == Step::Close,
            Step::CreateLease(name) if self.leases.iter().any(|lease| lease.name == name) => {}
            Step::CreateLease(name) => {
                self.leases.push(Lease { name, holder: at.to_string(), failed_revision: None, version });
            }
            Step::DeleteLease(lease) => self.leases.retain(|other| *other != lease),
            Step::MarkFailed(lease) => {
                let marked = self.leases.iter_mut().filter(|other| **other == lease);
                marked.for_each(|lease| lease.failed_revision = Some(node.revision.to_string()));
            }
            Step::Rest(state, _, wait) => {
                node.state = Some(state);
                return wait.unwrap_or(Duration::from_secs(20));
            }
        }
        Duration::ZERO
    }

    fn differs(&self, at: usize) -> bool {
        let node = &self.nodes[at];
        node.installed != Some((node.revision, self.address)) || node.is_down || !node.is_selected
    }

    fn inspect(&self, at: usize) -> Host {
        let node = &self.nodes[at];
        match self.differs(at) {
            true if node.is_full => Host::Blocked("full".into()),
            true if node.installed.is_none() && self.is_manager_down => Host::Waiting("manager".into()),
            true => Host::Differs { restarts_runtime: !node.is_selected },
            false if node.is_settled => Host::Matches { is_member: !self.is_manager_down },
            false => Host::Unsettled,
        }
    }

    fn set_up(&mut self, at: usize) -> Run {
        let (has_changed, node) = (self.differs(at), &mut self.nodes[at]);
        node.runs += usize::from(has_changed);
        if has_changed && (node.cannot_start || node.revision == BAD) {
            return Run { error: Some("failed".into()), has_changed, is_disruptive: false };
        }
        let is_disruptive = !std::mem::replace(&mut node.is_selected, true);
        (node.installed, node.is_down, node.is_settled) = (Some((node.revision, self.address)), false, true);
        Run { error: None, has_changed, is_disruptive }
    }

    fn disturb(&mut self) {
        let (at, kind, now) = (self.below(self.nodes.len() as u64) as usize, self.below(13), self.now);
        let node = &mut self.nodes[at];
        match kind {
            0 => node.restart_agent(node.revision, now),
            // The agent's probe ends its rest.
            1 => (node.is_down, node.due) = (true, now),
            2 => node.is_full ^= true,
            3 => node.cannot_start ^= true,
            4 => node.has_startup_taint = true,
            5 => node.keeps_taint ^= true,
            6 => node.is_closed ^= true,
            7 => self.address += 1,
            8 => self.is_manager_down ^= true,
            9 => drop(self.leases.pop()),
            10 => self.roll_out(BAD),
            11 => self.roll_out(now.as_secs() as u32 % 3),
            _ => {
                *node = Node { revision: node.revision, has_startup_taint: at % 2 == 0, ..Node::default() };
                self.leases.retain(|lease| lease.holder != at.to_string());
            }
        }
    }

    fn states(&self) -> Vec<State> {
        self.nodes.iter().filter_map(|node| node.state).collect()
    }

    fn is_right(&self) -> bool {
        let is_open = |node: &Node| !node.is_closed && !node.has_startup_taint;
        self.states() == [State::Ready; 6]
            && self.leases.is_empty()
            && self.nodes.iter().enumerate().all(|(at, node)| is_open(node) && !self.differs(at))
    }
}

#[test]
fn every_node_converges_once_the_faults_end() {
    for seed in 0..300 {
        let mut cluster = Cluster::new(seed);
        for _ in 0..30 {
            cluster.disturb();
            let longest = [1, 20, 400][cluster.below(3) as usize];
            let time = Duration::from_millis(cluster.below(longest * 1000));
            cluster.run(time);
        }
        for node in &mut cluster.nodes {
            (node.is_full, node.cannot_start, node.keeps_taint) = (false, false, false);
        }
        cluster.is_manager_down = false;
        if cluster.nodes[0].revision == BAD {
            cluster.roll_out(1);
        }
        cluster.run(HOUR + TIMES.check_interval * 5);
        assert!(cluster.is_right(), "seed {seed}: {:?} {:?}", cluster.states(), cluster.leases);
    }
}

#[test]
fn changes_reach_only_so_many_nodes_at_once() {
    for seed in 0..20 {
        let mut cluster = Cluster::new(seed);
        for change in 0..2 {
            cluster.address = change;
            for _ in 0..400 {
                cluster.run(Duration::from_secs(1));
                let changing = (0..6).filter(|at| cluster.nodes[*at].is_setting_up && cluster.differs(*at));
                assert!(changing.count() <= PARALLEL, "seed {seed}");
            }
            assert!(cluster.is_right(), "seed {seed}: {:?}", cluster.states());
        }
    }
}

#[test]
fn a_bad_upgrade_stops_at_its_first_nodes_which_retry_ever_more_slowly() {
    for seed in 0..20 {
        let mut cluster = Cluster::installed(seed);
        cluster.nodes.iter_mut().for_each(|node| node.runs = 0);
        cluster.roll_out(BAD);
        cluster.run(HOUR);
        let runs: Vec<_> = cluster.nodes.iter().map(|node| node.runs).filter(|runs| *runs > 0).collect();
        assert!(
            runs.len() == PARALLEL && runs.iter().all(|runs| (10..20).contains(runs)),
            "{seed}: {runs:?}"
        );
        let states = BTreeSet::from_iter(cluster.states().iter().map(|state| state.reason()));
        assert_eq!(states, ["Failed", "Halted"].map(String::from).into());
    }
}

#[test]
fn nodes_that_are_too_full_hold_up_no_other() {
    let mut cluster = Cluster::new(0);
    cluster.nodes[..3].iter_mut().for_each(|node| (node.is_full, node.has_startup_taint) = (true, true));
    cluster.run(TIMES.check_interval);
    assert_eq!(cluster.states(), [[State::Failed; 3], [State::Ready; 3]].concat());
    assert!(
        cluster.nodes.iter().all(|node| !node.has_startup_taint && node.runs == usize::from(!node.is_full))
    );
}

#[test]
fn broken_nodes_close_and_then_open_without_d7y() {
    let mut cluster = Cluster::installed(0);
    for node in &mut cluster.nodes {
        (node.is_down, node.cannot_start, node.due) = (true, true, cluster.now);
    }
    cluster.run(Duration::from_secs(1));
    assert!(cluster.nodes.iter().all(|node| node.is_closed));
    cluster.run(STAND_DOWN_AFTER * 2);
    assert!(cluster.nodes.iter().all(|node| !node.is_closed && !node.is_selected));
    assert_eq!(cluster.states(), [State::Failed; 6]);
}

#[test]
fn a_failed_repair_halts_no_other_node_even_after_a_reboot() {
    let mut cluster = Cluster::installed(0);
    (cluster.nodes[0].is_selected, cluster.nodes[0].cannot_start) = (false, true);
    cluster.nodes[0].restart_agent(0, cluster.now);
    cluster.run(HOUR);
    cluster.nodes[1] = Node::default();
    cluster.run(TIMES.check_interval);
    assert_eq!(cluster.states()[..2], [State::Failed, State::Ready]);
}

#[test]
fn restarts_of_containerd_become_rare_and_delay_no_other_repair() {
    let mut cluster = Cluster::installed(0);
    cluster.nodes[0].runs = 0;
    while cluster.nodes[0].runs < 4 {
        cluster.nodes[0].is_selected = false;
        cluster.run(TIMES.check_interval);
    }
    cluster.address += 1;
    cluster.run(TIMES.check_interval * 2);
    assert!(cluster.is_right(), "{:?}", cluster.states());
    cluster.nodes[0].is_selected = false;
    cluster.run(TIMES.check_interval);
    assert!(!cluster.nodes[0].is_selected);
}

#[test]
fn a_failure_is_reported_however_long_the_inspection_takes() {
    let seat = Seat { node: "0".into(), revision: "0".into(), parallel: 1 };
    let mut agent = Converger::new(seat, TIMES);
    agent.note_run(Run { error: Some("doctor".into()), ..Run::default() }, Duration::ZERO);
    agent.note_inspection(Host::Unsettled, HOUR);
    assert!(matches!(agent.next(&Facts::default(), HOUR), Step::Rest(State::Unhealthy, ..)));
}

#[test]
fn a_node_without_its_cluster_is_not_ready() {
    let mut cluster = Cluster::installed(0);
    cluster.is_manager_down = true;
    cluster.run(TIMES.check_interval * 2);
    assert_eq!(cluster.states(), [State::Disconnected; 6]);
}
