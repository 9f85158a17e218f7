//! `d7y doctor`: whether this node can start containers through d7y (or this seed serve them), and what to do where it
//! cannot.
//!
//! The daemons' own configuration files say what to look at. Nothing is compared by version where it can be tried, and
//! everything that is tried is removed again. Only its lines about the host stay, for the console.

mod args;
mod check;
mod cluster;
mod containerd;
mod daemons;
mod disk_speed;
mod driver;
mod frozen;
mod hosts;
mod kata;
mod kernel;
mod machine;
mod manager;
mod network;
mod note;
mod pods;
mod registries;
mod scratch;
pub mod secrets;
pub mod settings;
mod storage;
mod system;
#[cfg(test)]
mod tests;
mod trust;

use std::path::Path;
use std::process::ExitCode;

use anyhow::Result;
use clap::Parser;
use d7y_fuse::mounts::IdMappedMounts;
use serde::Serialize;

pub use args::{Args, DEFAULT_PEER, DEFAULT_SNAPSHOTTER};
use check::{Check, Fix, State};
pub use check::{IMAGES_AT_RISK, VERIFIERS};
pub use disk_speed::slow_disk;
pub use frozen::WriteProbe;
use machine::{Machine, ThisMachine};
use settings::Settings;

use crate::containerd::{Layout, Record, UserNamespaces};
use crate::installed;

/// The names of the checks that depend on other hosts' daemons.
const OF_THE_CLUSTER: [&str; 5] = ["manager", "scheduler", "seed", "gossip", cluster::NAME];

/// A warning or failure, for `d7y setup`.
pub struct Problem {
    pub name: &'static str,
    pub is_failure: bool,
    pub text: String,
}

#[derive(Serialize)]
struct Report {
    checks: Vec<Check>,
    warnings: usize,
    failed: usize,
}

pub fn run(args: &Args) -> Result<ExitCode> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let has_default_paths = args.containerd == Path::new(crate::containerd::DEFAULT_PROGRAM)
        && args.containerd_config == Path::new(crate::containerd::DEFAULT_CONFIG);
    let layout = has_default_paths.then(|| Record::layout_in_use(Path::new("/"))).flatten();
    let mut args = layout.map_or_else(|| args.clone(), |layout| args.clone().on(layout));
    args.is_uninstalling = has_default_paths && installed::is_uninstalling();
    let mut checks = runtime.block_on(examine(&args, &ThisMachine));
    if has_default_paths && installed::State::load().is_from_chart {
        advise_kubectl(&mut checks);
    }
    let report = Report::new(checks);
    args.output.print(&serde_json::to_value(&report)?, &report.text())?;
    Ok(ExitCode::from(report.exit_code()))
}

/// Runs all checks but the trial sandbox. Without a layout, those of containerd and the kubelet are left out.
pub fn problems(layout: Option<&Layout>) -> Result<Vec<Problem>> {
    let args = Args::try_parse_from(["doctor", "--no-sandbox"])?;
    let args = layout.map_or_else(|| args.clone(), |layout| args.clone().on(layout.clone()));
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let mut checks = runtime.block_on(examine(&args, &ThisMachine));
    checks.retain(|check| layout.is_some() || !is_about_containerd(check));
    let problem = |Check { name, state, detail, fix }| {
        Some(Problem {
            name,
            is_failure: state == State::Failed,
            text: format!("{name}: {detail} (fix: {})", fix?),
        })
    };
    Ok(checks.into_iter().filter_map(problem).collect())
}

/// The chart runs the manager, the schedulers and the seeds as pods, which have no units to start.
fn advise_kubectl(checks: &mut [Check]) {
    for check in checks.iter_mut().filter(|check| is_of_the_cluster(check.name)) {
        if check.fix.as_ref().is_some_and(|fix| fix.is_remote) {
            check.fix = Some(Fix::run("kubectl get pods -A -o wide -l app.kubernetes.io/name=d7y"));
        }
    }
}

/// Whether the check with this name depends on other hosts' daemons.
pub fn is_of_the_cluster(name: &str) -> bool {
    OF_THE_CLUSTER.contains(&name)
}

fn is_about_containerd(check: &Check) -> bool {
    check.name.starts_with("containerd.") || check.name == "kubelet.images"
}

