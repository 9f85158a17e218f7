use d7y_types::{Compression, LayerRef};

use super::*;

const WITHIN: Duration = Duration::from_secs(15);

fn layer(number: u8, repository: &str) -> Content {
    layer_at("r.example", number, repository).into()
}

fn layer_at(registry: &str, number: u8, repository: &str) -> LayerRef {
    LayerRef {
        registry: registry.into(),
        repository: repository.into(),
        digest: Sha256Digest([number; 32]),
        diff_id: Sha256Digest([number; 32]),
        size: 1,
        compression: Compression::Gzip,
        format: d7y_types::Format::Tar,
    }
}

fn lead(openings: &Openings, layer: &Content) -> Reporter {
    match openings.join(layer, Asker::Peer).unwrap() {
        Join::Lead(_, reporter) => reporter,
        Join::Follow(_) => panic!("somebody leads already"),
    }
}

#[test]
fn a_failure_stands_for_who_asks_for_the_same_and_not_for_a_forged_config() {
    let openings = Openings::default();
    let good = layer(1, "a");
    let forged = Content::from(LayerRef { diff_id: Sha256Digest([9; 32]), ..layer_at("r.example", 1, "a") });
    let reporter = lead(&openings, &forged);
    let failure = OpenFailure::new(FailureCode::Misnamed, "the image's config says another");
    openings.end(forged.task(), &reporter, Outcome::Failed(failure));
    assert!(matches!(openings.join(&forged, Asker::Peer), Ok(Join::Follow(_))));
    lead(&openings, &good);
}

#[test]
fn a_share_is_held_once_until_its_opening_ends_and_a_failure_until_its_time() {
    let openings = Openings { shares: Quotas::new(1), ..Openings::default() };
    let [first, second] = &[1, 2].map(|host| Party::from(std::net::IpAddr::from([10, 0, 0, host])));
    let one = layer(1, "a");
    let reporter = lead(&openings, &one);
    for address in [first, second] {
        openings.charge(one.task(), openings.share_of(address).unwrap());
    }
    assert!(openings.share_of(first).is_none() && openings.share_of(second).is_some());
    openings.end(one.task(), &reporter, Outcome::Failed(OpenFailure::new(FailureCode::NotFound, "no")));
    assert!(openings.share_of(first).is_some() && !openings.is_running(one.task()));
    let mut table = openings.table.lock();
    assert_eq!((table.running(), table.failures.len()), (0, 1));
    table.forget_failures(Instant::now() + Duration::from_secs(600));
    assert!(table.by_task.is_empty() && table.failures.is_empty());
}

