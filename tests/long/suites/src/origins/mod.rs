//! `cargo xtask origins`: checks that d7y asks no more of a generated origin than containerd or curl does.
//!
//! A seed draws a [`Case`]: an image or a file, and an origin's rate, workers, quota, delays, proxies and redirects. A `Trial`
//! downloads the `Content` from a new `Origin`, whose `Server` records each request in a `Ledger`.
//!
//! containerd or curl runs first. If it succeeds, d7y must deliver the same bytes, with one seed peer and with two. Also:
//!
//! - The registry gets at most one more request per blob. Requests to storage do not count.
//! - The origin sends at most 1.05 copies of each blob.
//! - The registry has no more requests for blobs at once than the three of a plain pull, so other clients queue no sooner.
//! - A large blob that is redirected to storage is read in ranges.
//!
//! The manual states three exceptions. A first response after 15 s makes containerd pull too. nginx's cache fetches a file for the
//! HEAD that checks access. And a file's ranges need a new signed URL when the last one has expired.
//!
//! Two of three seeds draw a short case with one `Behaviour`, such as a lost blob or a client that cancels. Its last attempt must
//! succeed. Where a client makes two attempts or pulls two images, the bounds are doubled, and a faulty blob's requests do not count.
//!
//! The origins speak HTTP/1.1 without TLS or logins, and the cluster has one node. `tests/e2e/privileged/registries.rs` has
//! more registries that fail, and bounds the requests for their faulty blobs.

mod case;
mod content;
mod ledger;
mod origin;
mod server;
mod trial;
mod wire;

use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use d7y_rig::lab::{Lab, random_bytes};
use d7y_rig::places::Places;

pub use case::Case;
use case::{Behaviour, Kind, MIB, Route};
use content::Content;
use ledger::Stated;
use trial::{Outcome, Trial};

/// The limit for the plain client. It ends a case that hangs, and measures nothing.
const PLAIN_LIMIT: Duration = Duration::from_secs(300);
/// d7y has failed after twice the plain client's time and this much more.
const GRACE: Duration = Duration::from_secs(60);
/// The documented size above which d7y reads from storage in ranges.
const RANGES_ABOVE: u64 = 16 * MIB;
/// The documented time after which containerd pulls a layer of which no data has come.
const FALLBACK_AFTER: Duration = Duration::from_secs(15);
/// A finding shows this many requests. The saved logs have all.
const SHOWN_REQUESTS: usize = 40;

/// Check that d7y succeeds on random origins wherever containerd or curl does, and costs them no more
#[derive(clap::Args, Debug)]
pub struct Options {
    /// Seed of the first case; each further case takes the next number [default: random]
    #[arg(long)]
    seed: Option<u64>,
    /// Time for which new cases are started; with 0, one case is run
    #[arg(long, default_value_t = 0)]
    minutes: u64,
    /// Behaviour that each case must have; other seeds are skipped
    #[arg(long, value_name = "BEHAVIOUR")]
    with: Option<Behaviour>,
    /// Directory with the programs to test [default: those of this tree]
    #[arg(long, value_name = "DIR")]
    programs: Option<PathBuf>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    Passed,
    /// The plain client failed, so d7y did not run.
    NotCompared,
}

/// Runs cases, and prints each finding with its case and the command that repeats it.
///
/// # Errors
/// A case had a finding.
pub fn run(mut places: Places, options: &Options) -> Result<()> {
    let mut command = "cargo xtask origins".to_owned();
    if let Some(dir) = &options.programs {
        places.binaries = dir.canonicalize().with_context(|| format!("failed to open {}", dir.display()))?;
        command += &format!(" --programs {}", dir.display());
    }
    let first = options.seed.map_or_else(|| random_bytes().map(|it| u32::from_le_bytes(it).into()), Ok)?;
    let end = Instant::now() + Duration::from_secs(60 * options.minutes);
    let (mut cases, mut compared, mut failed) = (0, 0, 0);
    let drawn = (0..u64::MAX).map(|step| first.wrapping_add(step)).map(|seed| (seed, Case::draw(seed)));
    for (seed, case) in drawn.filter(|(_, case)| options.with.is_none() || case.behaviour == options.with) {
        println!("==> seed {seed}: {case}");
        let verdict = Lab::open(places.clone()).and_then(|lab| check(&lab, &case));
        // A download that fails because Ctrl-C has ended the lab is no finding.
        d7y_rig::interrupt::wait_if_interrupted();
        match verdict {
            Ok(verdict) => compared += u64::from(verdict == Verdict::Passed),
            Err(finding) => {
                println!("FINDING with seed {seed}: {case}\n{finding:#}\nRepeat it: {command} --seed {seed}");
                failed += 1;
            }
        }
        cases += 1;
        if Instant::now() >= end {
            break;
        }
    }
    ensure!(failed == 0, "{failed} of {cases} cases had a finding");
    println!("No finding in {cases} cases. The plain client succeeded in {compared}.");
    Ok(())
}

