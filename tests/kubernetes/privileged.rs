//! Runs the scenarios of this directory, each in a cluster of its own (`cluster.sh`).

use std::process::{Command, Stdio};

fn run(script: &str, settings: &[(&str, &str)]) {
    if crate::tool("kubelet").is_none() {
        return;
    }
    let directory = concat!(env!("CARGO_MANIFEST_DIR"), "/kubernetes");
    // The script starts its own cluster, because it may first choose the nodes or the IP families.
    let status = Command::new("bash")
        .arg(format!("{directory}/{script}"))
        .env_remove("LAB")
        .env("BIN", &d7y_tests::built().binaries)
        .envs(settings.iter().copied())
        .stdin(Stdio::null())
        .status()
        .expect("bash starts");
    assert!(status.success(), "{script}: {status}");
}

#[test]
fn chart_installs_starts_lazily_upgrades_and_uninstalls() {
    run("scenario.sh", &[("NODES", "n1 n2")]);
}

#[test]
fn gate_counts_the_nodes_that_the_scheduler_could_choose() {
    run("gate.sh", &[]);
}

/// These scenarios take minutes each. `cargo xtask test` runs them only with `--full`.
mod nightly {
    use super::run;

    #[test]
    fn rollout_failures_rollback_warm_up_and_reboots() {
        run("rollout.sh", &[("NODES", "n1 n2")]);
    }

    #[test]
    fn the_agent_repairs_each_kind_of_fault() {
        run("repair.sh", &[]);
    }

    #[test]
    fn new_nodes_start_their_first_pod_lazily_or_open_without_d7y() {
        run("new-nodes.sh", &[]);
    }

    #[test]
    fn pods_on_a_slow_link_survive_their_probes_and_get_events() {
        run("slow-link.sh", &[]);
    }

    #[test]
    fn mirror_mode_joining_and_postgresql() {
        run("joining.sh", &[("NODES", "n1 n2")]);
    }

    #[test]
    fn mirror_mode_keeps_the_nodes_registry_settings() {
        run("mirror.sh", &[("NODES", "n1")]);
    }

    #[test]
    fn rendered_manifests_work_with_kubectl_and_hook_phases() {
        run("gitops.sh", &[("NODES", "n1 n2")]);
    }

    #[test]
    fn ipv6_only_cluster_works_with_a_manager_and_with_gossip() {
        run("ipv6.sh", &[("NODES", "n1 n2")]);
    }

    #[test]
    fn dual_stack_cluster_works_with_ipv6_first() {
        run("ipv6.sh", &[("NODES", "n1 n2"), ("IP_FAMILIES", "6 4")]);
    }

    #[test]
    fn imitations_of_eks_aks_and_k3s() {
        run("providers.sh", &[("NODES", "n1=eks n2=aks n3=k3s")]);
    }

    #[test]
    fn imitations_of_gke_flatcar_nvidia_and_k0s() {
        run("providers.sh", &[("NODES", "n1=cos n2=flatcar n3=nvidia n4=k0s")]);
    }

    #[test]
    fn gossip_runs_without_a_control_plane() {
        run("gossip.sh", &[("NODES", "n1 n2")]);
    }

    #[test]
    fn data_follows_containerds_disk_and_moves() {
        run("moving.sh", &[]);
    }

    #[test]
    fn image_at_risk_is_reported_as_an_event() {
        run("at-risk.sh", &[]);
    }

    #[test]
    fn seed_indexes_the_images_of_pods_that_wait_for_a_node() {
        run("pending-pods.sh", &[]);
    }

    #[test]
    fn followed_releases_reach_the_seed_and_failures_leave_events() {
        run("follow.sh", &[]);
    }

    #[test]
    fn examples_of_endpoints_and_preheat_hook() {
        run("examples.sh", &[("NODES", "n1")]);
    }

    #[test]
    fn example_of_a_model_volume() {
        let tools = d7y_skip::tools().canonicalize().expect("the tools are installed");
        run("model-volume.sh", &[("NODES", "n1"), ("CONTAINERD", &tools.to_string_lossy())]);
    }

    #[test]
    fn model_volumes_from_installation_to_uninstall() {
        run("models.sh", &[]);
    }

    #[test]
    fn setup_switches_docker_and_uninstall_restores_it() {
        run("docker.sh", &[]);
    }

    #[test]
    fn deb_installs_runs_a_lazy_container_and_uninstalls() {
        run("package.sh", &[]);
    }

    #[test]
    fn unlabelled_node_is_switched_back_by_the_guides_commands() {
        run("switch-back.sh", &[]);
    }
}
