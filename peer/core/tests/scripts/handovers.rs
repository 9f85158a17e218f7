//! Hand-overs of the origin lease, as its holder, its heir and their followers see them.

use crate::play;

const FOLLOWER: &str = "node\n0 ms scheduler names reader seed-0\n0 ms seed-0 says supplied\n0 ms me opens";

#[test]
fn a_holder_that_gets_nothing_or_drips_offers_its_lease_and_follows_its_heir() {
    for (rate, offer) in [(0, "Fruitless"), (125, "Drips")] {
        play(&format!(
            "seed
            0 ms scheduler names reader me
            0 ms origin gives {rate} kB/s
            0 ms me opens
            until 2900 ms never offers
            by 3010 ms offers the lease as {offer}
            3020 ms scheduler names reader seed-1 after me
            by 3025 ms stops reading
            by 3030 ms asks seed-1 for the table
            by 3030 ms has the table
            at most 1 times reads the origin"
        ));
    }
}

#[test]
fn an_offer_that_is_not_taken_is_repeated_and_costs_the_read_nothing() {
    play(
        "seed
        0 ms scheduler names reader me
        0 ms origin gives 0 kB/s
        0 ms me opens
        until 10000 ms never stops reading
        by 10000 ms offers
        by 10000 ms offers
        at most 3 times offers
        at most 1 times reads the origin",
    );
}

#[test]
fn nothing_is_offered_of_a_read_that_flows_or_has_no_lease() {
    for (cluster, rate) in [("scheduler names reader me", 600), ("seeds are", 0)] {
        play(&format!(
            "seed\n0 ms {cluster}\n0 ms origin gives {rate} kB/s\n0 ms me opens\nby 5 ms reads\nuntil 60000 ms never offers"
        ));
    }
}

/// The scheduler may have lost the holder's session, or restarted, and the holder may be a moment from the end.
#[test]
fn a_lease_that_moves_without_an_offer_ends_no_read_and_moves_no_follower() {
    play(
        "seed
        0 ms scheduler names reader me
        0 ms origin gives 900 kB/s
        0 ms me opens
        1000 ms scheduler names reader seed-1
        until 9000 ms never stops reading",
    );
    play(&format!("{FOLLOWER}\n1000 ms scheduler names reader seed-1\nuntil 9000 ms never leaves"));
}

#[test]
fn an_unhealthy_origin_and_a_bad_reply_are_reasons_at_once() {
    for fault in ["0 ms origin answers 503\n0 ms me opens", "0 ms me opens\n5 ms origin sends a bad reply"] {
        play(&format!(
            "seed
            0 ms scheduler names reader me
            0 ms origin gives 900 kB/s
            {fault}
            by 10 ms offers the lease as Fruitless
            10 ms scheduler names reader seed-1 after me
            by 15 ms stops reading
            by 20 ms has the table"
        ));
    }
}

#[test]
fn a_seed_without_room_asks_the_origin_only_when_nobody_takes_its_lease() {
    let offers = "seed\n0 ms scheduler names reader me\n0 ms me has no room\n0 ms me opens\nby 5 ms offers";
    play(&format!(
        "{offers}\n10 ms scheduler names reader seed-1 after me\nby 20 ms has the table\nat most 0 times reads the origin"
    ));
    play(&format!("{offers}\nby 260 ms reads the origin\nat most 1 times offers"));
}

#[test]
fn followers_leave_the_former_holder_without_a_complaint() {
    for (heir, then) in [("seed-1", "asks seed-1 for the table"), ("me", "reads the origin")] {
        play(&format!(
            "{FOLLOWER}
            3500 ms scheduler names reader {heir} after seed-0
            by 3505 ms leaves its parent
            by 3505 ms {then}
            at most 0 times complains"
        ));
    }
}

/// Its patience with a lease is 40 s, and its own read was no sign of life of another's.
#[test]
fn a_holder_that_hands_over_late_gives_its_heir_all_of_the_timeout() {
    play(
        "seed
        0 ms scheduler names reader me
        0 ms origin gives 0 kB/s
        0 ms me opens
        50000 ms seed-1 has no table
        50000 ms scheduler names reader seed-1 after me
        by 50005 ms stops reading
        until 89000 ms never reads the origin",
    );
}

/// Only seeds may reach the registry, and theirs is slow: the node's pull would fail for trying.
#[test]
fn a_node_that_cannot_read_in_a_seeds_place_gives_the_lease_back() {
    for (answer, former) in [("away", "seed-0"), ("401", "node-1"), ("404", "seed-0")] {
        let fails = format!(
            "node\n0 ms scheduler names reader me after {former}\n0 ms origin answers {answer}\n0 ms me opens\nby 5 ms offers"
        );
        play(&format!(
            "{fails}\n10 ms scheduler names reader {former} after me\nby 20 ms has the table\nat most 0 times gives up"
        ));
        play(&format!("{fails}\nby 1010 ms gives up"));
    }
}

