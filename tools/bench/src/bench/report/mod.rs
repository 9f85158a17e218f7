//! Runs the benchmarks of the manual's performance pages, and writes those pages with their charts.
//!
//! Each [`Section`] keeps its results in a file of its own. Each [`page`] is written from all files that exist. For a section without
//! a file, [`sources`] takes the figures from the pages as they are.

mod chart;
mod cloud;
mod comparison;
mod markdown;
mod page;
mod section;
mod sources;

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use clap::{Parser, ValueEnum};

use self::section::{LAYOUT, Measured, Run, Section, Sizes};
use self::sources::Sources;
use super::figures::Samples;
use super::{boot, compare, fast, idle, indexing, rollout, spread, stages, volume};
use d7y_rig::command::{command, output};
use d7y_rig::interrupt;
use d7y_rig::places::{Places, make_dir};

/// Run all benchmarks of docs/explanation/performance.md, and write that page, comparison.md, benchmarks.md and the charts
///
/// Each section keeps its results in target/bench/report, and the pages are written from all that are there. A section without results
/// keeps the figures and the commit that the pages already have. Use an idle machine with 40 GB of free disk.
#[derive(clap::Args, Debug)]
pub struct Options {
    /// Sections to run, separated by commas [default: all]
    #[arg(long, value_enum, value_delimiter = ',')]
    sections: Vec<Section>,
    /// Run nothing, and write the page from the kept results
    #[arg(long, conflicts_with = "sections")]
    write_only: bool,
    /// OCI layout with the tags v1, v2 and v3, to use instead of building the CUDA image
    #[arg(long, value_name = "DIRECTORY")]
    cuda: Option<String>,
    /// Directory of the manual
    #[arg(long, value_name = "DIRECTORY", default_value = "docs")]
    docs: PathBuf,
    #[command(flatten)]
    sizes: Sizes,
}

/// Sections run the commands that the page shows, so that these reproduce its figures.
#[derive(Parser)]
#[command(no_binary_name = true)]
enum Bench {
    Boot(boot::Options),
    Cloud(super::cloud::Options),
    Compare(compare::Options),
    Fast(fast::Options),
    Idle(idle::Options),
    Indexing(indexing::Options),
    Rollout(rollout::Options),
    Spread(spread::Options),
    Stages(stages::Options),
    Volume(volume::Options),
}

/// Runs the sections and writes the page.
///
/// # Errors
/// A section failed. The others have run all the same, and the page has that section's earlier results.
pub fn run(options: &Options) -> Result<()> {
    let Options { sections, docs, .. } = options;
    ensure!(
        docs.is_dir(),
        "{} is no directory; run this in the repository's root, or give --docs",
        docs.display()
    );
    let (places, all) = (Places::find()?, Section::value_variants());
    let kept = places.results.join("report");
    make_dir(&kept)?;
    let mut failed = Vec::new();
    let is_chosen =
        |section: &&Section| !options.write_only && (sections.is_empty() || sections.contains(section));
    for section in all.iter().filter(is_chosen) {
        if let Err(error) = measure(*section, options, &places).and_then(|measured| measured.save(&kept)) {
            interrupt::wait_if_interrupted();
            eprintln!("error: {}: {error:#}", section.name());
            failed.push(section.name());
        }
    }
    let measured =
        all.iter().filter_map(|section| section.load(&kept).transpose()).collect::<Result<Vec<_>>>()?;
    write(&measured, docs)?;
    ensure!(failed.is_empty(), "some sections failed; repeat them with --sections {}", failed.join(","));
    Ok(())
}

fn measure(section: Section, options: &Options, places: &Places) -> Result<Measured> {
    let conditions = conditions(places)?;
    let run = |command: String| {
        println!("==> bench {command}");
        let layout = options.cuda.as_deref().unwrap_or_default();
        let samples = bench(command.split(' ').map(|word| if word == LAYOUT { layout } else { word }))?;
        Ok(Run { command, samples })
    };
    let commands = section.commands(if options.cuda.is_some() { LAYOUT } else { "cuda" }, &options.sizes);
    let runs = commands.into_iter().map(run).collect::<Result<_>>()?;
    Ok(Measured { section, conditions, runs })
}

