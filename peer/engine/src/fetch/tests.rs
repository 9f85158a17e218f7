use d7y_chassis::{Shutdown, ShutdownConfig, Tasks};
use d7y_identity::Identity;
use d7y_origin::{Origin, OriginConfig};

use super::*;
use crate::cluster::Cluster;
use crate::cluster::seeds::SeedBook;
use crate::config::{EngineConfig, EngineParts};
use crate::origin::OriginReads;
use crate::pipeline::Settled;
use crate::testing::TestStore;
use crate::trust::{Trust, TrustConfig};

fn fetch_loop(store: &TestStore) -> FetchLoop {
    let (identity, keys) = (Identity::unencrypted("test"), tempfile::tempdir().unwrap());
    let trust = TrustConfig {
        signing_key: "",
        signing_key_file: &keys.path().join("index.key"),
        public_keys: &[],
        files_of_anybody: false,
        published: &[],
    };
    let discovered = watch::channel(Default::default()).1;
    let parts = EngineParts {
        config: EngineConfig {
            seed: false,
            reachable: false,
            background: true,
            origin_fallback_after: Duration::from_secs(10),
            zstd_level: 1,
            layer_connections: None,
            asks_for_tickets: true,
            proof_lifetime: Duration::from_secs(60),
        },
        trust: Arc::new(Trust::set_up(&trust, identity.clone(), keys.path()).unwrap()),
        origin: Arc::new(Origin::new(OriginConfig::default()).unwrap()),
        cluster: Arc::new(Cluster::new(Arc::default())),
        seeds: Arc::new(SeedBook::new(identity.clone(), "test:4000".into(), Vec::new(), discovered)),
        metrics: Arc::default(),
        rates: Arc::default(),
        tasks: Tasks::new(Shutdown::new(ShutdownConfig::default())),
        identity,
    };
    let context = FetchContext::new(&parts, &OriginReads::new(&store.store, &parts), Fetcher::new().0);
    FetchLoop::new(context, Box::new(|_, _| {}))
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
    fetch_loop.apply(Command::EnsureFetched {
        task: after.clone(),
        wanted: Wanted { pieces: vec![0], kind: ReadKind::Pieces, caller: None },
        reply,
    });

    let settled = |task: &Arc<StoredTask>| Command::Settled {
        from: None,
        task: task.clone(),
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
    let (mut fetch_loop, task) = (fetch_loop(&store), store.commit(1));
    let mut answers = [ReadKind::Stored(Lane::Preheat), ReadKind::Pieces].map(|kind| {
        let ((reply, answer), pieces) = (oneshot::channel(), vec![0, 1]);
        let wanted = Wanted { pieces, kind, caller: None };
        fetch_loop.apply(Command::EnsureFetched { task: task.clone(), wanted, reply });
        answer
    });
    let outcome = Settled::Uncached("data".into());
    fetch_loop.apply(Command::Settled { from: None, task: task.clone(), number: 0, outcome });
    assert_eq!(answers[0].try_recv().unwrap().unwrap().uncached.len(), 1);
    assert!(answers[1].try_recv().is_err(), "a container takes its bytes from memory");
    assert_eq!(fetch_loop.core.readers_of(task.digest(), 1).len(), 1);
}

/// For up to two seconds after a layer had become whole nobody was asked for what its disk lost.
#[tokio::test]
async fn who_lets_go_of_a_layer_is_told_of_its_parents_again() {
    let store = TestStore::new();
    let mut fetch_loop = fetch_loop(&store);
    let task = store.commit(1);
    fetch_loop.apply(Command::Add(task.clone(), Interest::Engage { background: false }));
    fetch_loop.carry_out(Action::TakeStock);
    assert!(fetch_loop.context.engaged.has(&task), "it is not whole");
    for number in 0..task.chunk_count() {
        store.keep(&task, number);
        fetch_loop.apply(Command::Settled { from: None, task: task.clone(), number, outcome: Settled::Kept });
    }
    fetch_loop.carry_out(Action::TakeStock);
    assert!(fetch_loop.entries.is_empty() && !fetch_loop.context.engaged.has(&task));
}
