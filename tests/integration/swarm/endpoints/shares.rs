//! Limits that several share: the cluster's budget at an origin, and the rates, quotas and priorities of applications.
//!
//! Times are checked from below only: a busy machine cannot make a limit look broken.

use std::num::NonZeroU64;
use std::time::{Duration, Instant};

use d7y_chassis::ByteSize;
use d7y_origin::Origin;
use d7y_origin::testing::FakeRegistry;
use d7y_peer::{Config, Role};
use d7y_types::OriginBudget;
use futures_util::future::join_all;
use serde_json::{Value, json};

use super::site::Site;
use crate::blob_requests;
use crate::daemon::Scheduler;
use crate::files::content;
use crate::layer::TestLayer;
use crate::rig::{fallback_after, loopback_origin};

const MIB: usize = 1 << 20;

async fn scheduler_with(site: &Site, mut budget: Value) -> Scheduler {
    budget["host"] = json!(site.http);
    Scheduler::start_with(|config| config.origin_budgets = vec![serde_json::from_value(budget).unwrap()])
        .await
}

fn applications(list: Value) -> impl Fn(&mut Config) {
    move |config| config.applications = serde_json::from_value(list.clone()).unwrap()
}

/// Files of which none has a piece of another.
fn serve_distinct(site: &Site, names: impl IntoIterator<Item = String>, bytes: usize) {
    for (number, name) in (1..).zip(names) {
        site.serve(&name, content(bytes).into_iter().map(|byte| byte ^ number).collect());
    }
}

async fn timed<T>(work: impl Future<Output = T>) -> Duration {
    let began = Instant::now();
    work.await;
    began.elapsed()
}

#[tokio::test(flavor = "multi_thread")]
async fn three_nodes_together_ask_an_origin_no_more_often_than_its_budget_says() {
    let site = Site::start().await;
    let scheduler = scheduler_with(&site, json!({"requestsPerSecond": 20})).await;
    let names = ["a", "b", "c"];
    let nodes = join_all(names.map(|name| site.join(&scheduler, name, |_| {}))).await;
    serve_distinct(&site, names.iter().flat_map(|name| (0..10).map(move |n| format!("{name}/{n}.bin"))), 100);
    let get = |name| {
        format!(
            "seq -f $HTTP/{name}/%g.bin 0 9 | d7y get --peer {name}.yaml -i - -o {name}.out; diff -r {name}.out www/{name}"
        )
    };
    let scripts = [
        get("a"),
        get("b"),
        "for n in $(seq 0 9); do curl -fs $HTTP/c/$n.bin | cmp - www/c/$n.bin; done".into(),
    ];
    let took = timed(join_all(
        scripts.iter().zip([None, None, Some(&nodes[2])]).map(|(script, proxy)| site.sh(proxy, script)),
    ))
    .await;
    let requests = site.asked(".bin").await.len();
    assert!(requests >= 60 && requests as f64 <= 3.0 + 20.0 * took.as_secs_f64(), "{requests} in {took:?}");
    nodes[0].wait_for_metric("d7y_peer_origin_budget_wait_seconds_total", 0.001).await;
}

