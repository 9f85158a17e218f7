//! A peer that may open too few files. A process of its own: the limit is the process's.
#![allow(clippy::unwrap_used, reason = "a test may stop where it stands")]

mod fixture;

use d7y_store::{Store, StoreError};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use fixture::{commit, fixture, new_store, open};

#[test]
fn a_lack_of_descriptors_costs_no_layer() {
    let fixtures = [1, 20, 40, 60].map(fixture);
    let (directory, store) = new_store(1 << 30);
    fixtures.iter().for_each(|fixture| drop(commit(&store, fixture, 4)));
    drop(store);

    let before = getrlimit(Resource::Nofile);
    let in_use = std::fs::read_dir("/proc/self/fd").unwrap().count() as u64;
    setrlimit(Resource::Nofile, Rlimit { current: Some(in_use + 8), ..before }).unwrap();
    let refused = Store::open(fixture::options(directory.path(), 1 << 30, true));
    setrlimit(Resource::Nofile, before).unwrap();
    assert!(matches!(refused, Err(StoreError::Io { .. })), "{refused:?}");

    let store = open(directory.path(), 1 << 30);
    for fixture in &fixtures {
        let task = store.task(fixture.reference.digest).expect("the layer is still there");
        assert!(task.readable().is_full());
    }
}
