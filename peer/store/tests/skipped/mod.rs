//! Chunks that a follower stages without their data.

use d7y_store::StoreError;

use crate::bits;
use crate::fixture::{CHUNK_BYTES, commit, fixture, new_store, read, reopen};

#[test]
fn chunk_counts_while_it_is_staged_and_is_missing_after_the_commit() {
    let (fixture, (directory, store)) = (fixture(1), new_store(1 << 30));
    let kept = || store.usage().kept_bytes;
    let cost = |n: usize| (fixture.data[n].len() + fixture.frames[n].len()) as u64;
    let staging = store.stage(&fixture.reference).unwrap();
    let push = |n: usize| store.push(&staging, fixture.index.chunks[n], &fixture.frames[n], &fixture.data[n]);
    let empty = kept();
    push(0).unwrap();
    assert_eq!(store.skip(&staging, fixture.index.chunks[1]).unwrap(), 1);
    assert_eq!(kept(), empty + cost(0) + cost(1));
    assert_eq!(staging.chunk(1).unwrap().1.length, 0, "a follower gets no frame");
    assert_eq!([push(2).unwrap(), push(3).unwrap()], [2, 3]);

    let layer = store.commit(&staging, &fixture.index, &fixture.sealed).unwrap();
    assert_eq!(bits(&layer)[0], [true, false, true, true]);
    assert!(layer.frame(1).is_none());
    let without = kept();
    store.keep(&layer, 1, &fixture.frames[1], &fixture.data[1]).unwrap();
    assert_eq!((kept(), read(&layer, 1)), (without + cost(1), fixture.data[1].clone()));

    let (_other_directory, other) = new_store(1 << 30);
    commit(&other, &fixture, 4);
    assert_eq!(kept(), other.usage().kept_bytes, "it counts once, as if it had been pushed");
    drop((staging, layer, store));
    assert_eq!(reopen(&directory, &fixture).0.usage().kept_bytes, other.usage().kept_bytes);
}

#[test]
fn chunk_needs_free_space_and_returns_it() {
    let (fixture, (_directory, store)) = (fixture(1), new_store(1 << 30));
    let (chunks, kept) = (&fixture.index.chunks, || store.usage().kept_bytes);
    let staging = store.stage(&fixture.reference).unwrap();
    let (empty, cost) = (kept(), (CHUNK_BYTES + fixture.frames[0].len()) as u64);
    store.budget().set_limit(empty + cost);
    store.skip(&staging, chunks[0]).unwrap();
    let full = store.skip(&staging, chunks[1]);
    assert!(matches!(full, Err(StoreError::Full(_))), "{full:?}");
    assert_eq!((staging.len(), kept()), (1, empty + cost));

    staging.truncate(0).unwrap();
    assert_eq!(kept(), empty);
    store.push(&staging, chunks[0], &fixture.frames[0], &fixture.data[0]).unwrap();
    assert_eq!(staging.chunk(0).unwrap().1.length, chunks[0].frame_bytes, "it is no longer skipped");

    staging.truncate(0).unwrap();
    store.skip(&staging, chunks[0]).unwrap();
    drop(staging);
    assert_eq!(kept(), empty);
}
