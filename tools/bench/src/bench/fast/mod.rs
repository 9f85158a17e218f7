//! A large file and a large layer on links without a rate limit, beside curl and igzip.
//!
//! Each round has a new cluster, and measures the baseline and d7y one after the other. [`Recorder`] takes the times.

mod file;
mod index;
mod recorder;

use std::path::PathBuf;
use std::time::Duration;

use anyhow::Result;
use clap::ValueEnum;

use self::recorder::Recorder;
use super::Results;
use super::figures::Samples;
use d7y_rig::lab::Lab;
use d7y_rig::places::Places;

/// Measure a large file and the indexing of a large layer on unlimited links, beside curl and igzip; needs curl, nginx, openssl and igzip
#[derive(clap::Args, Debug)]
pub struct Options {
    /// Number of rounds; the table has the medians
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
    /// Size of the file in MiB; 0 measures no file
    #[arg(long, default_value_t = 1024)]
    mib: u64,
    /// Ways to download the file
    #[arg(long, value_enum, value_delimiter = ',', default_value = "get,proxy,mirror,mount,s3")]
    ways: Vec<file::Way>,
    /// Networks over which the file is downloaded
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
/// A download failed, or a file arrived with other bytes.
pub fn run(options: &Options) -> Result<Samples> {
    let places = Places::find()?;
    let (results, mut recorder) = (Results::new("fast", &places)?, Recorder::default());
    for _ in 0..options.rounds {
        for network in options.networks.iter().filter(|_| options.mib > 0) {
            let mut lab = Lab::open(places.clone())?;
            lab.is_plaintext = matches!(network, Network::Plaintext | Network::DistantPlaintext);
            let is_distant = matches!(network, Network::DistantTls | Network::DistantPlaintext);
            recorder.group =
                network.to_possible_value().map(|value| value.get_name().into()).unwrap_or_default();
            lab.keep_logs(file::round(
                &lab,
                options,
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
    Ok(recorder.speeds())
}
