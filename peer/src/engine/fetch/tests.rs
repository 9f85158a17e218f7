use d7y_identity::Identity;
use tokio::sync::watch;

use super::*;
use crate::engine::cluster::Cluster;
use crate::engine::names::Names;
use crate::engine::ranges::Ranges;
use crate::engine::seeds::Seeds;
use crate::testing::TestStore;

fn fetch_loop(store: &TestStore) -> FetchLoop {
    let seeds = Seeds::new(
        Identity::unencrypted("test"),
        String::new(),
        Vec::new(),
        watch::channel(Default::default()).1,
    );
    let origin = Arc::new(d7y_origin::Origin::new(d7y_origin::OriginConfig::default()).unwrap());
    let ranges =
        Ranges { origin, names: Arc::new(Names::new()), metrics: Arc::default(), rates: Arc::default() };
    let context = FetchContext {
        policy: d7y_peer_core::Policy { patience: Duration::from_secs(10) },
        ranges,
        download: d7y_transfer::Throttle::default(),
        identity: Identity::unencrypted("test"),
        store: store.store.clone(),
        metrics: Arc::default(),
        haves: Arc::default(),
        engaged: Arc::default(),
        cluster: Arc::new(Cluster::new("test".into(), Role::Node, Arc::new(seeds), Arc::default())),
        devices: true,
    };
    FetchLoop::new(context, mpsc::channel(1).0)
}

#[test]
fn what_settles_in_an_evicted_layer_is_not_in_the_one_opened_since() {
    let store = TestStore::new();
    let mut fetch_loop = fetch_loop(&store);
    let before = store.commit(1);
    let digest = before.digest();
    fetch_loop.apply(Command::AddLayer { layer: before.clone(), background: false });
    store.keep(&before, 0);
    store.keep(&before, 1);
    store.evict(&before);
    let after = store.commit(1);
    let (reply, mut answer) = oneshot::channel();
    fetch_loop.apply(Command::Ensure {
        layer: after.clone(),
        wanted: handle::Wanted { chunks: vec![0], lane: Lane::Demand, caller: None },
        reply,
    });

    let settled = |layer: &Arc<Layer>| Command::Settled {
        from: None,
        layer: layer.clone(),
        number: 0,
        outcome: Outcome::Kept,
    };
    fetch_loop.apply(settled(&before));
    assert!(!fetch_loop.planner.is_present(digest, 0));
    assert!(answer.try_recv().is_err(), "nobody reads a hole");
    store.keep(&after, 0);
    fetch_loop.apply(settled(&after));
    assert!(fetch_loop.planner.is_present(digest, 0));
    assert_eq!(answer.try_recv().unwrap().unwrap().uncached.len(), 0);
}

/// For up to two seconds after a layer had become whole nobody was asked for what its disk lost.
#[tokio::test]
async fn who_lets_go_of_a_layer_is_told_of_its_parents_again() {
    let store = TestStore::new();
    let mut fetch_loop = fetch_loop(&store);
    let layer = store.commit(1);
    fetch_loop.apply(Command::AddLayer { layer: layer.clone(), background: false });
    fetch_loop.context.engaged.add(&layer);
    fetch_loop.drop_whole();
    assert!(fetch_loop.context.engaged.has(&layer), "it is not whole");
    for number in 0..layer.chunk_count() {
        store.keep(&layer, number);
        fetch_loop.planner.arrived(layer.digest(), number, clock::now());
    }
    fetch_loop.drop_whole();
    assert!(fetch_loop.layers.is_empty() && !fetch_loop.context.engaged.has(&layer));
}
