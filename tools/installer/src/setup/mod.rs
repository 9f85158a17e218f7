//! `d7y setup` brings this host to the wanted state, and `d7y uninstall` reverses it.
//!
//! A [`plan::Plan`] lists the files that differ from the wanted ones, without changing anything. [`apply`] writes them through a
//! [`files::Journal`], restarts the services that read them, and restores the old files if a step fails. [`switch`] moves containerd
//! and the kubelet between the snapshotters, for both commands. [`directories`] decides where the data is, and [`moving`] moves it.

mod apply;
pub mod directories;
mod docker;
mod files;
mod markers;
mod moving;
mod paths;
mod plan;
mod proxy;
mod report;
mod request;
mod secret;
mod settings;
mod space;
pub mod state;
pub mod switch;
mod systemd;
#[cfg(test)]
mod tests;
pub mod uninstall;
mod volatile;

use std::path::Path;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

use crate::doctor;
use docker::Docker;
pub use paths::PROGRAM_DIRECTORIES;
use plan::Plan;
use report::Report;
pub use request::Args;
use request::{Request, Role};
pub use settings::overlay;
use state::State;
pub use volatile::SAVED_SETTINGS;

/// How long a scheduler that has just started may take to register with its manager.
const REGISTRATION_DEADLINE: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

pub fn run(args: &Args) -> Result<ExitCode> {
    let mut report = Report::new(args.dry_run);
    let done = set_up(args, &mut report);
    report.finish(done, args.output)
}

fn set_up(args: &Args, report: &mut Report) -> Result<()> {
    let root = Path::new("/");
    let program = std::env::current_exe().context("cannot find the path of d7y")?;
    let _lock = (!args.dry_run).then(state::lock).transpose()?;
    let is_running = || systemd::is_active("d7y-snapshotter");
    if args.finish_move {
        return moving::finish_pending(root, report, is_running);
    }
    if args.stand_down {
        return switch::stand_down(report);
    }
    if !args.dry_run {
        let has_booted = volatile::restore(root)?;
        if args.resume && !has_booted {
            return switch::keep_agent(report);
        }
        // No unit has moved the snapshots during that boot.
        if has_booted && let Err(error) = moving::finish_pending(root, report, is_running) {
            report.warn(format_args!("{error:#}"));
        }
    }
    let request = Request::new(args, root)?;
    if request.has(Role::Manager) || request.has(Role::Scheduler) {
        // A host without systemd is refused below, except in a dry run.
        systemd::require_credentials(&systemd::run("systemctl", &["--version"]).unwrap_or_default())?;
    }
    let plan =
        Plan::new(&request, root, program.parent().context("the path of d7y has no parent directory")?)?;
    if let Some(switch) = &plan.switch {
        report.distribution.clone_from(&switch.layout.distribution);
    }
    plan.warnings.iter().for_each(|warning| report.warn(warning));
    let secret = secret::Step::needed(&request, &plan, root)?;
    if args.dry_run {
        apply::predict(&plan, secret.as_ref(), report)?;
        report.message =
            if report.changed { "Nothing was changed (--dry-run)." } else { "This host is ready." }.into();
        return Ok(());
    }
    systemd::require()?;
    apply::apply(&plan, secret.as_ref(), report)?;
    volatile::save(root)?;
    if args.from_chart {
        State { is_from_chart: true, ..State::load() }.save(&mut files::Journal::default())?;
    }
    if request.has_peer() && !args.new_node {
        check(&request, &plan, report)?;
    }
    report.message = "This host is ready.".into();
    report.next = next_steps(&request, &plan);
    Ok(())
}

/// Runs `d7y doctor`, and reports only its warnings and failures.
fn check(request: &Request<'_>, plan: &Plan, report: &mut Report) -> Result<()> {
    let deadline = Instant::now() + REGISTRATION_DEADLINE;
    let is_from_chart = State::load().is_from_chart;
    let is_starting =
        report.changed && !is_from_chart && (request.has(Role::Scheduler) || plan.peer.gossip.is_enabled());
    let switch = plan.switch.as_ref().filter(|switch| !switch.leaves_containerd_stopped());
    let problems = loop {
        let problems = doctor::problems(switch.map(|switch| &switch.layout))?;
        let is_early =
            problems.iter().any(|problem| matches!(problem.name, "manager" | "scheduler" | "seed"));
        if !is_starting || !is_early || Instant::now() > deadline {
            break problems;
        }
        std::thread::sleep(POLL_INTERVAL);
    };
    // Setup has corrected d7y's own setting. Verifiers that are still bypassed would be so without d7y.
    let is_fatal = |problem: &doctor::Problem| problem.is_failure && problem.name != doctor::VERIFIERS;
    let (failures, warnings): (Vec<_>, Vec<_>) = problems.into_iter().partition(is_fatal);
    // The plan has already said why the kubelet is not configured.
    let warnings = warnings.iter().filter(|problem| problem.name != "kubelet.images");
    // The chart starts the cluster's other daemons at the same time, and their pods report their own state.
    let warnings = warnings.filter(|problem| !(is_from_chart && doctor::is_of_the_cluster(problem.name)));
    warnings.for_each(|problem| report.warn(&problem.text));
    let failures: Vec<_> = failures.into_iter().map(|problem| problem.text).collect();
    ensure!(failures.is_empty(), "d7y is installed, but d7y doctor reports: {}", failures.join("; "));
    Ok(())
}

fn next_steps(request: &Request<'_>, plan: &Plan) -> Vec<String> {
    let mut lines = Vec::new();
    let address = request.manager.as_deref().unwrap_or(&plan.peer.manager.address);
    let host = Some(request::host(address)).filter(|host| !host.is_empty()).unwrap_or(request::LOCALHOST);
    if request.has(Role::Manager) {
        lines.push(format!("Console: https://{host}:8080"));
        lines.push(
            "  Log in as root. To see the first password: journalctl -u d7y-manager | grep password".into(),
        );
    }
    let is_shared = host != request::LOCALHOST || request.scheduler.is_some();
    if request.is_first_host() && is_shared {
        lines.push(
            "Back up /etc/d7y/cluster.secret and /etc/d7y/index.key (the key with which seeds sign).".into(),
        );
    }
    let docker = plan.switch.as_ref().and_then(|_| Docker::find(Path::new("/")).ok()?);
    let docker_uses_d7y = docker.as_ref().map(Docker::uses_d7y);
    if docker_uses_d7y == Some(false) {
        lines.push("Docker does not use d7y. To switch it: d7y setup --docker".into());
    } else if !plan.docker_edits.is_empty() {
        lines.push("Pull your Docker images again. Those of Docker's classic store stay on disk, hidden until d7y uninstall.".into());
    }
    let has_kubelet = plan.switch.as_ref().is_some_and(|switch| switch.layout.kubelet.is_some());
    lines.push(format!(
        "Next: {}",
        match () {
            () if request.has(Role::Manager) && is_shared =>
                "d7y cluster join-token --role node --uses COUNT",
            () if request.is_first_host() && is_shared => "scp -p /etc/d7y/cluster.secret HOST:/etc/d7y/",
            () if has_kubelet => "start a pod, then run d7y status",
            () if docker_uses_d7y == Some(true) => "docker run IMAGE",
            () if request.has(Role::Node) => "nerdctl --snapshotter d7y run IMAGE",
            () if request.has_peer() => "d7y status",
            () => "systemctl status 'd7y-*'",
        }
    ));
    lines
}