/// Runs the plain client in this lab, and then both clusters side by side, each in a lab of its own.
///
/// # Errors
/// d7y has failed or exceeded a bound, or a cluster did not start.
pub fn check(lab: &Lab, case: &Case) -> Result<Verdict> {
    let content = &Content::write(lab, case)?;
    let plain = Trial { lab, case, content, limit: PLAIN_LIMIT }.plain()?;
    println!("    plain: {}", summary(&plain, content));
    if let Err(error) = &plain.checksum {
        println!("    Not compared, because the plain client failed: {error:#}");
        return Ok(Verdict::NotCompared);
    }
    let (plain, limit) = (&plain, 2 * plain.took + GRACE);
    let run = |seeds| {
        let lab = &Lab::open(lab.places.clone())?;
        lab.keep_logs(compare(&Trial { lab, case, content, limit }, seeds, plain))
    };
    let results = std::thread::scope(|scope| {
        let threads = [1, 2].map(|seeds| scope.spawn(move || run(seeds)));
        threads.map(|thread| thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
    });
    let findings = Vec::from_iter(results.into_iter().filter_map(Result::err).map(|it| format!("{it:#}")));
    ensure!(findings.is_empty(), findings.join("\n"));
    Ok(Verdict::Passed)
}

fn compare(trial: &Trial<'_>, seeds: usize, plain: &Outcome) -> Result<()> {
    let outcome = trial.through_d7y(seeds)?;
    let name = if seeds == 1 { "d7y with one seed peer" } else { "d7y with two seed peers" };
    println!("    {name}: {}", summary(&outcome, trial.content));
    let is_faulty =
        matches!(trial.case.behaviour, Some(Behaviour::Lost | Behaviour::Emptied | Behaviour::Late));
    let [ours, theirs] =
        [&outcome, plain].map(|it| it.ledger.without(is_faulty.then(|| trial.content.top())));
    let mut found = ours.excesses(&theirs, &trial.content.blobs, stated(trial.case, &outcome));
    for (name, _) in trial.content.blobs.iter().filter(|(_, bytes)| *bytes > RANGES_ABOVE) {
        if matches!(trial.case.route, Route::Redirect { .. }) && outcome.ledger.requests_to_storage(name) == 1
        {
            found.push(format!("storage got no parallel ranges for {name:.8}"));
        }
    }
    match &outcome.checksum {
        Err(error) => found.insert(0, format!("the download failed: {error:#}")),
        Ok(sum) if plain.checksum.as_ref().ok() != Some(sum) => found.insert(0, "the content differs".into()),
        Ok(_) => {}
    }
    if found.is_empty() {
        return Ok(());
    }
    let requests = outcome.ledger.to_string();
    std::fs::write(trial.lab.dir().join("origin.log"), &requests)?;
    std::fs::write(trial.lab.dir().join("origin-plain.log"), plain.ledger.to_string())?;
    let shown = Vec::from_iter(requests.lines().take(SHOWN_REQUESTS)).join("\n");
    bail!("{name}:\n  - {}\nThe first requests in origin.log:\n{shown}", found.join("\n  - "))
}

fn stated(case: &Case, outcome: &Outcome) -> Stated {
    match (case.kind, &case.route) {
        // How much of a failed or cancelled attempt is kept depends on a race, for the plain client too.
        _ if case.behaviour.is_some_and(|it| it != Behaviour::Redirect) => {
            Stated { is_read_twice: true, renewals: 0 }
        }
        (Kind::Image, _) => {
            // The rig and the daemons need up to a second besides.
            let is_late = case.delay.is_some_and(|delay| delay + Duration::from_secs(1) > FALLBACK_AFTER);
            Stated { is_read_twice: is_late, renewals: 0 }
        }
        (Kind::File, Route::Redirect { life, .. }) => {
            Stated { is_read_twice: false, renewals: outcome.took.div_duration_f64(*life) as usize }
        }
        (Kind::File, route) => Stated { is_read_twice: matches!(route, Route::NginxCache), renewals: 0 },
    }
}

fn summary(outcome: &Outcome, content: &Content) -> String {
    let result = if outcome.checksum.is_ok() { "done" } else { "failed" };
    format!("{result} after {:.1?}, {}", outcome.took, outcome.ledger.totals(&content.blobs))
}