#[test]
fn a_registrys_refusal_stands_for_it_alone_and_proof_for_all() {
    for (code, stands) in [(FailureCode::Unauthorized, false), (FailureCode::NotTaken, true)] {
        let openings = Openings::default();
        let (here, there) = (layer(1, "a"), Content::from(layer_at("other.example", 1, "a")));
        let reporter = lead(&openings, &here);
        let follows = |layer| matches!(openings.join(layer, Asker::Peer), Ok(Join::Follow(_)));
        assert!(follows(&there), "one opening at a time");
        openings.end(here.task(), &reporter, Outcome::Failed(OpenFailure::new(code, "no")));
        assert_eq!(openings.failed_elsewhere(&there), !stands);
        assert!(follows(&here));
        assert_eq!(follows(&there), stands, "{code:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn what_nobody_gives_is_given_up_in_time() {
    let openings = Openings::default();
    let one = layer(1, "a");
    let reporter = lead(&openings, &one);
    let began = tokio::time::Instant::now();
    let working = async { reporter.while_working(std::future::pending::<()>()).await };
    let supply = tokio::select! {
        supply = openings.supply(&one, WITHIN) => supply,
        () = working => unreachable!(),
    };
    assert!(matches!(supply, Supply::NotShown(_)), "being at work shows nothing: {supply:?}");
    assert_eq!(began.elapsed(), WITHIN);
    reporter.given_up.cancelled().await;
}

#[tokio::test(start_paused = true)]
async fn what_shows_that_a_layer_can_be_had_and_that_it_cannot() {
    let openings = Openings::default();
    let (one, two, other) = (layer(1, "a"), layer(2, "a"), layer(3, "b"));
    assert!(matches!(openings.supply(&one, WITHIN).await, Supply::Shown), "it is in the store by now");
    let [first, _second, third] = [&one, &two, &other].map(|layer| lead(&openings, layer));
    first.refused("busy");
    let soon = async {
        tokio::time::sleep(Duration::from_secs(1)).await;
        first.supplied();
    };
    let (supply, ()) = tokio::join!(openings.supply(&one, WITHIN), soon);
    assert!(matches!(supply, Supply::Shown), "one refusal is none: {supply:?}");
    let supply = openings.supply(&two, Duration::ZERO).await;
    assert!(matches!(supply, Supply::Shown), "it waits behind the first: {supply:?}");
    third.refused("gone");
    third.refused("cannot be reached");
    let began = tokio::time::Instant::now();
    match openings.supply(&other, WITHIN).await {
        Supply::NotShown(why) => assert_eq!(&*why, "cannot be reached"),
        supply => panic!("another repository: {supply:?}"),
    }
    assert_eq!(began.elapsed(), Duration::ZERO);
    openings.end(one.task(), &first, Outcome::Failed(OpenFailure::new(FailureCode::Unavailable, "no")));
    assert!(matches!(openings.supply(&one, WITHIN).await, Supply::Failed(_)));
}

#[tokio::test(start_paused = true)]
async fn a_layer_that_is_refused_itself_is_not_spoken_for_by_others() {
    let openings = Openings::default();
    let [base, upper, failed] = [1, 2, 3].map(|number| layer(number, "a"));
    let [read, refused, ended] = [&base, &upper, &failed].map(|layer| lead(&openings, layer));
    read.supplied();
    let soon = async {
        tokio::time::sleep(Duration::from_millis(100)).await;
        refused.refused("not found");
        tokio::time::sleep(Duration::from_secs(1)).await;
        refused.refused("not found");
    };
    let (supply, ()) = tokio::join!(openings.supply(&upper, WITHIN), soon);
    assert!(matches!(supply, Supply::NotShown(_)), "{supply:?}");
    let failure = OpenFailure::new(FailureCode::NotFound, "no");
    openings.end(failed.task(), &ended, Outcome::Failed(failure));
    let supply = openings.supply(&failed, WITHIN).await;
    assert!(matches!(supply, Supply::Failed(_)), "{supply:?}");
}

#[tokio::test(start_paused = true)]
async fn an_opening_ends_with_its_last_asker_unless_this_node_wants_it() {
    let openings = Openings::default();
    let [strangers, ours] = [1, 2].map(|number| layer(number, "a"));
    let of_strangers = lead(&openings, &strangers);
    let of_ours = lead(&openings, &ours);
    assert!(matches!(openings.join(&ours, Asker::Local), Ok(Join::Follow(_))));
    let follower = openings.running(strangers.task());
    let long = policy::LOOK_FOR_FOLLOWERS * 10;
    assert!(tokio::time::timeout(long, of_strangers.deserted()).await.is_err(), "somebody follows");
    drop(follower);
    assert!(tokio::time::timeout(long, of_strangers.deserted()).await.is_ok());
    assert!(tokio::time::timeout(long, of_ours.deserted()).await.is_err());
}

#[tokio::test(start_paused = true)]
async fn a_stop_ends_an_opening_at_once_unless_another_client_has_asked() {
    for (before, after, ends) in [
        (Asker::Preheat, None, true),
        (Asker::Peer, None, true),
        (Asker::Local, None, false),
        (Asker::Peer, Some(Asker::Command), false),
        (Asker::Preheat, Some(Asker::Preheat), false),
    ] {
        let (openings, wanted) = (Openings::default(), layer(1, "a"));
        let reporter = lead(&openings, &wanted);
        let mut deserted = std::pin::pin!(reporter.deserted());
        let follower = openings.join(&wanted, before).unwrap();
        openings.stop(wanted.task());
        assert!(tokio::time::timeout(policy::STOP_SPREADS / 2, &mut deserted).await.is_err());
        drop((follower, after.map(|asker| openings.join(&wanted, asker))));
        let has_ended = tokio::time::timeout(policy::STOP_SPREADS, &mut deserted).await.is_ok();
        assert_eq!(has_ended, ends, "{before:?}, then {after:?}");
    }
}

#[tokio::test]
async fn the_next_client_resumes_a_cancelled_opening() {
    let (openings, wanted) = (Openings::default(), layer(1, "a"));
    let cancelled = Outcome::Failed(OpenFailure::new(FailureCode::Unavailable, "cancelled"));
    openings.cancel(wanted.task(), &lead(&openings, &wanted), cancelled);
    assert!(matches!(openings.join(&wanted, Asker::Peer), Ok(Join::Lead(..))));
}
