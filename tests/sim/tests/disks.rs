//! Hosts whose disks have a tenth of their link's rate.

use d7y_sim::{Disk, Settings, run};

const TASK_BYTES: u64 = 100 << 20;
const SLOW: Disk = Disk { rate: 12.5e6, buffer_bytes: TASK_BYTES / 10, cache_bytes: TASK_BYTES / 2 };

/// The time of eight nodes, divided by the time in which the slow disk moves the task once. Only the seed has the task.
fn time_in_disk_passes(seed_disk: Option<Disk>, node_disk: Option<Disk>) -> f64 {
    let incidents = vec!["0 ms origin dies".parse().expect("it is an incident")];
    let settings = Settings { seed_disk, node_disk, incidents, ..Settings::gigabit(8) };
    let report = run(&settings);
    assert_eq!((report.task_bytes, report.failed), (TASK_BYTES, 0));
    assert_eq!(run(&settings), report, "the same settings give the same run");
    report.makespan.as_secs_f64() * SLOW.rate / TASK_BYTES as f64
}

#[test]
fn a_slow_disk_limits_the_cluster_unless_its_buffer_holds_the_task() {
    for (what, seed_disk, node_disk, expected) in [
        ("no disks", None, None, 0.1..0.2),
        ("the seed reads its disk", Some(SLOW), None, 1.0..1.3),
        ("the nodes write all but one buffer", None, Some(SLOW), 0.9..1.3),
        ("the nodes buffer everything", None, Some(Disk { buffer_bytes: TASK_BYTES, ..SLOW }), 0.1..0.2),
    ] {
        let passes = time_in_disk_passes(seed_disk, node_disk);
        eprintln!("{what}: {passes:.3}");
        assert!(expected.contains(&passes), "{what}: {passes:.3} is not in {expected:?}");
    }
}
