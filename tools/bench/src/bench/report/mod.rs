//! Runs the benchmarks of the manual, and writes their tables into its page on performance.
//!
//! Each [`Section`] keeps its results in a file of its own, so a later run continues where an earlier one ended. The page marks the place
//! of a section's table with comments, and the rest of it is written by hand.

mod chart;
mod comparison;
mod markdown;
mod section;
mod tables;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, anyhow, ensure};
use clap::{Parser, ValueEnum};

use self::section::{Measured, Section};
use super::figures::Samples;
use super::{cloud, compare, fast, idle, programs};
use d7y_rig::command::{command, output};
use d7y_rig::interrupt;
use d7y_rig::places::{Places, make_dir};

/// Relative to the manual's directory.
const PAGE: &str = "explanation/performance.md";
const CHART: &str = "charts/comparison.svg";

/// Run the benchmarks of docs/explanation/performance.md, and write its tables and the README's chart
///
/// Sections run in the order of the list below, and each table is written as soon as it is measured. The results are kept in
/// target/bench/report. A section is skipped if the same programs have already measured it with as many rounds, so run the command
/// again after an interruption or a failure. A new commit changes the programs. The chart needs the sections cuda and model.
/// Use an idle machine with 50 GB of free disk.
#[derive(clap::Args, Debug)]
pub struct Options {
    /// Sections to run, separated by commas [default: all]
    #[arg(long, value_enum, value_delimiter = ',')]
    sections: Vec<Section>,
    /// Measure also the sections that these programs have already measured
    #[arg(long)]
    again: bool,
    /// Run nothing, and write the page from the kept results
    #[arg(long, conflicts_with_all = ["sections", "again"])]
    write_only: bool,
    /// Directory of the manual
    #[arg(long, value_name = "DIRECTORY", default_value = "docs")]
    docs: PathBuf,
    /// Number of rounds of each benchmark
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(3..))]
    rounds: u32,
}

/// Sections run the commands that the page shows, so that these reproduce its figures.
#[derive(Parser)]
#[command(no_binary_name = true)]
enum Bench {
    Cloud(cloud::Options),
    Compare(compare::Options),
    Fast(fast::Options),
    Idle(idle::Options),
}

/// Runs the sections and writes the page.
///
/// # Errors
/// A section failed. The others have run all the same, and the page has that section's earlier results.
pub fn run(options: &Options) -> Result<()> {
    ensure!(
        options.docs.is_dir(),
        "{} is no directory; run this in the repository's root, or give --docs",
        options.docs.display()
    );
    let places = Places::find()?;
    let kept = places.results.join("report");
    make_dir(&kept)?;
    update(options, &kept, &programs::digest_of_d7y(&places)?, |command| measure(command, &places))
}

/// Measures the selected sections that `kept` lacks for these programs, and writes all that it has.
fn update(
    options: &Options,
    kept: &Path,
    programs: &str,
    mut measure: impl FnMut(&str) -> Result<(String, Samples)>,
) -> Result<()> {
    let mut measure_if_missing = |section: Section| -> Result<()> {
        let command = format!("{} --rounds {}", section.command(), options.rounds);
        if !options.again && section.is_measured(kept, &command, programs) {
            println!("==> {}: these programs have already measured it", section.name());
            return Ok(());
        }
        let (conditions, samples) = catch_unwind(AssertUnwindSafe(|| measure(&command)))
            .map_err(|_| anyhow!("the benchmark panicked"))??;
        section.save(kept, &Measured { command, programs: programs.to_owned(), conditions, samples })
    };
    let mut failed = Vec::new();
    for &section in Section::value_variants() {
        let is_selected =
            !options.write_only && (options.sections.is_empty() || options.sections.contains(&section));
        let measured = if is_selected { measure_if_missing(section) } else { Ok(()) };
        let written = write(section, kept, &options.docs);
        if let Err(error) = measured.and(written) {
            interrupt::wait_if_interrupted();
            eprintln!("error: {}: {error:#}", section.name());
            failed.push(section.name());
        }
    }
    ensure!(failed.is_empty(), "some sections failed; repeat them with --sections {}", failed.join(","));
    Ok(())
}

/// Returns the conditions and the samples of `cargo xtask bench` with these arguments.
fn measure(command: &str, places: &Places) -> Result<(String, Samples)> {
    let conditions = conditions(places)?;
    println!("==> bench {command}");
    let samples = match Bench::try_parse_from(command.split(' '))? {
        Bench::Cloud(options) => cloud::run(places, &options),
        Bench::Compare(options) => compare::run(places, &options),
        Bench::Fast(options) => fast::run(&options),
        Bench::Idle(options) => idle::run(&options),
    }?;
    Ok((conditions, samples))
}

