use super::*;

const STEP: Duration = Duration::from_millis(10);

/// Rates in MB/s: of one connection, of the link, and of the sender or reader.
#[derive(Clone, Copy)]
struct Network(f64, f64, f64);

struct Run {
    width: Width,
    now: Duration,
}

impl Run {
    fn new() -> Self {
        Self { width: Width::new(Limits::ORIGIN), now: Duration::from_secs(1000) }
    }

    /// Returns the mean rate in MB/s, and the mean number of busy connections.
    fn pass(&mut self, seconds: u32, Network(each, link, reader): Network) -> (f64, f64) {
        let (mut rates, mut busies) = (0.0, 0.0);
        for _ in 0..seconds * 100 {
            let connections = self.width.connections() as f64;
            let network = link.min(each * connections);
            let busy = if reader < network { reader / each } else { connections };
            let rate = network.min(reader);
            self.now += STEP;
            self.width.record((rate * 1e4) as u64, STEP.mul_f64(busy), self.now);
            (rates, busies) = (rates + rate, busies + busy);
        }
        (rates / f64::from(seconds * 100), busies / f64::from(seconds * 100))
    }
}

#[test]
fn the_limit_is_reached_within_a_second_and_with_few_connections() {
    for (limit, network, rate, most_busy) in [
        ("each connection", Network(90.0, 9e3, 9e3), 64.0 * 90.0, 64.0),
        ("each connection, then the link", Network(4.5, 156.0, 9e3), 156.0, 64.0),
        ("a link of five flows", Network(600.0, 3e3, 9e3), 3e3, 10.0),
        ("each connection, then the reader", Network(90.0, 3e3, 200.0), 200.0, 3.0),
        ("the link", Network(90.0, 12.0, 9e3), 12.0, 1.1),
        ("the reader", Network(900.0, 3e3, 140.0), 140.0, 1.0),
    ] {
        let mut run = Run::new();
        run.pass(1, network);
        let (got, busy) = run.pass(120, network);
        assert!(got >= rate * 0.98 && busy <= most_busy, "{limit}: {got} MB/s over {busy} connections");
    }
}

/// A range runs to its end, so the rate falls only a second after the number of connections.
#[test]
fn requests_that_are_still_running_do_not_speak_for_fewer_connections() {
    let (mut width, mut now) = (Width::new(Limits::ORIGIN), Duration::ZERO);
    let mut recent = std::collections::VecDeque::from([1; 100]);
    let mut rates = Vec::new();
    for _ in 0..6000 {
        recent.pop_front();
        recent.push_back(width.connections());
        let busy = *recent.iter().max().unwrap() as f64;
        let rate = (busy * 1.5).min(52.0);
        now += STEP;
        width.record((rate * 1e4) as u64, STEP.mul_f64(busy), now);
        rates.push(rate);
    }
    let mean = rates[300..].iter().sum::<f64>() / 5700.0;
    assert!(mean > 51.0, "{mean} MB/s");
}

#[test]
fn a_slow_beginning_and_a_burst_after_a_stall_are_no_gain() {
    // The rate in MB/s and the busy connections of each sample, on a link of 12 MB/s.
    for samples in [
        [(3.3, 0.7), (12.0, 1.0), (12.0, 1.0), (12.0, 2.0), (12.0, 2.0), (12.0, 2.0)],
        [(12.0, 1.0), (12.0, 1.0), (12.0, 1.0), (6.0, 2.0), (18.0, 2.0), (12.0, 2.0)],
    ] {
        let (mut width, mut now) = (Width::new(Limits::PARENTS), Duration::ZERO);
        for (rate, busy) in samples.into_iter().flat_map(|sample| [sample; 20]) {
            now += STEP;
            width.record((rate * 1e4) as u64, STEP.mul_f64(busy), now);
            assert!(width.connections() <= 2, "{samples:?}");
        }
        width.record(120_000, STEP * 2, now + STEP);
        assert_eq!(width.connections(), 1, "{samples:?}");
    }
}

#[test]
fn a_very_slow_link_gets_no_trial() {
    assert_eq!(Run::new().pass(60, Network(90.0, 0.2, 9e3)).1, 1.0);
}

#[test]
fn the_width_follows_a_network_that_changes() {
    let (mut run, flows, slow) = (Run::new(), Network(4.5, 156.0, 9e3), Network(90.0, 12.0, 9e3));
    run.pass(60, flows);
    run.pass(300, slow);
    assert!(run.pass(60, slow).1 < 1.2);
    run.pass(4, flows);
    assert!(run.pass(10, flows).0 > 140.0);
}

#[test]
fn a_pause_keeps_what_has_worked() {
    let (mut run, network) = (Run::new(), Network(90.0, 9e3, 9e3));
    run.pass(2, network);
    run.now += Duration::from_secs(3600);
    assert_eq!(run.pass(1, network).1, 64.0);
}

#[test]
fn refusals_at_one_moment_count_once_and_stop_the_trials_for_a_minute() {
    let (mut run, network) = (Run::new(), Network(90.0, 9e3, 9e3));
    run.pass(2, network);
    (0..10).for_each(|_| run.width.back_off(run.now));
    assert_eq!(run.pass(59, network).1, 16.0);
    run.pass(3, network);
    assert_eq!(run.width.connections(), 64);
}

#[test]
fn an_origin_keeps_only_the_connections_that_its_limit_needs() {
    let (mut run, network) = (Run::new(), Network(1.5, 50.0, 9e3));
    run.pass(3, network);
    let (rate, busy) = run.pass(25, network);
    assert!(rate > 49.9 && busy <= 38.0, "{rate} MB/s over {busy} connections");
}

#[test]
fn a_fast_first_moment_does_not_keep_the_connections_few() {
    let (mut run, network) = (Run::new(), Network(4.5, 156.0, 9e3));
    run.width.record(1_800_000, STEP * 20, run.now);
    run.pass(5, network);
    assert!(run.pass(5, network).0 > 150.0);
}

#[test]
fn a_senders_width_is_shared_and_outlasts_its_transfers() {
    let (mut width, now) = (Width::new(Limits::PARENTS), Duration::ZERO);
    width.raise_to(10, now);
    assert_eq!([8, 2, 1].map(|transfers| width.divide(transfers, now)), [2, 5, 10]);
    width.raise_to(4, now);
    assert_eq!(width.connections(), 10);
}
