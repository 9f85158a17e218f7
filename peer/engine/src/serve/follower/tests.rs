use d7y_transfer::Feed;
use d7y_types::{FailureCode, Sha256Digest};

use super::*;
use crate::failure::OpenFailure;
use crate::testing::TestStore;

fn layer() -> d7y_types::LayerRef {
    d7y_types::LayerRef {
        registry: "r.example".into(),
        repository: "a".into(),
        digest: Sha256Digest([1; 32]),
        diff_id: Sha256Digest([2; 32]),
        size: 1,
        compression: d7y_types::Compression::Gzip,
        format: d7y_types::Format::Tar,
    }
}

/// What a follower named `asker` gets within a minute.
async fn followed(progress: watch::Receiver<Progress>, asker: &str) -> (usize, Option<Opening>) {
    let (send, mut feed) = Feed::channel();
    let open = Open::new(layer());
    let follower = Follower::new(&open, asker.into(), Pass::Member, &send, CancellationToken::new());
    let mut signs = 0;
    let count = async {
        loop {
            signs += usize::from(matches!(feed.status.recv().await, Some(Opening::Working)));
        }
    };
    let outcome = tokio::select! {
        outcome = tokio::time::timeout(WORKING_EVERY * 60, follower.follow(progress)) => outcome.ok(),
        () = count => unreachable!(),
    };
    (signs, outcome)
}

#[tokio::test(start_paused = true)]
async fn signs_of_life_are_passed_on_and_none_are_made_up() {
    let (send, progress) = watch::channel(Progress::default());
    let (signs, outcome) = followed(progress.clone(), "node").await;
    assert_eq!((signs, outcome.is_none()), (0, true), "this peer only waits");

    let work = async {
        let mut every = tokio::time::interval(WORKING_EVERY);
        loop {
            every.tick().await;
            send.send_modify(|progress| progress.signs += 1);
        }
    };
    let (signs, _) = tokio::select! {
        followed = followed(progress.clone(), "node") => followed,
        () = work => unreachable!(),
    };
    // A tick at the very moment of a sign may see it or not.
    assert!((30..=61).contains(&signs), "{signs} signs in 60 intervals");
}

#[tokio::test(start_paused = true)]
async fn a_follower_without_credit_is_given_the_outcome() {
    let (reporter, progress) = watch::channel(Progress::default());
    let (send, _feed) = Feed::channel();
    while send.has_room() {
        send.send(Opening::Signature { pieces: 0, signature: [0; 96] }).await.unwrap();
    }
    reporter.borrow().signatures.lock().insert(1, [0; 96]);
    let open = Open { from: 1, ..Open::new(layer()) };
    let following =
        Follower::new(&open, "node".into(), Pass::Member, &send, CancellationToken::new()).follow(progress);
    let mut following = std::pin::pin!(following);
    assert!(tokio::time::timeout(WORKING_EVERY, &mut following).await.is_err());
    let failure = OpenFailure::new(FailureCode::NotFound, "no");
    reporter.send_modify(|progress| progress.outcome = Some(Outcome::Failed(failure)));
    assert!(tokio::time::timeout(WORKING_EVERY, following).await.is_ok());
}

#[tokio::test(start_paused = true)]
async fn nobody_follows_a_peer_that_follows_it() {
    let (send, progress) = watch::channel(Progress::default());
    send.send_modify(|progress| progress.chain = ["two".to_owned(), "one".to_owned()].into());
    let (_, outcome) = followed(progress.clone(), "one").await;
    assert!(matches!(outcome, Some(Opening::Failed { code: FailureCode::Unavailable, .. })), "{outcome:?}");
    let (_, outcome) = followed(progress, "three").await;
    assert!(outcome.is_none(), "{outcome:?}");
}

#[test]
fn no_chunk_of_a_layer_is_sent_before_its_index() {
    let store = TestStore::new();
    let (chunk, data) = (store.commit(7).chunks().unwrap()[0], store.data(0));
    let staging = store.store.stage(layer()).unwrap();
    store.store.push(&staging, chunk, &data).unwrap();
    let now = Progress { staging: Some(staging), staged_chunks: 1, ..Progress::default() };
    // A peer of 0.5.0 offers to relay them.
    let ((send, _feed), open) =
        (Feed::channel(), Open { relay: Some("node:1".into()), ..Open::new(layer()) });
    let mut follower = Follower::new(&open, "node".into(), Pass::Member, &send, CancellationToken::new());
    assert!(follower.next_staged(&now).is_none());
}