/// The last file waits longer than a seed may get nothing before it offers its lease.
#[tokio::test(flavor = "multi_thread")]
async fn two_seeds_share_the_bytes_of_a_budget_and_neither_takes_the_wait_for_a_fault() {
    let site = Site::start().await;
    let scheduler = scheduler_with(&site, json!({"bytesPerSecond": "2MiB", "connections": 1})).await;
    let roles = [("left", Role::Seed), ("right", Role::Seed), ("node", Role::Node)];
    let peers =
        join_all(roles.map(|(name, role)| site.join(&scheduler, name, move |config| config.role = role)))
            .await;
    serve_distinct(&site, (0..6).map(|n| format!("m/{n}.bin")), 2 * MIB);
    let took = timed(site.sh(None, "d7y get --peer node.yaml -r $HTTP/m/ -o out; diff -r out www/m")).await;
    // Each seed may owe its last part of an answer.
    assert!(took >= Duration::from_secs(5), "{took:?}");
    assert_eq!(site.sent(".bin").await, 12 * MIB);
    for peer in &peers {
        assert_eq!(peer.metric("d7y_peer_lease_handovers_total").await, 0.0);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_connection_is_free_when_its_peer_dies_and_nobody_waits_for_a_scheduler_that_is_gone() {
    for peer_dies in [true, false] {
        let site = Site::start().await;
        let scheduler = scheduler_with(&site, json!({"connections": 1})).await;
        let slow = site.join(&scheduler, "slow", |_| {}).await;
        let _next = site.join(&scheduler, "next", |_| {}).await;
        site.serve("whole/long", content(16 * MIB));
        site.serve("short", content(1000));
        let of_host = |name| format!("{name}{{host=\"{}\"}}", site.http);
        // The peer goes on by itself, for four minutes.
        let begin = "d7y get --peer slow.yaml --rate 64KiB $HTTP/whole/long & echo $! > pid";
        site.sh(None, &format!("({begin}) >/dev/null 2>&1")).await;
        scheduler.wait_for_metric(&of_host("budget_connections"), 1.0).await;
        site.sh(None, "kill $(cat pid)").await;
        let ending = async {
            scheduler.wait_for_metric(&of_host("budget_waiting_peers"), 1.0).await;
            assert!(site.asked("GET /short").await.is_empty());
            if peer_dies {
                slow.crash().await;
                return (Some(scheduler), None);
            }
            drop(scheduler);
            (None, Some(slow))
        };
        tokio::join!(site.sh(None, "d7y get --peer next.yaml $HTTP/short; cmp short www/short"), ending);
    }
}

/// From the origin, and then from a peer that has all of it.
#[tokio::test(flavor = "multi_thread")]
async fn the_files_of_an_application_share_its_rate_through_either_endpoint() {
    let site = Site::start().await;
    serve_distinct(&site, ["a.bin", "b.bin"].map(String::from), 4 * MIB);
    let limited = applications(json!([{"name": "batch", "rate": "4MiB"}]));
    let first = site.peer("first", &[], &limited).await;
    let second = site.peer("second", &[&first], &limited).await;
    for (name, peer) in [("first", &first), ("second", &second)] {
        let get =
            format!("d7y get --peer {name}.yaml --application batch $HTTP/a.bin -o - | cmp - www/a.bin");
        let curl = "curl -fsH 'X-Dragonfly-Application: batch' $HTTP/b.bin | cmp - www/b.bin";
        let took = timed(async { tokio::join!(site.sh(None, &get), site.sh(Some(peer), curl)) }).await;
        assert!(took >= Duration::from_millis(1700), "{name}: {took:?}");
    }
    assert_eq!(site.sent(".bin").await, 8 * MIB);
}

/// Files that the seed has, and files that it passes on while it reads them.
#[tokio::test(flavor = "multi_thread")]
async fn what_is_sent_keeps_to_the_rate_of_its_application_and_to_that_of_each_task() {
    let cases = [
        (json!([{"name": "batch", "uploadRate": "2MiB"}]), 0, "seed"),
        (json!([{"name": "batch", "uploadRate": "2MiB"}]), 0, "one"),
        (json!([]), 1, "seed"),
    ];
    let check = async |(list, of_each, first): (Value, u64, &str)| {
        let site = Site::start().await;
        serve_distinct(&site, (0..2).map(|n| format!("m/{n}.bin")), 2 * MIB);
        let limited = |config: &mut Config| {
            applications(list.clone())(config);
            (config.rates.task_upload, config.rates.back_to_source) =
                (ByteSize::mib(of_each), ByteSize::mib(8));
        };
        let _peers = site.swarm(limited).await;
        let get = |at| {
            format!(
                "d7y get --peer {at}.yaml --application batch -r $HTTP/m/ -o {at}.out; diff -r {at}.out www/m"
            )
        };
        if first == "seed" {
            site.sh(None, &get("seed")).await;
        }
        let took = timed(site.sh(None, &get("one"))).await;
        assert!(took >= Duration::from_millis(1900), "{list}, {first} first: {took:?}");
        assert_eq!(site.sent(".bin").await, 4 * MIB);
    };
    join_all(cases.map(check)).await;
}

/// The slow one would take half a minute.
#[tokio::test(flavor = "multi_thread")]
async fn a_file_that_is_sent_slowly_holds_up_no_urgent_one_on_its_connection() {
    let site = Site::start().await;
    site.serve("slow", content(32 * MIB));
    site.serve("other", content(MIB));
    let first = site.peer("first", &[], applications(json!([{"name": "batch", "uploadRate": "1MiB"}]))).await;
    let second = site.peer("second", &[&first], |_| {}).await;
    let slow = |at| format!("d7y get --peer {at}.yaml --application batch $HTTP/slow -o /dev/null");
    site.sh(None, &format!("{}; d7y get --peer first.yaml $HTTP/other", slow("first"))).await;
    site.sh(None, &format!("({} & echo $! > pid) >/dev/null 2>&1", slow("second"))).await;
    second.wait_for_metric("d7y_peer_received_bytes_total", 1.0).await;
    site.sh(
        None,
        "d7y get --peer second.yaml --priority high $HTTP/other -o - | cmp - www/other; kill $(cat pid)",
    )
    .await;
    assert_eq!(site.sent("other").await, MIB);
    assert!(second.metric("d7y_peer_received_bytes_total").await < (32 * MIB) as f64);
}

/// Taking turns, the short one would end long before the other.
#[tokio::test(flavor = "multi_thread")]
async fn a_client_of_the_proxy_with_a_low_priority_lets_a_longer_download_end_first() {
    let site = Site::start().await;
    serve_distinct(&site, ["long.bin".into()], 20 * MIB);
    site.serve("short.bin", content(7 * MIB).into_iter().rev().collect());
    let first = site.peer("first", &[], |config| config.rates.upload = ByteSize::mib(6)).await;
    let second = site.peer("second", &[&first], |_| {}).await;
    site.sh(None, "for name in long short; do d7y get --peer first.yaml $HTTP/$name.bin -o /dev/null; done")
        .await;
    let script = "(curl -fsO $HTTP/long.bin; echo long) & until test -s long.bin; do sleep 0.05; done
        curl -fsOH 'X-Dragonfly-Priority: 1' $HTTP/short.bin; echo short; wait
        cmp long.bin www/long.bin; cmp short.bin www/short.bin";
    assert_eq!(site.sh(Some(&second), script).await, "long\nshort");
    assert_eq!(site.sent(".bin").await, 27 * MIB);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_application_is_listed_and_one_that_no_limit_knows_is_told_once() {
    let site = Site::start().await;
    serve_distinct(&site, (0..3).map(|n| format!("m/{n}.bin")), 100);
    let _node = site.peer("node", &[], applications(json!([{"name": "batch", "rate": "1GiB"}]))).await;
    let script = r#"for name in batch bacth ''; do
            d7y get --peer node.yaml --application "$name" -r $HTTP/m/ -o out 2>&1 | grep -c 'no limits apply.*only batch' || true
        done; d7y task ls --peer node.yaml | grep -c ' bacth '"#;
    assert_eq!(site.sh(None, script).await, "0\n1\n0\n3");
}

/// Asked past the swarm, the origin would have the client in the same line a second time.
#[tokio::test(flavor = "multi_thread")]
async fn a_client_of_the_proxy_waits_with_the_swarm_for_a_budget() {
    let site = Site::start().await;
    let scheduler = scheduler_with(&site, json!({"connections": 1})).await;
    let _slow = site.join(&scheduler, "slow", |_| {}).await;
    let next = site.join(&scheduler, "next", fallback_after(Duration::from_secs(5))).await;
    site.serve("whole/long", content(16 * MIB));
    site.serve("short.bin", content(100_000));
    site.sh(None, "(d7y get --peer slow.yaml --rate 64KiB $HTTP/whole/long & echo $! > pid) >/dev/null 2>&1")
        .await;
    scheduler.wait_for_metric(&format!("budget_connections{{host=\"{}\"}}", site.http), 1.0).await;
    let waits = "kill $(cat pid); curl -sm 4 $HTTP/short.bin -o got || echo $?";
    assert_eq!(site.sh(Some(&next), waits).await, "28");
    assert_eq!(next.metric("d7y_peer_hedged_downloads_total").await, 0.0);
}

/// `d7y get` asks anew for each of them four times a second.
#[tokio::test(flavor = "multi_thread")]
async fn eight_files_side_by_side_have_the_rate_of_one() {
    let site = Site::start().await;
    serve_distinct(&site, (0..8).map(|n| format!("m/{n}.bin")), MIB);
    let first = site.peer("first", &[], |_| {}).await;
    let _second =
        site.peer("second", &[&first], applications(json!([{"name": "batch", "rate": "4MiB"}]))).await;
    let get = |at| {
        format!(
            "d7y get --peer {at}.yaml --application batch -r $HTTP/m/ -o {at}.out; diff -r {at}.out www/m"
        )
    };
    site.sh(None, &get("first")).await;
    let took = timed(site.sh(None, &get("second"))).await;
    assert!(took >= Duration::from_millis(1900), "{took:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_blob_that_a_container_waits_for_is_read_again_past_the_line() {
    let registry = FakeRegistry::start().await;
    let reference = TestLayer::random(3, 50_000).push(&registry);
    let origin = Origin::new(loopback_origin()).unwrap();
    let (host, connections) = (reference.registry.clone(), NonZeroU64::new(1));
    origin.budgets().set(vec![OriginBudget {
        host,
        requests_per_second: None,
        bytes_per_second: None,
        connections,
    }]);
    let again = origin.for_containers();
    tokio::select! {
        _ = origin.open_blob(&reference, 0) => panic!("nobody has granted a connection"),
        opened = again.open_blob(&reference, 0) => drop(opened.unwrap()),
    }
    assert_eq!(blob_requests(&registry), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_application_makes_room_among_its_own_files() {
    let site = Site::start().await;
    serve_distinct(&site, ["other", "1", "2", "3", "4"].map(String::from), 2 * MIB);
    site.serve("large.bin", content(6 * MIB));
    let with_quota = |config: &mut Config| {
        applications(json!([{"name": "batch", "quota": "5MiB"}]))(config);
        config.store.limit = ByteSize::mib(8);
    };
    let node = site.peer("node", &[], with_quota).await;
    for (script, held) in [
        ("d7y get --peer node.yaml $HTTP/other; get $HTTP/1; get $HTTP/2; get $HTTP/3", "2 3 other"),
        ("d7y task pin --peer node.yaml $HTTP/2; get $HTTP/4", "2 4 other"),
        ("get $HTTP/large.bin 2>&1 | grep quota >&2; cmp large.bin www/large.bin", "2 4 other"),
    ] {
        let get = r#"get() { d7y get --peer node.yaml --application batch "$@"; }"#;
        let list = r"d7y task ls --peer node.yaml | sed -n 's,^http.*/\([^ ]*\) .*,\1,p' | sort | xargs";
        assert_eq!(site.sh(None, &format!("{get}; {script}; {list}")).await, held, "{script}");
    }
    let passed = site.curl(&node, "-H 'X-Dragonfly-Application: batch' $HTTP/large.bin").await;
    assert_eq!(passed, "200 d7y; fwd=bypass; detail=too-large");
}

/// No timer is on time to the nanosecond.
#[tokio::test(flavor = "multi_thread")]
async fn a_peer_that_sheds_begins_only_what_is_urgent_and_gives_what_it_has() {
    let site = Site::start().await;
    serve_distinct(&site, ["a.bin", "b.bin", "c.bin"].map(String::from), 100_000);
    let overloaded = |config: &mut Config| {
        applications(json!([{"name": "serving", "priority": "high"}]))(config);
        config.shedding.delay = "1ns".parse().unwrap();
    };
    let node = site.peer("node", &[], overloaded).await;
    node.wait_for_metric("d7y_peer_shed_priorities", 2.0).await;
    let get = "d7y get --peer node.yaml";
    let waits = format!(
        "{get} --priority high $HTTP/a.bin; {get} $HTTP/a.bin; {get} --timeout 2s $HTTP/b.bin 2> said || echo $?
        grep -c 'CPU is overloaded' said"
    );
    assert_eq!(site.sh(None, &waits).await, "3\n1");
    let serving = "-H 'X-Dragonfly-Application: serving'";
    for (args, expected) in [
        ("$HTTP/a.bin".to_owned(), "200 d7y; hit"),
        ("$HTTP/b.bin".to_owned(), "503"),
        (format!("{serving} -H 'X-Dragonfly-Priority: 3' $HTTP/b.bin"), "503"),
        (format!("{serving} -H 'X-Dragonfly-Priority: 6' $HTTP/c.bin"), "200 d7y; fwd=miss; stored"),
    ] {
        assert_eq!(site.curl(&node, &args).await, expected, "{args}");
    }
    assert_eq!(site.sent("b.bin").await, 0);
}
