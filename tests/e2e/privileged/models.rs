//! Mounted models, artifacts and the S3 gateway: the scripts of `tests/e2e/models`.

use std::process::{Command, Stdio};

const PYTHON: &str = "python/bin/aws";

fn check(script: &str, tools: &[&str]) {
    run_script(&format!("models/{script}"), tools);
}

/// One that begins with `tests/e2e/models/lab.sh`; skipped without these programs of `target/tools`.
pub fn run_script(script: &str, tools: &[&str]) {
    run_with(script, &[], tools);
}

fn run_with(script: &str, arguments: &[&str], tools: &[&str]) {
    let places = d7y_tests::built();
    if let Some(missing) = tools.iter().find(|tool| !places.tools.join(tool).exists()) {
        return d7y_skip::test(missing);
    }
    let mut bash = Command::new("setpriv");
    bash.args(["--pdeathsig", "ALRM", "bash"]).arg(format!("{}/e2e/{script}.sh", env!("CARGO_MANIFEST_DIR")));
    let ended = bash
        .args(arguments)
        .env("BIN", &places.binaries)
        .env("TOOLS", &places.tools)
        .stdin(Stdio::null())
        .output()
        .expect("setpriv starts");
    assert!(ended.status.success(), "{}\n{}", ended.status, String::from_utf8_lossy(&ended.stderr));
}

#[test]
fn weights_are_mapped_on_two_nodes_before_they_have_arrived() {
    check("mount", &[PYTHON]);
}

#[test]
fn no_reader_of_a_mount_notices_a_killed_process() {
    check("mount-killed", &[]);
}

#[test]
fn a_mount_fetches_the_next_shards_and_passes_complete_ones_through() {
    check("mount-shards", &[]);
}

#[test]
fn a_mount_without_passthrough_survives_killed_processes() {
    run_with("models/mount-killed", &["--without-passthrough"], &[]);
}

#[test]
fn a_mount_without_passthrough_fetches_the_next_shards() {
    run_with("models/mount-shards", &["--without-passthrough"], &[]);
}

#[test]
fn mount_and_get_need_only_one_connection_that_the_origin_accepts() {
    check("throttled", &[]);
}

#[test]
fn a_mount_gives_one_version_or_an_error_and_needs_neither_room_nor_peer() {
    check("mount-faults", &[]);
}

#[test]
fn model_packs_and_cache_directories_come_once_per_cluster() {
    check("artifacts", &["oras/bin/oras"]);
}

#[test]
fn get_gives_the_files_that_wget_curl_sha256sum_and_oras_give() {
    check("like-wget", &["oras/bin/oras"]);
}

#[test]
fn get_gives_the_objects_that_the_aws_cli_gives() {
    check("like-aws", &[PYTHON]);
}

#[test]
fn five_s3_clients_get_the_stores_answers_and_cost_it_one_copy() {
    check("s3", &[PYTHON, "rclone/bin/rclone", "seaweedfs/bin/weed"]);
}

#[test]
fn a_preheated_model_is_there_for_mounts_and_for_dragonflys_clients() {
    check("preheat", &[PYTHON, "oras/bin/oras"]);
}

#[test]
fn the_clients_of_modelscope_and_of_xet_read_through_the_swarm() {
    check("hubs", &[PYTHON]);
}

#[test]
fn the_s3_gateway_loses_nothing_that_it_has_acknowledged_and_mixes_no_versions() {
    check("s3-faults", &[PYTHON, "seaweedfs/bin/weed"]);
}

#[test]
fn a_digest_that_is_claimed_for_another_url_gives_no_reader_its_bytes() {
    check("mount-claimed", &[]);
}

#[test]
fn signed_urls_are_renewed_by_every_command_and_endpoint() {
    check("renewal", &[]);
}

#[test]
fn users_without_root_share_the_swarm_and_no_private_content() {
    check("users", &["oras/bin/oras"]);
}

#[test]
fn get_asks_no_more_of_a_hub_than_hf() {
    check("get", &[PYTHON]);
}

#[test]
fn get_writes_generated_destinations_as_safely_as_curl_and_hf() {
    run_with("models/destinations", &["0", d7y_skip::size("60", "1500")], &[PYTHON]);
}

#[test]
fn every_way_to_read_a_model_works_on_generated_hubs() {
    run_with("models/generated-hubs", &["--seed", "0", "--cases", "4"], &[PYTHON]);
}

#[test]
fn a_pinned_model_loads_without_its_hub() {
    check("offline", &[PYTHON]);
}

#[test]
fn a_used_up_quota_is_waited_out_or_avoided_with_a_token() {
    run_with("models/quota", &[d7y_skip::size("40", "280")], &[]);
}

#[test]
fn a_second_node_costs_the_hub_only_the_listing_of_many_files() {
    check("many-files", &[]);
}

#[test]
fn volume_sources_past_a_limit_fail_within_bounded_memory() {
    run_with("models/volume-sources", &[d7y_skip::size("short", "full")], &[]);
}

#[test]
fn volumes_reveal_no_credential_private_file_or_port_of_the_node() {
    check("volume-secrets", &[]);
}

#[test]
fn a_model_that_exceeds_the_cache_costs_one_copy() {
    check("oversize", &[]);
}

#[test]
fn volumes_keep_their_version_take_new_credentials_and_are_repaired() {
    check("volume-repairs", &[]);
}

#[test]
fn volumes_lose_the_sub_path_binds_of_a_replaced_mount() {
    check("volume-sub-paths", &[]);
}

#[test]
fn volumes_work_with_services_pod_identity_user_namespaces_and_probes() {
    check("volume-pods", &[]);
}

#[test]
fn volumes_have_limits_without_systemd() {
    check("volume-limits", &[]);
}

#[test]
fn volumes_of_pending_pods_stay_within_the_managers_memory() {
    check("pending-limits", &[]);
}

#[test]
fn volumes_use_their_pods_credentials_and_survive_crashes() {
    check("volumes", &[]);
}