/// What containerd is to be told of containers with user namespaces on this machine.
pub fn user_namespaces(root: &Path, snapshotter: &Path) -> UserNamespaces {
    let driver = settings::snapshotter_in(snapshotter).driver;
    let config = d7y_snapshotter::Config { driver, root_directory: root.into(), ..Default::default() };
    user_namespaces_of(&config)
}

pub fn user_namespaces_of(config: &d7y_snapshotter::Config) -> UserNamespaces {
    to_tell(kernel::id_mapped_mounts(config, &ThisMachine).as_ref())
}

fn to_tell(found: Option<&IdMappedMounts>) -> UserNamespaces {
    match found {
        Some(IdMappedMounts::Work) => UserNamespaces::Lazy,
        Some(IdMappedMounts::Refused(_)) => UserNamespaces::Copied,
        None => UserNamespaces::Unknown,
    }
}

async fn examine(args: &Args, machine: &impl Machine) -> Vec<Check> {
    let (settings, mut checks) = Settings::load(&args.peer, &args.snapshotter);
    // The defaults would lead to wrong findings.
    if checks.iter().any(|check| check.fix == Some(Fix::sudo())) {
        return checks;
    }
    for invalid in checks.iter_mut().filter(|check| check.fix.is_some()) {
        invalid.detail.push_str("; the other checks assume the defaults for this file");
    }
    checks.extend(secrets::check(&settings));
    // Most of the other checks write, and would hang.
    if let Some(frozen) = storage::frozen(&settings).await {
        checks.push(frozen);
        return checks;
    }
    if settings.mounts() {
        let id_mapped = kernel::id_mapped_mounts(&settings.snapshotter, machine);
        checks.extend(kernel::check(&settings, machine, id_mapped.as_ref()));
        let user_namespaces = to_tell(id_mapped.as_ref());
        checks.extend(containerd::check(args, &settings, machine, user_namespaces).await);
    }
    checks.extend(storage::check(&settings, machine));
    checks.extend(daemons::check(&settings).await);
    if args.is_uninstalling {
        // That containerd and the kubelet no longer use d7y is no fault, and `d7y setup` would cancel the uninstall.
        checks.retain(|check| !(is_about_containerd(check) && check.fix == Some(Fix::run("d7y setup"))));
        // The cluster's other daemons may be uninstalled already. That matters only if an image is still incomplete.
        checks.extend(network::check_images(&settings).await);
        checks.push(Check::warning(
            "uninstall",
            installed::UNINSTALLING,
            Fix::run("journalctl -u d7y-uninstall"),
        ));
    } else {
        let (identity, secret) = cluster::check(&settings, machine.now()).await;
        let is_shut_out = [Some(cluster::join_again(&settings)), Some(Fix::sudo())].contains(&secret.fix);
        checks.push(secret);
        // The others would cut it off, and be blamed for that.
        if !is_shut_out {
            checks.extend(network::check(&settings, &identity, machine).await);
        }
    }
    checks.extend(registries::check(&settings, &args.registry, machine.now()).await);
    if let Err(error) = note::leave(&d7y_peer::doctor_file(&settings.peer), &checks, machine.now()) {
        eprintln!("d7y: failed to save the check results that the manager's web console shows: {error}");
    }
    checks
}

impl Report {
    fn new(checks: Vec<Check>) -> Self {
        let count = |state| checks.iter().filter(|check| check.state == state).count();
        let (warnings, failed) = (count(State::Warning), count(State::Failed));
        Self { checks, warnings, failed }
    }

    fn exit_code(&self) -> u8 {
        u8::from(self.failed > 0)
    }

    fn text(&self) -> String {
        let mut lines = Vec::new();
        let width = self.checks.iter().map(|check| check.name.len()).max().unwrap_or_default();
        for Check { name, state, detail, fix } in &self.checks {
            lines.push(format!("{state:<8} {name:<width$}  {detail}"));
            if let Some(fix) = fix {
                lines.push(format!("{:<8} {:<width$}  -> {fix}", "", ""));
            }
        }
        lines.push(format!(
            "{} checks, {} failed, {} warnings\n",
            self.checks.len(),
            self.failed,
            self.warnings
        ));
        lines.join("\n")
    }
}
