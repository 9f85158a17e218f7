use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use d7y_manager_core::{
    Agent, Answer, CORDON, Cluster, Failure, Gate, Node, Now, Peer, Pod, Progress, Scope, Taint, Target,
};
use d7y_types::{Role, Sha256Digest};

/// A request of `jobs` jobs in one cluster. Each letter is a peer, and capitals are seeds. `g` and `h` have a GPU and are arm64.
struct Script {
    gate: Gate,
    cluster: Cluster,
    answers: BTreeMap<char, Answer>,
}

fn target(scope: Scope, min_share: Option<u32>, selector: &str) -> Target {
    Target { selector: selector.parse().unwrap(), min_share, ..Target::new(vec![1], scope) }
}

fn cluster(connected: &str, offline: &str) -> Cluster {
    let peer = |name: char| {
        let has_gpu = "gh".contains(name);
        let peer = Peer {
            role: if name.is_uppercase() { Role::Seed } else { Role::Node },
            is_connected: connected.contains(name),
            platform: if has_gpu { "arm64" } else { "amd64" }.into(),
            labels: (name != 'u')
                .then(|| has_gpu.then(|| ("gpu".into(), "yes".into())).into_iter().collect()),
            node: None,
        };
        (name.to_string(), peer)
    };
    let peers = Arc::new(connected.chars().chain(offline.chars()).map(peer).collect());
    Cluster { id: 1, name: "one".into(), peers, ..Cluster::default() }
}

impl Script {
    fn new(targets: Vec<Target>, connected: &str, offline: &str) -> Self {
        let gate = Gate::new(targets, Sha256Digest([7; 32]), Failure::AtOnce);
        let mut script = Self { gate, cluster: Cluster::default(), answers: BTreeMap::new() };
        script.peers(connected, offline);
        script
    }

    fn all_peers(jobs: usize, min_share: Option<u32>, connected: &str) -> Self {
        Self::new(vec![target(Scope::AllPeers, min_share, ""); jobs], connected, "")
    }

    fn peers(&mut self, connected: &str, offline: &str) {
        self.cluster = cluster(connected, offline);
        self.gate.choose(std::slice::from_ref(&self.cluster));
    }

    fn chosen(&self, job: usize) -> String {
        self.gate.chosen(job).map(|(_, name)| name.as_str()).collect()
    }

    fn report(&mut self, job: usize, peers: &str, progress: &Progress) {
        peers.chars().for_each(|name| self.gate.report(job, (1, name.into()), progress.clone()));
    }

    /// The jobs that end at this second. The time limit is 100 s.
    fn at(&mut self, second: u64) -> Vec<String> {
        let clusters = std::slice::from_ref(&self.cluster);
        let now = Now { clusters, elapsed: Duration::from_secs(second), is_overdue: second >= 100 };
        let Some(check) = self.gate.check(now) else { return Vec::new() };
        let answer = |name: &str| self.answers.get(&name.parse().unwrap()).cloned();
        let answers =
            check.into_keys().map(|peer| (answer(&peer.1).unwrap_or(Answer::HasAllBut([].into())), peer));
        let outcomes = self.gate.conclude(now, &answers.map(|(answer, peer)| (peer, answer)).collect());
        outcomes
            .iter()
            .map(|(job, it)| {
                format!("{job} {:?} {}+{}: {}", it.verdict, it.holders.seeds, it.holders.nodes, it.note)
            })
            .collect()
    }

    #[track_caller]
    fn waits(&mut self, seconds: &[u64]) {
        seconds.iter().for_each(|second| assert_eq!(self.at(*second), [""; 0], "at {second} s"));
    }
}

