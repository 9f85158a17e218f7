use super::*;

fn live(progress: Progress, is_published: bool) -> Facts {
    Facts {
        mount: Mount::Live(progress.into()),
        identity: Some(String::new()),
        is_published,
        is_pinned: true,
    }
}

/// The seconds until a pod with probes of this many seconds may start, and whether it was told that it waits.
fn start_of(probe_seconds: Option<u64>, megabytes: u64, per_second: u64) -> (u64, bool) {
    let (mut converger, mut now) = (Converger::default(), Duration::ZERO);
    converger.begin_call(Ok(Wanted::default()), now);
    loop {
        let likely_missing_bytes = megabytes.saturating_sub(now.as_secs() * per_second) * 1_000_000;
        match converger.next(&live(Progress { likely_missing_bytes, ..Progress::default() }, false), now) {
            Step::AskForProbes => converger.note_probes(probe_seconds.map(Duration::from_secs), now),
            Step::Wait(pause) => now += pause,
            Step::Done(Err(Problem::TooSlowForProbes { .. })) => {
                converger.begin_call(Ok(Wanted::default()), now)
            }
            Step::Publish => return (now.as_secs(), !converger.take_notices().is_empty()),
            step => panic!("{step:?}"),
        }
    }
}

#[test]
fn probes_delay_a_pod_until_the_rest_arrives_in_time() {
    for (probe_seconds, megabytes, per_second, expected) in [
        (None, 15_000, 1, (0, false)),
        (Some(20), 15, 1, (0, false)),
        (Some(20), 72, 1, (57, true)),
        (Some(600), 15_000, 100, (2, false)),
        (Some(20), 15_000, 100, (135, true)),
        (Some(20), 15_000, 0, (20, true)),
        (Some(20), 15_000, 1, (600, true)),
    ] {
        assert_eq!(
            start_of(probe_seconds, megabytes, per_second),
            expected,
            "{probe_seconds:?} {megabytes} {per_second}"
        );
    }
}

#[test]
fn slow_reads_are_an_event() {
    let mut converger = Converger::default();
    for (waited_ms, expected) in [(60_000.0, None), (61_000.0, None), (69_000.0, Some(8)), (69_000.0, None)] {
        converger.begin_check();
        let step = converger.next(&live(Progress { waited_ms, ..Progress::default() }, true), Duration::ZERO);
        assert_eq!(step, Step::Done(Ok(())));
        assert_eq!(
            converger.take_notices(),
            Vec::from_iter(expected.map(Duration::from_secs).map(Notice::Slow))
        );
    }
}

#[test]
fn invalid_secret_is_only_an_event_for_a_working_volume() {
    let mut converger = Converger::default();
    converger.begin_call(Err("no key".into()), Duration::ZERO);
    assert_eq!(converger.next(&live(Progress::default(), true), Duration::ZERO), Step::Done(Ok(())));
    assert_eq!(converger.take_notices(), [Notice::Failing(Problem::Invalid("no key".into()))]);
}

/// A mount of 0.3.0 has neither a pin nor a socket, so its replacement could give a running pod other weights.
#[test]
fn failing_mount_of_0_3_0_is_not_replaced() {
    for (is_pinned, socket, expected) in [
        (false, None, Step::Done(Ok(()))),
        (true, None, Step::Mount),
        (false, Some("volume.sock"), Step::Mount),
    ] {
        let progress =
            Progress { error: Some("403".into()), socket: socket.map(Into::into), ..Progress::default() };
        let facts = Facts { is_pinned, ..live(progress, true) };
        let mut converger = Converger::default();
        converger.begin_call(Ok(Wanted { identity: "new".into(), ..Wanted::default() }), Duration::ZERO);
        if socket.is_some() {
            assert_eq!(converger.next(&facts, Duration::ZERO), Step::Renew);
        }
        assert_eq!(converger.next(&facts, Duration::ZERO), expected, "a call: {is_pinned} {socket:?}");
        converger.begin_check();
        if socket.is_some() {
            assert_eq!(converger.next(&facts, REPLACE_PAUSE), Step::Renew);
        }
        assert_eq!(converger.next(&facts, REPLACE_PAUSE), expected, "a check: {is_pinned} {socket:?}");
    }
}

#[test]
fn failures_have_a_known_reason_and_waits_have_none() {
    let metrics = crate::metrics::described();
    let failures = metrics.iter().find(|it| it.name == "d7y_snapshotter_volume_failures_total").unwrap();
    for (problem, expected) in [
        (Problem::Invalid("no key".into()), Some("Invalid")),
        (Problem::Mount(Failure::new(Reason::Denied, "401")), Some("Denied")),
        (Problem::Download(Failure::new(Reason::RateLimited, "429")), Some("RateLimited")),
        (Problem::Dead, Some("Dead")),
        (Problem::Silent, Some("Silent")),
        (Problem::Incomplete { present_bytes: 1, bytes: 2 }, None),
        (Problem::TooSlowForProbes { missing_bytes: 1 }, None),
    ] {
        assert_eq!(problem.reason().as_deref(), expected);
        assert!(problem.reason().is_none_or(|reason| failures.labels[0].values.contains(&reason)));
    }
}
