//! `cargo xtask upgrade-test`: upgrades a live cluster from older programs to today's, one daemon at a time.
//!
//! The cluster starts with the older programs. `Site` replaces each daemon in the order that `order` chooses, and keeps
//! its configuration file and its data. `Workload` reads files in running containers while the daemon is down and after it is
//! back, starts a new image, preheats with both CLIs, and counts what the registry has served.
//!
//! The suite leaves out private images and database servers, and covers systemd and the kubelet only with `--kubernetes`.

mod order;
mod site;
mod workload;

use std::path::PathBuf;

use anyhow::{Context, Result};

use d7y_rig::lab::{Lab, random_bytes};
use d7y_rig::places::Places;
use d7y_rig::progress::step;
use d7y_rig::table::Table;
use order::Member;
use site::Site;
use workload::Workload;

/// Upgrade a live cluster from the last release, daemon by daemon, under running containers
#[derive(clap::Args, Debug)]
pub struct Options {
    /// Directory with the five programs to upgrade from
    #[arg(long, value_name = "DIR", required_unless_present = "print_order")]
    old_programs: Option<PathBuf>,
    /// Seed of the random order, to repeat an earlier run
    #[arg(long)]
    seed: Option<u64>,
    /// Daemons to upgrade first; the others follow in random order
    #[arg(long, value_enum, value_name = "DAEMON", value_delimiter = ',')]
    order: Vec<Member>,
    /// Print the order and exit
    #[arg(long)]
    print_order: bool,
}

/// Runs the upgrade and prints what each step measured.
///
/// # Errors
/// An option is invalid, a daemon does not start, or a check fails. The logs are kept.
pub fn run(options: &Options) -> Result<()> {
    let seed = match options.seed {
        Some(seed) => seed,
        None => u64::from(u32::from_le_bytes(random_bytes()?)),
    };
    let order = order::choose(&options.order, seed)?;
    let names: Vec<_> = order.iter().map(Member::to_string).collect();
    println!("Seed {seed}. Repeat this run with --order {}", names.join(","));
    let Some(old) = options.old_programs.as_ref().filter(|_| !options.print_order) else { return Ok(()) };
    let binaries = old.canonicalize().with_context(|| format!("cannot open {}", old.display()))?;
    let new = Places::find()?;
    let mut lab = Lab::open(Places { binaries, is_release: true, ..new.clone() })?;
    let table = upgrade(&mut lab, new, &order);
    println!("\n{}\nAll {} daemons were upgraded.", lab.keep_logs(table)?, order.len());
    Ok(())
}

fn upgrade(lab: &mut Lab, new: Places, order: &[Member]) -> Result<Table> {
    let mut site = step("start the cluster with the old programs", || Site::start(lab))?;
    // From here on, the lab starts every daemon from the new programs.
    let old = std::mem::replace(&mut lab.places, new);
    let lab = &*lab;
    let mut workload = Workload::new(lab, old);
    let mut table = Table::new(&["Upgraded", "Containers", "Files read", "Registry copies"]);
    for member in std::iter::once(None).chain(order.iter().copied().map(Some)) {
        let title = member.map_or("check the old cluster".to_owned(), |member| format!("upgrade {member}"));
        let copies = step(&title, || {
            member.map_or(Ok(()), |member| replace(lab, &mut site, &mut workload, member))?;
            check(&site, &mut workload)
        })?;
        table.row(vec![
            member.map_or("nothing".to_owned(), |member| member.to_string()),
            workload.containers().to_string(),
            workload.files_read().to_string(),
            format!("{copies:.3}"),
        ]);
    }
    Ok(table)
}

fn replace(lab: &Lab, site: &mut Site, workload: &mut Workload<'_>, member: Member) -> Result<()> {
    site.stop(member)?;
    let reads = workload.begin_reads(site)?;
    site.restart(lab, member)?;
    workload.finish_reads(reads).context("a read that began while the daemon was down failed")
}

/// Returns how many copies of the images the registry has served.
fn check(site: &Site, workload: &mut Workload<'_>) -> Result<f64> {
    site.wait_ready()?;
    let sessions = site.watch_sessions()?;
    workload.start_new_image(site)?;
    workload.read_unfetched(site)?;
    workload.preheat(site)?;
    sessions.ensure_none_ended()?;
    workload.registry_copies(site)
}
