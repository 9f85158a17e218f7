//! Other people's programs at the mirror and the proxy: the scripts of `tests/e2e/endpoints`.

use super::models::run_script;

const CRANE: &str = "crane/bin/crane";

#[test]
fn docker_and_its_buildkit_pull_through_the_mirror_and_go_on_without_it() {
    run_script("endpoints/docker", &[CRANE, "docker/usr/sbin/dockerd"]);
}

#[test]
fn nerdctl_pulls_to_overlayfs_through_the_mirror_and_goes_on_without_it() {
    run_script("endpoints/nerdctl", &[CRANE, "nerdctl"]);
}

#[test]
fn podman_pulls_by_its_file_and_by_that_of_crio_and_what_is_blocked_stays_so() {
    run_script("endpoints/podman", &[CRANE]);
}

#[test]
fn crane_and_oras_get_images_and_referrers_with_their_own_login() {
    run_script("endpoints/artifacts", &[CRANE, "oras/bin/oras"]);
}

#[test]
fn mirror_keeps_the_registry_settings_of_each_containerd() {
    run_script("endpoints/containerd", &[CRANE, "containerd", "containerd-1.7"]);
}

#[test]
fn ipv6_only_and_dual_stack_clusters_share_a_pull() {
    run_script("endpoints/ipv6", &[CRANE]);
}

#[test]
fn git_lfs_on_two_nodes_costs_its_server_one_copy() {
    run_script("endpoints/lfs", &[]);
}