#[test]
fn share_counts_offline_nodes_and_the_note_names_them() {
    use Scope::{AllPeers, AllSeeds, Nodes, Share, SingleSeed};
    let short =
        "0 Failure 1+1: reached 1 of 2 peers in cluster one, and 51% are required; not reached: b (offline)";
    let table = [
        (target(AllPeers, None, ""), ["Sab", ""], "0 Success 1+2: "),
        (target(AllPeers, None, ""), ["Sa", "b"], "0 Success 1+1: not reached: b (offline)"),
        (target(AllPeers, Some(100), ""), ["a", "S"], "0 Success 0+1: not reached: S (offline)"),
        (
            target(AllPeers, None, ""),
            ["S", ""],
            "0 Success 1+0: no node is known, so only seeds were preheated",
        ),
        (
            target(AllPeers, Some(1), ""),
            ["S", ""],
            "0 Failure 1+0: reached 0 of 0 peers in cluster one, and 1% are required",
        ),
        (
            target(AllPeers, None, ""),
            ["S", "a"],
            "0 Failure 1+0: reached 0 of 1 nodes in cluster one; not reached: a (offline)",
        ),
        (target(AllPeers, Some(50), ""), ["Sa", "b"], "0 Success 1+1: not reached: b (offline)"),
        (target(AllPeers, Some(51), ""), ["Sa", "b"], short),
        (target(Share(50), None, ""), ["ab", "cd"], "0 Success 0+1: not reached: c (offline)"),
        (target(Nodes(1), Some(100), ""), ["ab", "cd"], "0 Success 0+1: "),
        (target(SingleSeed, None, ""), ["STa", "b"], "0 Success 1+0: "),
        (target(AllSeeds, None, ""), ["S", "Ta"], "0 Success 1+0: not reached: T (offline)"),
        (target(AllPeers, Some(100), "gpu"), ["Sag", "b"], "0 Success 1+1: "),
        (target(AllPeers, None, "gpu"), ["Sg", "hu"], "0 Success 1+1: not reached: h (offline), u (offline)"),
        (
            target(AllPeers, None, "gpu"),
            ["Sa", ""],
            "0 Failure 1+0: in cluster one no node matches the selector gpu",
        ),
    ];
    for (target, [connected, offline], expected) in table {
        let mut script = Script::new(vec![target.clone()], connected, offline);
        script.report(0, &script.chosen(0), &Progress::Done);
        assert_eq!(script.at(0), [expected], "{target:?} {connected} {offline}");
    }
}

#[test]
fn all_jobs_of_a_request_choose_the_same_peers_and_keep_them() {
    let mut script = Script::new(vec![target(Scope::Share(50), None, ""); 2], "Sabcdef", "");
    let first = script.chosen(0);
    assert_eq!((first.len(), &first), (3, &script.chosen(1)));
    script.peers("Sabcdefgh", "");
    assert!(script.chosen(0).len() == 4 && first.chars().all(|name| script.chosen(0).contains(name)));
}

#[test]
fn seeds_need_the_platforms_of_the_selected_nodes() {
    let (cluster, named) = (cluster("Sag", "h"), |name: &str| vec![(1, name.to_owned())]);
    let platforms = |target: Target| Vec::from_iter(target.platforms(&cluster)).join(" ");
    assert_eq!(platforms(target(Scope::SingleSeed, None, "")), "amd64 arm64");
    assert_eq!(platforms(target(Scope::SingleSeed, None, "gpu")), "arm64");
    assert_eq!(platforms(Target { named: named("a"), ..target(Scope::SingleSeed, None, "") }), "amd64");
    assert_eq!(platforms(Target { named: named("S"), ..target(Scope::SingleSeed, None, "") }), "amd64 arm64");
}

#[test]
fn a_peer_counts_only_with_the_content_of_all_jobs() {
    let mut script = Script::all_peers(2, Some(50), "ab");
    script.report(0, "a", &Progress::Done);
    script.report(1, "b", &Progress::Done);
    script.waits(&[0, 10]);
    script.report(0, "b", &Progress::Failed("disk".into()));
    script.report(1, "a", &Progress::Failed("disk".into()));
    let note = "Failure 0+0: 2 of 2 peers failed; a, b: disk; reached 0 of 2 peers in cluster one, and 50% are required";
    assert_eq!(script.at(11), [format!("0 {note}"), format!("1 {note}")]);
}

#[test]
fn a_job_that_fails_alone_ends_alone_and_does_not_wait_for_slow_peers() {
    let mut script = Script::all_peers(2, None, "ab");
    script.report(1, "a", &Progress::Failing("disk".into()));
    script.waits(&[0, 4]);
    assert_eq!(
        script.at(5),
        ["1 Failure 0+0: 1 of 2 peers failed; a: disk; peer b is still downloading, or offline"]
    );

    script.gate = Gate::new(
        vec![target(Scope::AllPeers, None, "")],
        Sha256Digest([0; 32]),
        Failure::WhenAllPeersHaveEnded,
    );
    script.peers("ab", "");
    script.report(0, "a", &Progress::Failed("disk".into()));
    script.waits(&[0, 50]);
    script.report(0, "b", &Progress::Done);
    assert_eq!(script.at(51), ["0 Failure 0+1: 1 of 2 peers failed; a: disk"]);
}

#[test]
fn a_met_share_does_not_wait_for_slow_or_dead_nodes() {
    let mut script = Script::all_peers(1, Some(50), "ab");
    script.report(0, "a", &Progress::Done);
    script.waits(&[0, 1]);
    assert_eq!(script.at(2), ["0 Success 0+1: peer b is still downloading, or offline"]);
}

#[test]
fn a_finished_node_that_goes_offline_fails_unless_it_returns_in_time() {
    let mut script = Script::all_peers(1, None, "ab");
    script.report(0, "ab", &Progress::Done);
    script.peers("a", "b");
    script.waits(&[0, 29]);
    script.cluster.outage = Some("no scheduler".into());
    script.waits(&[30, 60]);
    script.peers("a", "b");
    script.waits(&[61, 90]);
    assert_eq!(script.at(91), ["0 Failure 0+1: 1 of 2 peers failed; b: it is offline"]);
}

