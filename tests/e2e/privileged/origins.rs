//! Small cases of `cargo xtask origins`: d7y asks no more of an origin than containerd or curl does.

use anyhow::{Result, ensure};
use d7y_suites::origins::{Case, Verdict, check};

use crate::stage::in_lab;

#[test]
fn a_queue_gets_no_more_requests_at_once() -> Result<()> {
    passes(102, "3 workers and a queue")
}

#[test]
fn a_trickling_scanner_scans_each_layer_once() -> Result<()> {
    passes(2820, "a scanner that trickles")
}

#[test]
fn ranges_at_storage_use_none_of_the_quota() -> Result<()> {
    passes(4185, "a quota of 10 requests")
}

#[test]
fn a_file_behind_a_cold_cache_costs_one_copy() -> Result<()> {
    passes(7209, "a cold cache")
}

#[test]
fn a_redirect_to_a_cold_cache_costs_one_copy() -> Result<()> {
    passes(58, "redirects to a cold cache")
}

#[test]
fn a_new_push_repairs_an_image_with_a_lost_layer() -> Result<()> {
    passes(14, "behaviour `lost`")
}

/// `drawn` is a part of the case's description. If the generator changes, it shows that the test needs another seed.
fn passes(seed: u64, drawn: &str) -> Result<()> {
    let case = Case::draw(seed);
    println!("    cargo xtask origins --seed {seed}: {case}");
    ensure!(case.to_string().contains(drawn), "seed {seed} no longer draws {drawn:?}");
    in_lab(|lab| {
        ensure!(check(lab, &case)? == Verdict::Passed, "the plain client has failed");
        Ok(())
    })
}