fn bench<'a>(words: impl Iterator<Item = &'a str>) -> Result<Samples> {
    match Bench::try_parse_from(words)? {
        Bench::Boot(options) => boot::run(&options),
        Bench::Cloud(options) => super::cloud::run(&Places::find()?, &options),
        Bench::Compare(options) => compare::run(&Places::find()?, &options),
        Bench::Fast(options) => fast::run(&options),
        Bench::Idle(options) => idle::run(&options),
        Bench::Indexing(options) => indexing::run(&options),
        Bench::Rollout(options) => rollout::run(&options),
        Bench::Spread(options) => spread::run(&options),
        Bench::Stages(options) => stages::run(&options),
        Bench::Volume(options) => volume::run(&options),
    }
}

fn write(measured: &[Measured], docs: &Path) -> Result<()> {
    let earlier = earlier_pages(docs)?;
    let sources = Sources::new(measured, &earlier);
    let charts = page::charts(sources).into_iter().map(|(name, svg)| (format!("charts/{name}"), svg));
    for (name, text) in page::PAGES.map(str::to_owned).into_iter().zip(page::texts(sources)?).chain(charts) {
        let path = docs.join(name);
        path.parent().map_or(Ok(()), make_dir)?;
        std::fs::write(&path, text).with_context(|| format!("failed to write {}", path.display()))?;
        println!("wrote {}", path.display());
    }
    Ok(())
}

fn earlier_pages(docs: &Path) -> Result<String> {
    let paths = page::PAGES.iter().map(|name| docs.join(name)).filter(|path| path.exists());
    paths
        .map(|path| {
            std::fs::read_to_string(&path).with_context(|| format!("failed to read {}", path.display()))
        })
        .collect()
}

/// The programs name their own commits, because the checkout may have moved since they were built.
fn conditions(places: &Places) -> Result<String> {
    let version = |program: &str| {
        let printed = output(&mut command(places.daemon(program)?, ["--version"]))?;
        Ok(printed.trim().trim_start_matches(program).trim().to_owned())
    };
    let programs = ["d7y", "d7y-peer", "d7y-snapshotter", "d7y-scheduler", "d7y-manager"];
    let mut versions = programs.into_iter().map(version).collect::<Result<Vec<_>>>()?;
    versions.sort();
    versions.dedup();
    let containerd = output(&mut command(places.tools.join("containerd"), ["--version"]))?;
    let containerd = containerd.split([' ', '+']).nth(2).unwrap_or_default();
    let read = |path| std::fs::read_to_string(path).unwrap_or_default();
    let (processors, memory, kernel) =
        (read("/proc/cpuinfo"), read("/proc/meminfo"), read("/proc/sys/kernel/osrelease"));
    let field = |text: &str, name: &str| {
        text.lines().find_map(|line| Some(line.strip_prefix(name)?.split_once(':')?.1.trim().to_owned()))
    };
    let model = field(&processors, "model name").unwrap_or_else(|| std::env::consts::ARCH.into());
    let has_sha = processors.split_whitespace().any(|flag| ["sha_ni", "sha2"].contains(&flag));
    let kibibytes = field(&memory, "MemTotal").and_then(|it| it.trim_end_matches(" kB").parse::<u64>().ok());
    Ok(format!(
        "d7y {}, containerd {containerd} and Linux {}, on {} cores ({model}, {} SHA instructions) with {} GiB of memory",
        versions.join(" and "),
        kernel.trim().split('-').next().unwrap_or_default(),
        std::thread::available_parallelism()?,
        if has_sha { "with" } else { "without" },
        kibibytes.unwrap_or_default() >> 20,
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_command_is_valid_and_its_results_are_kept() -> Result<()> {
        let (sizes, kept) = (
            Sizes { rounds: 1, shard_mib: 5, image_mib: 1, file_mib: 1, spread_mib: 2 },
            tempfile::tempdir()?,
        );
        for &section in Section::value_variants() {
            for command in section.commands("cuda", &sizes) {
                Bench::try_parse_from(command.split(' '))?;
            }
            assert!(section.load(kept.path())?.is_none());
            Measured { section, conditions: "c".into(), runs: Vec::new() }.save(kept.path())?;
            assert_eq!(
                section.load(kept.path())?.map(|it| (it.section, it.conditions)),
                Some((section, "c".into()))
            );
        }
        Ok(())
    }

    /// Otherwise a run of some sections would lose or change the figures of the others.
    #[test]
    fn the_manuals_pages_are_rewritten_unchanged_without_results() -> Result<()> {
        let earlier = earlier_pages(&Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs"))?;
        let written = page::texts(Sources::new(&[], &earlier))?.concat();
        assert_eq!(written, earlier, "run cargo xtask bench report --write-only");
        Ok(())
    }
}
