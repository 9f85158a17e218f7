//! Budgets, applications, shedding and the blocklist are set at the manager, and taken over by daemons that run.

use std::fs;
use std::io::Write;

use anyhow::{Context, Result, ensure};
use d7y_rig::cluster::{Cluster, Peer};
use d7y_rig::command::{command, run};
use d7y_rig::host::Link;
use d7y_rig::lab::Lab;
use d7y_rig::metrics::Samples;
use d7y_rig::service::Service;
use nix::sys::signal::Signal;
use serde_json::json;

use crate::stage::{in_lab, wait_until};

fn set_on_host(service: &Service, line: &str) -> Result<()> {
    writeln!(fs::File::options().append(true).open(service.config_file())?, "{line}")?;
    service.daemon.signal(Signal::SIGHUP)
}

#[test]
fn the_manager_sets_limits_and_a_host_takes_them_back() -> Result<()> {
    in_lab(|lab| {
        let mut cluster = Cluster::managed(lab, Link(None))?;
        let manager = cluster.manager.as_ref().context("no manager")?;
        let patch = json!({
            "peer_cluster_config": {
                "shedding.delay": "1ns",
                "applications": [{"name": "serving", "priority": "high"}],
                "proxy.block": ["/files/"],
            },
            "scheduler_cluster_config": {"originBudgets": "[{host: Budget.example, connections: 2}]"},
        });
        let mut curl = command("curl", ["-fsS", "--noproxy", "*", "-XPATCH", "--json", &patch.to_string()]);
        curl.arg(format!("-uroot:{}", manager.password()));
        run(curl.arg(format!("http://{}/api/v1/clusters/1", manager.rest())))?;
        let file = lab.dir().join("file");
        fs::write(&file, "urgent")?;
        let (url, blocked) = (cluster.registry.put(&file, "urgent")?, cluster.registry.put(&file, "files")?);
        // They ask the manager as soon as they run, and then only after half a minute.
        cluster.scheduler.restart_with(lab, &[])?;
        let (scheduler, mut node) = (&cluster.scheduler, cluster.peer(lab, "node", Link(None))?);

        let metrics = || d7y_rig::http::get(scheduler.address(), "/metrics");
        let has_budget = || Ok(metrics()?.contains(r#"budget_connections{host="budget.example"}"#));
        let shed = || anyhow::Ok(Samples::of(node.service.address())?.sum("d7y_peer_shed_priorities", &[]));
        wait_until("the scheduler has the budget", has_budget)?;
        wait_until("the node sheds", || Ok(shed()? == 2.0))?;
        run(node.get(lab, &url, &lab.dir().join("got"))?.args([
            "--application",
            "serving",
            "--timeout",
            "60s",
        ]))?;
        ensure!(fs::read(lab.dir().join("got"))? == b"urgent");

        set_on_host(scheduler, "originBudgets: [{host: other.example}]")?;
        set_on_host(&node.service, "shedding: {delay: 0s}")?;
        wait_until("the budget is gone", || Ok(!has_budget()?))?;
        wait_until("nothing is shed", || Ok(shed()? == 0.0))?;
        the_blocklist_holds_until_the_host_has_its_own(lab, &mut node, &blocked)
    })
}

fn the_blocklist_holds_until_the_host_has_its_own(lab: &Lab, node: &mut Peer, url: &str) -> Result<()> {
    set_on_host(&node.service, "proxy:\n  listen: 127.0.0.1:4001")?;
    node.service.restart_with(lab, &[])?;
    let is_blocked = || {
        let mut curl = node.host.command("curl");
        let said = curl.args(["-sS", "--noproxy", "", "--proxy", "127.0.0.1:4001", url]).output()?;
        ensure!(said.status.success(), "{said:?}");
        Ok(String::from_utf8_lossy(&said.stdout).contains("proxy.block"))
    };
    ensure!(is_blocked()?, "the cluster's blocklist does not hold");
    set_on_host(&node.service, "  block: ['/other/']")?;
    wait_until("the URL is free", || Ok(!is_blocked()?))
}
