//! Outages of a link, of the control plane and of a registry.

use std::fmt::Write;

use crate::play;

#[test]
fn a_read_resumes_within_three_seconds_after_each_of_many_outages() {
    for lasts in [3500, 6000, 9000, 20_000] {
        let mut script = "node\n0 ms seeds are seed-0\n0 ms origin answers away\n0 ms me has the table\n0 ms me reads 15".to_owned();
        for outage in 0..8 {
            let (begins, piece) = (1000 + outage * 30_000, 14 - outage);
            let (ends, by) = (begins + lasts, begins + lasts + 3000);
            let lines = format!("{begins} ms seed-0 is cut off\n{begins} ms me reads {piece}\n{ends} ms seed-0 recovers");
            write!(script, "\n{lines}\nby {by} ms serves {piece}").unwrap();
        }
        play(&script);
    }
}

#[test]
fn a_seed_that_returns_without_the_piece_is_asked_to_read_at_once() {
    for ends in (20_000..26_000).step_by(500) {
        play(&format!(
            "node
            0 ms seeds are seed-0
            0 ms seed-0 has 0 to 0
            0 ms seed-0 dies
            0 ms origin answers away
            0 ms me has the table
            0 ms me reads 3
            {ends} ms seed-0 recovers
            by {} ms connects to seed-0
            by {} ms asks seed-0 to read 3",
            ends + 1300,
            ends + 1600
        ));
    }
}