/// Some origins answer 404 to who is not logged in.
#[test]
fn an_heir_that_does_not_find_the_task_is_not_the_last_word() {
    let heir = "0 ms seed-1 says 404\n0 ms me opens";
    play(&format!("seed\n0 ms scheduler names reader seed-1 after me\n{heir}\nby 10 ms reads the origin"));
    let follower = "node\n0 ms scheduler names reader seed-1 after seed-0";
    play(&format!("{follower}\n{heir}\nby 10 ms asks seed-0\nby 10 ms has the table"));
    play(&format!("{follower}\n0 ms seed-0 says 404\n{heir}\nby 10 ms gives up with NotFound"));
}

/// Of 100 MiB. An heir would begin at the first byte.
#[test]
fn a_file_that_can_be_resumed_is_given_up_only_for_a_drip_in_its_first_half() {
    for (what, first, then, expected) in [
        ("opens", 30_000, 0, "by 6000 ms offers"),
        ("opens a file", 1000, 0, "by 6000 ms offers"),
        ("opens a file", 30_000, 0, "until 20000 ms never offers"),
        ("opens a file", 10_000, 100, "by 6000 ms offers the lease as Drips"),
        ("opens a file", 30_000, 100, "until 20000 ms never offers"),
    ] {
        play(&format!(
            "seed
            0 ms scheduler names reader me
            0 ms origin gives {first} kB/s
            0 ms me {what}
            2000 ms origin gives {then} kB/s
            {expected}"
        ));
    }
}

/// The first node that left a silent seed dialled it again, before a second one had complained, and waited 3 s more.
#[test]
fn a_parent_that_is_still_dialled_is_left_when_the_scheduler_passes_it_over() {
    let follows = "node\n0 ms scheduler names reader seed-0\n0 ms seed-0 says working\n0 ms me opens";
    let moved = "2500 ms scheduler names reader seed-1";
    play(&format!(
        "{follows}\n1500 ms seed-0 is cut off\nby 2100 ms complains of seed-0\nby 2200 ms asks seed-0 for the table\n{moved}\nby 2510 ms asks seed-1 for the table"
    ));
    // It may be others alone that do not reach it.
    play(&format!("{follows}\n{moved}\nuntil 9000 ms never leaves its parent"));
}

#[test]
fn a_seed_whose_reads_keep_failing_offers_its_lease_to_nodes() {
    play(&format!(
        "{FAILING_SEED}
        until 2900 ms never offers the lease as Failing
        by 3100 ms offers the lease as Failing
        3110 ms scheduler names reader node-1 after me
        by 3120 ms stops reading"
    ));
}

pub const FAILING_SEED: &str = "seed\n0 ms scheduler names reader me\n0 ms origin answers 503\n0 ms me opens";

/// The node's read and the seed's failed ones are then no more than one for each follower.
#[test]
fn a_seed_fails_no_more_often_than_sharing_saves_requests() {
    for (followers, reads, by) in [(1, 1, 1100), (2, 1, 1100), (3, 2, 3100), (4, 3, 3100), (1000, 3, 3100)] {
        play(&format!(
            "{FAILING_SEED}
            10 ms me has {followers} followers
            until {} ms never offers the lease as Failing
            by {by} ms offers the lease as Failing
            at most {reads} times reads the origin",
            by - 200
        ));
    }
}

#[test]
fn a_lease_that_comes_back_from_a_node_does_not_restart_the_retries() {
    play(&format!(
        "{FAILING_SEED}
        10 ms me has 2 followers
        by 1100 ms offers the lease as Failing
        1100 ms node-1 says working
        1100 ms scheduler names reader node-1 after me
        1200 ms scheduler names reader me after node-1
        until 2900 ms never reads the origin
        by 3100 ms reads the origin
        until 15000 ms never gives up
        at most 4 times reads the origin"
    ));
}

/// After 15 s every node's containerd would download the layer.
#[test]
fn a_registry_that_restarts_is_read_by_the_seed_before_containerd_pulls() {
    for (back, by) in [(2000, 3100), (5000, 7100), (11_000, 12_100)] {
        play(&format!(
            "{FAILING_SEED}
            10 ms me has 2 followers
            by 1100 ms offers the lease as Failing
            1100 ms node-1 says working
            1100 ms scheduler names reader node-1 after me
            1200 ms scheduler names reader me after node-1
            {back} ms origin answers well
            by {by} ms has the table"
        ));
    }
}

#[test]
fn a_seed_retries_only_while_a_peer_waits() {
    play(&format!(
        "{FAILING_SEED}
        by 5 ms rides it out
        10 ms me has 0 followers
        until 9000 ms never reads the origin
        9000 ms me has 8 followers
        by 9600 ms reads the origin"
    ));
}

/// The follower missed the hand-over, which the scheduler forgets when the heir is done.
#[test]
fn a_seed_that_drips_is_left_when_another_has_the_table() {
    play(&format!(
        "{FOLLOWER}
        until 2500 ms never leaves
        2500 ms scheduler names holder seed-1
        by 3100 ms leaves
        by 3200 ms asks seed-1 for the table
        by 3200 ms has the table"
    ));
}
