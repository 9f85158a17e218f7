//! A large file, many small files and a large layer on links without a rate limit, beside curl and igzip.
//!
//! Each round has a new cluster, and measures the baseline and d7y one after the other. [`Recorder`] takes the times.

mod file;
mod index;
mod origin;
mod recorder;

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Result, ensure};
use clap::ValueEnum;

use self::recorder::Recorder;
use super::Results;
use super::figures::Samples;
use d7y_rig::dice::Dice;
use d7y_rig::lab::Lab;
use d7y_rig::places::Places;

/// Measure a large file, many small files and the indexing of a large layer on unlimited links, beside curl and igzip; needs curl, nginx, openssl and igzip
#[derive(clap::Args, Debug)]
pub struct Options {
    /// Number of rounds; the table has the medians
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
    /// Size of the large file in MiB; 0 measures none
    #[arg(long, default_value_t = 1024)]
    mib: u64,
    /// Also read this many files of 1 to 8 KiB, twice on the same node
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(2..))]
    files: Option<u32>,
    /// Seed for the sizes of the small files
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Ways to read the files
    #[arg(long, value_enum, value_delimiter = ',', default_value = "get,mount,volume,proxy,mirror,hub,s3")]
    ways: Vec<file::Way>,
    /// Networks over which the files are read
    #[arg(long, value_enum, value_delimiter = ',', default_value = "tls,tls-2ms,plaintext,plaintext-2ms")]
    networks: Vec<Network>,
    /// Directory with Dragonfly's `scheduler`, `dfdaemon` and `dfget`, to measure them on the plaintext networks
    #[arg(long, value_name = "DIRECTORY")]
    dragonfly: Option<PathBuf>,
    /// Also index this image's largest layer: an OCI layout DIR:TAG, or a reference that skopeo reads; may be repeated
    #[arg(long, value_name = "REF")]
    image: Vec<String>,
}

/// The connections between the peers, and the round-trip time that is added for the nodes.
#[derive(Clone, Copy, Debug, clap::ValueEnum)]
enum Network {
    Tls,
    #[value(name = "tls-2ms")]
    DistantTls,
    Plaintext,
    #[value(name = "plaintext-2ms")]
    DistantPlaintext,
}

/// Runs the benchmark.
///
/// # Errors
/// A download failed, or a file arrived with other bytes. The other ways have been measured and printed all the same.
pub fn run(options: &Options) -> Result<Samples> {
    let places = Places::find()?;
    let (results, mut recorder) = (Results::new("fast", &places)?, Recorder::default());
    let mut dice = Dice::new(options.seed);
    let small: Vec<_> =
        (0..options.files.unwrap_or(0)).map(|_| 1024 + u64::from(dice.below(7 << 10))).collect();
    let large = if options.mib > 0 { vec![options.mib << 20] } else { Vec::new() };
    let contents = [("", large), (", small files", small)];
    for _ in 0..options.rounds {
        let cases = options.networks.iter().flat_map(|network| contents.iter().map(move |it| (network, it)));
        for (network, (suffix, sizes)) in cases.filter(|(_, (_, sizes))| !sizes.is_empty()) {
            let mut lab = Lab::open(places.clone())?;
            lab.is_plaintext = matches!(network, Network::Plaintext | Network::DistantPlaintext);
            let is_distant = matches!(network, Network::DistantTls | Network::DistantPlaintext);
            recorder.group =
                network.to_possible_value().map(|value| value.get_name().into()).unwrap_or_default();
            recorder.group.push_str(suffix);
            lab.keep_logs(file::round(
                &lab,
                options,
                sizes,
                is_distant.then_some(Duration::from_millis(2)),
                &mut recorder,
            ))?;
        }
        for reference in &options.image {
            recorder.group = reference.rsplit('/').next().unwrap_or_default().to_owned();
            Lab::run(|lab| index::round(lab, reference, &mut recorder))?;
        }
        results.save(recorder.samples())?;
    }
    println!("\n{}", recorder.table());
    println!("Medians of {} rounds. All samples are in {}", options.rounds, results.path().display());
    ensure!(recorder.failures.is_empty(), "some ways failed:\n{}", recorder.failures.join("\n"));
    Ok(recorder.figures())
}