/// Writes the section's table if it has results, and the chart if both of its sections have.
fn write(section: Section, kept: &Path, docs: &Path) -> Result<()> {
    let Some(Measured { command, conditions, samples, .. }) = section.load(kept)? else { return Ok(()) };
    let save = |name: &str, text: String| {
        std::fs::write(docs.join(name), text).with_context(|| format!("failed to write {name}"))
    };
    let text =
        format!("{}\n`cargo xtask bench {command}`, with {conditions}.", tables::of(section, &samples));
    let page = std::fs::read_to_string(docs.join(PAGE)).with_context(|| format!("failed to read {PAGE}"))?;
    let page = markdown::replace(&page, &section.name(), &text)
        .with_context(|| format!("{PAGE} has no place for the section {}", section.name()))?;
    save(PAGE, page)?;
    if matches!(section, Section::Cuda | Section::Model)
        && let Some((image, model)) = Section::Cuda.load(kept)?.zip(Section::Model.load(kept)?)
    {
        save(CHART, comparison::chart(&image.samples, &model.samples))?;
    }
    Ok(())
}

/// The programs name their own commits, because the checkout may have moved since they were built.
fn conditions(places: &Places) -> Result<String> {
    let version = |program: &str| {
        let printed = output(&mut command(places.daemon(program)?, ["--version"]))?;
        Ok(printed.trim().trim_start_matches(program).trim().to_owned())
    };
    let mut versions = programs::D7Y.into_iter().map(version).collect::<Result<Vec<_>>>()?;
    versions.sort();
    versions.dedup();
    let read = |path| std::fs::read_to_string(path).unwrap_or_default();
    let (processors, kernel) = (read("/proc/cpuinfo"), read("/proc/sys/kernel/osrelease"));
    let model = processors.lines().find_map(|line| Some(line.strip_prefix("model name")?.split_once(':')?.1));
    Ok(format!(
        "d7y {} and Linux {} on {} cores of {}",
        versions.join(" and "),
        kernel.trim().split('-').next().unwrap_or_default(),
        std::thread::available_parallelism()?,
        model.map_or(std::env::consts::ARCH, str::trim),
    ))
}

#[cfg(test)]
mod tests {
    use tempfile::TempDir;

    use super::*;

    /// A copy of the manual's page, in a directory that also keeps the results.
    fn manual() -> Result<(TempDir, Options)> {
        let copy = tempfile::tempdir()?;
        let docs = copy.path().to_path_buf();
        make_dir(docs.join("explanation"))?;
        make_dir(docs.join("charts"))?;
        std::fs::copy(Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs").join(PAGE), docs.join(PAGE))?;
        Ok((copy, Options { sections: Vec::new(), again: false, write_only: false, docs, rounds: 3 }))
    }

    fn written_tables(options: &Options) -> Result<usize> {
        Ok(std::fs::read_to_string(options.docs.join(PAGE))?.matches("`, with a test.").count())
    }

    fn results() -> (String, Samples) {
        ("a test".to_owned(), Samples::new())
    }

    /// Runs the report, and returns the commands that it has measured.
    fn measured(options: &Options, programs: &str) -> Result<Vec<String>> {
        let mut commands = Vec::new();
        update(options, &options.docs, programs, |command| {
            commands.push(command.to_owned());
            Ok(results())
        })?;
        Ok(commands)
    }

    #[test]
    fn each_section_has_a_valid_command_and_is_written_before_the_next_one_starts() -> Result<()> {
        let ((_copy, options), mut finished) = (manual()?, 0);
        update(&options, &options.docs, "a", |command| {
            Bench::try_parse_from(command.split(' '))?;
            assert_eq!(written_tables(&options)?, finished);
            assert_eq!(options.docs.join(CHART).exists(), finished >= 2);
            finished += 1;
            Ok(results())
        })?;
        assert_eq!(written_tables(&options)?, Section::value_variants().len());
        Ok(())
    }

    #[test]
    fn a_second_run_measures_only_the_sections_that_failed() -> Result<()> {
        let (_copy, options) = manual()?;
        let [failing, panicking] = [Section::Model, Section::Jvm].map(|it| it.command() + " --rounds 3");
        let first = update(&options, &options.docs, "a", |command| {
            ensure!(command != failing, "an error");
            assert_ne!(command, panicking);
            Ok(results())
        });
        assert!(first.is_err_and(|error| error.to_string().ends_with("--sections model,jvm")));
        assert_eq!(written_tables(&options)?, Section::value_variants().len() - 2);
        assert_eq!(measured(&options, "a")?, [failing, panicking]);
        assert_eq!(written_tables(&options)?, Section::value_variants().len());
        Ok(())
    }

    #[test]
    fn a_section_is_measured_again_for_other_programs_or_rounds_or_on_request() -> Result<()> {
        let (_copy, mut options) = manual()?;
        options.sections = vec![Section::Memory];
        for (programs, rounds, again, count) in [
            ("a", 3, false, 1),
            ("a", 3, false, 0),
            ("b", 3, false, 1),
            ("b", 5, false, 1),
            ("b", 5, true, 1),
        ] {
            (options.rounds, options.again) = (rounds, again);
            assert_eq!(measured(&options, programs)?.len(), count, "{programs}, {rounds}, {again}");
        }
        Ok(())
    }
}
