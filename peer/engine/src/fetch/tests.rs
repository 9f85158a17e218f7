use std::time::Duration;

use d7y_identity::Identity;
use d7y_types::Role;

use super::*;
use crate::cluster::Cluster;
use crate::content::names::Names;
use crate::content::ranges::Ranges;
use crate::pipeline::Settled;
use crate::testing::TestStore;

fn fetch_loop(store: &TestStore) -> FetchLoop {
    let origin = Arc::new(d7y_origin::Origin::new(d7y_origin::OriginConfig::default()).unwrap());
    let ranges = Ranges {
        origin,
        names: Arc::new(Names::default()),
        metrics: Arc::default(),
        rates: Arc::default(),
        with_metadata: Arc::default(),
    };
    let context = FetchContext {
        background: true,
        workers: crate::pipeline::Workers::new(Default::default()),
        policy: d7y_peer_core::Policy { patience: Duration::from_secs(10) },
        ranges,
        download: d7y_transfer::Throttle::default(),
        width: d7y_transfer::ParentWidth::new(Identity::unencrypted("test")),
        identity: Identity::unencrypted("test"),
        store: store.store.clone(),
        metrics: Arc::default(),
        haves: Arc::default(),
        engaged: context::Engaged::default(),
        cluster: Arc::new(Cluster::new(Arc::default())),
        role: Role::Node,
    };
    FetchLoop::new(Arc::new(context), &Fetcher::new().0, |_| {})
}

#[test]
fn what_settles_in_an_evicted_layer_is_not_in_the_one_opened_since() {
    let store = TestStore::new();
    let mut fetch_loop = fetch_loop(&store);
    let before = store.commit(1);
    let digest = before.digest();
    fetch_loop.apply(Command::Add(before.clone(), Interest::Engage { background: false }));
    store.keep(&before, 0);
    store.keep(&before, 1);
    store.evict(&before);
    let after = store.commit(1);
    let (reply, mut answer) = oneshot::channel();
    fetch_loop.apply(Command::Ensure {
        layer: after.clone(),
        wanted: Wanted { pieces: vec![0], kind: ReadKind::Pieces, caller: None },
        reply,
    });

    let settled = |layer: &Arc<Layer>| Command::Settled {
        from: None,
        layer: layer.clone(),
        number: 0,
        outcome: Settled::Kept,
    };
    fetch_loop.apply(settled(&before));
    assert!(!fetch_loop.core.is_present(digest, 0));
    assert!(answer.try_recv().is_err(), "nobody reads a hole");
    store.keep(&after, 0);
    fetch_loop.apply(settled(&after));
    assert!(fetch_loop.core.is_present(digest, 0));
    assert_eq!(answer.try_recv().unwrap().unwrap().uncached.len(), 0);
}

/// It was given each piece that the store refused, and so held all of a file in memory.
#[test]
fn who_wants_a_task_on_the_disk_is_answered_when_the_disk_refuses() {
    let store = TestStore::new();
    let (mut fetch_loop, layer) = (fetch_loop(&store), store.commit(1));
    let mut answers = [ReadKind::Stored(Lane::Preheat), ReadKind::Pieces].map(|kind| {
        let ((reply, answer), pieces) = (oneshot::channel(), vec![0, 1]);
        let wanted = Wanted { pieces, kind, caller: None };
        fetch_loop.apply(Command::Ensure { layer: layer.clone(), wanted, reply });
        answer
    });
    let outcome = Settled::Uncached("data".into());
    fetch_loop.apply(Command::Settled { from: None, layer: layer.clone(), number: 0, outcome });
    assert_eq!(answers[0].try_recv().unwrap().unwrap().uncached.len(), 1);
    assert!(answers[1].try_recv().is_err(), "a container takes its bytes from memory");
    assert_eq!(fetch_loop.core.readers_of(layer.digest(), 1).len(), 1);
}

/// For up to two seconds after a layer had become whole nobody was asked for what its disk lost.
#[tokio::test]
async fn who_lets_go_of_a_layer_is_told_of_its_parents_again() {
    let store = TestStore::new();
    let mut fetch_loop = fetch_loop(&store);
    let layer = store.commit(1);
    fetch_loop.apply(Command::Add(layer.clone(), Interest::Engage { background: false }));
    fetch_loop.carry_out(Action::TakeStock);
    assert!(fetch_loop.context.engaged.has(&layer), "it is not whole");
    for number in 0..layer.chunk_count() {
        store.keep(&layer, number);
        fetch_loop.apply(Command::Settled {
            from: None,
            layer: layer.clone(),
            number,
            outcome: Settled::Kept,
        });
    }
    fetch_loop.carry_out(Action::TakeStock);
    assert!(fetch_loop.entries.is_empty() && !fetch_loop.context.engaged.has(&layer));
}
