//! A large file and a large image on links without a rate limit, beside curl and containerd's overlayfs snapshotter.
//!
//! Each round has a new cluster, and measures the baseline and d7y one after the other. [`Recorder`] takes the times.

mod file;
mod image;
mod recorder;

use std::path::PathBuf;

use anyhow::Result;

use self::recorder::Recorder;
use super::Results;
use crate::rig::lab::Lab;
use crate::rig::places::Places;

/// Measure a large file and a large image on unlimited links, beside curl and containerd 2; needs curl, nginx, openssl and igzip
#[derive(clap::Args, Debug)]
pub struct Options {
    /// Number of rounds; the table has the medians
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
    /// Size of the file in MiB; 0 measures no file
    #[arg(long, default_value_t = 1024)]
    mib: u64,
    /// Also start this image, which must print a line: an OCI layout DIR:TAG, or a reference that skopeo reads
    #[arg(long, value_name = "REF")]
    image: Option<String>,
    /// Also read this file of the image on the second node; choose a large one that the start does not use
    #[arg(long, value_name = "PATH", requires = "image")]
    read: Option<PathBuf>,
}

/// Runs the benchmark.
///
/// # Errors
/// A download or a start failed, or a file arrived with other bytes.
pub fn run(options: &Options) -> Result<()> {
    let places = Places::find()?;
    let (results, mut recorder) = (Results::new("fast", &places)?, Recorder::default());
    for _ in 0..options.rounds {
        if options.mib > 0 {
            let lab = Lab::open(places.clone())?;
            lab.keep_logs(file::round(&lab, options.mib << 20, &mut recorder))?;
        }
        if let Some(reference) = &options.image {
            let lab = Lab::open(places.clone())?;
            lab.keep_logs(image::round(&lab, reference, options.read.as_deref(), &mut recorder))?;
        }
        results.save(recorder.samples())?;
    }
    println!("\n{}", recorder.table());
    println!("Medians of {} rounds. All samples are in {}", options.rounds, results.path().display());
    Ok(())
}