#[test]
fn lost_content_is_fetched_again_but_not_for_ever() {
    let mut script = Script::all_peers(1, None, "a");
    script.report(0, "a", &Progress::Done);
    script.answers.insert('a', Answer::HasAllBut([0].into()));
    script.waits(&[0, 1, 2, 3]);
    assert!(
        script.at(4)[0].starts_with("0 Failure 0+0: 1 of 1 peers failed; a: it keeps losing the content")
    );
}

#[test]
fn a_node_that_cannot_use_the_content_is_missing() {
    for (recovers, expected) in
        [(true, "0 Success 0+1: "), (false, "0 Failure 0+0: 1 of 1 peers failed; a: down")]
    {
        let mut script = Script::all_peers(1, None, "a");
        script.report(0, "a", &Progress::Done);
        script.answers.insert('a', Answer::Problem("down".into()));
        script.waits(&[0, 28]);
        script.answers.retain(|_, _| !recovers);
        assert_eq!(script.at(30), [expected]);
    }
}

#[test]
fn nothing_succeeds_while_peers_may_still_connect() {
    let mut script = Script::all_peers(1, None, "a");
    script.report(0, "a", &Progress::Done);
    script.cluster.is_settling = true;
    script.waits(&[0, 9]);
    script.peers("ab", "");
    script.waits(&[10, 99]);
    assert_eq!(script.at(100), ["0 TimedOut 0+1: peer b is still downloading, or offline"]);
}

#[test]
fn a_cluster_without_peers_fails_soon() {
    let mut script = Script::new(vec![target(Scope::SingleSeed, None, "")], "a", "");
    script.waits(&[0, 19]);
    assert!(script.at(20)[0].contains("in cluster one no seed peer is connected"));
}

#[test]
fn the_note_names_nodes_that_only_a_resource_excludes() {
    let pod = Pod { requests: [("a.io/gpu".to_owned(), 2000)].into(), ..Pod::default() };
    let target = Target { pod: Some(pod), ..target(Scope::AllPeers, Some(100), "") };
    let mut cluster = cluster("Sabcd", "");
    for (name, amount, is_tainted) in
        [("a", 2000, false), ("b", 1000, false), ("c", 0, false), ("d", 0, true)]
    {
        let (allocatable, taints) =
            ([("a.io/gpu".to_owned(), amount)].into(), Vec::from_iter(is_tainted.then(Taint::default)));
        Arc::make_mut(&mut cluster.peers).get_mut(name).unwrap().node =
            Some(Node { allocatable, taints, ..Node::default() });
    }
    let gate = Gate::new(vec![target], Sha256Digest([7; 32]), Failure::AtOnce);
    let mut script = Script { gate, cluster, answers: BTreeMap::new() };
    script.report(0, "Sa", &Progress::Done);
    assert_eq!(
        script.at(0),
        ["0 Success 1+1: left out, because they have too little of a resource: b (a.io/gpu), c (a.io/gpu)"]
    );
}

#[test]
fn nodes_count_by_their_taints_and_agents() {
    let with_pod = Target { pod: Some(Pod::default()), ..target(Scope::AllPeers, Some(100), "") };
    let by_name = target(Scope::AllPeers, Some(100), "");
    let lenient = Target { allows_absent: true, ..with_pod.clone() };
    let (passes, fails) = ("0 Success 1+1", "0 Failure 1+1");
    // Each row describes the offline Node b.
    for (target, agent, taint, expected) in [
        (&with_pod, Agent::Absent, "", fails),
        (&with_pod, Agent::Present, "gpu", passes),
        (&with_pod, Agent::Starting, "", ""),
        (&lenient, Agent::Absent, "", "0 Success 1+1: left out, because they do not run d7y: b"),
        (&lenient, Agent::Present, "", fails),
        (&by_name, Agent::Absent, "gpu", fails),
        (&by_name, Agent::Absent, "node-role.kubernetes.io/control-plane", passes),
        (&by_name, Agent::Present, "node.kubernetes.io/unreachable", fails),
        (&by_name, Agent::Present, CORDON, passes),
    ] {
        let mut script = Script::new(vec![target.clone()], "Sa", "b");
        let taints =
            Vec::from_iter((!taint.is_empty()).then(|| Taint { key: taint.into(), ..Taint::default() }));
        Arc::make_mut(&mut script.cluster.peers).get_mut("b").unwrap().node =
            Some(Node { agent, taints, ..Node::default() });
        script.report(0, "Sa", &Progress::Done);
        let ended = script.at(0).concat();
        assert!(
            ended.starts_with(expected) && ended.is_empty() == expected.is_empty(),
            "{agent:?} {taint}: {ended}"
        );
    }
}
