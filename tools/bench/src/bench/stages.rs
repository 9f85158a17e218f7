//! The CPU time of each stage that all bytes of a file pass, with the libraries that the daemons use.

use std::fs::File;
use std::hint::black_box;
use std::io::Write;

use anyhow::{Result, anyhow};
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::digest::{SHA256, digest};
use rustix::time::{ClockId, clock_gettime};

use super::figures::{Figures, Samples};
use d7y_rig::image::noise;
use d7y_rig::places::{Places, make_dir};

/// The rate at which a stage needs a whole core.
pub(super) const RATE: &str = "GB/s on one core";
pub(super) const STAGES: [&str; 6] = [
    "TLS encryption",
    "TLS decryption",
    "BLAKE3 of each piece",
    "SHA-256 of the file",
    "Write to the page cache",
    "Copy to the output file",
];

const PIECE_BYTES: usize = 1 << 20;
/// The most that one TLS record holds.
const RECORD_BYTES: usize = 16 << 10;

/// Time each serial stage of a file's path by itself, and project the rate at which it would saturate one core
///
/// The TLS stages are the cipher alone, AES-256-GCM, without the copies of sockets and libraries. Nothing waits for the disk.
#[derive(clap::Args, Debug)]
pub struct Options {
    /// Size of the file, in MiB
    #[arg(long, default_value_t = 512, value_parser = clap::value_parser!(u32).range(1..))]
    mib: u32,
    /// Number of rounds
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
}

/// Runs the benchmark.
///
/// # Errors
/// A file cannot be written.
pub fn run(options: &Options) -> Result<Samples> {
    let places = Places::find()?;
    let mut figures = Figures::new("stages", &places)?;
    make_dir(&places.labs)?;
    let pieces = options.mib as usize;
    let content = noise(1, pieces * PIECE_BYTES);
    for _ in 0..options.rounds {
        let [encryption, decryption] = cipher(&content)?;
        let (mut cached, mut output) =
            (tempfile::tempfile_in(&places.labs)?, tempfile::tempfile_in(&places.labs)?);
        let seconds = [
            encryption,
            decryption,
            cpu_seconds(|| Ok(content.chunks(PIECE_BYTES).map(blake3::hash).collect::<Vec<_>>()))?,
            cpu_seconds(|| Ok(digest(&SHA256, &content)))?,
            cpu_seconds(|| content.chunks(PIECE_BYTES).try_for_each(|piece| Ok(cached.write_all(piece)?)))?,
            cpu_seconds(|| copy(&mut cached, &mut output))?,
        ];
        for (stage, seconds) in STAGES.into_iter().zip(seconds) {
            figures.add(stage, &[(RATE, content.len() as f64 / 1e9 / seconds)])?;
        }
    }
    let samples = figures.finish();
    let medians = STAGES.into_iter().filter_map(|stage| Some((stage, samples.median(stage, RATE)?)));
    if let Some((stage, rate)) = medians.min_by(|one, other| one.1.total_cmp(&other.1)) {
        println!("Projection, not a measured download: one file is limited to {rate:.2} GB/s ({stage}).");
    }
    Ok(samples)
}

/// The CPU seconds for encrypting all records, and for decrypting them.
fn cipher(content: &[u8]) -> Result<[f64; 2]> {
    let failed = |_| anyhow!("AES-GCM failed");
    let key = LessSafeKey::new(UnboundKey::new(&AES_256_GCM, &[0; 32]).map_err(failed)?);
    // Nothing here is secret, so all records may have one nonce.
    let nonce = || Nonce::assume_unique_for_key([0; NONCE_LEN]);
    let (mut encryption, mut decryption) = (0.0, 0.0);
    for piece in content.chunks(PIECE_BYTES) {
        let mut records: Vec<_> =
            piece.chunks(RECORD_BYTES).map(|record| [record, &[0; 16]].concat()).collect();
        encryption += cpu_seconds(|| {
            records.iter_mut().try_for_each(|record| {
                let (text, tag) = record.split_at_mut(RECORD_BYTES);
                tag.copy_from_slice(
                    key.seal_in_place_separate_tag(nonce(), Aad::empty(), text).map_err(failed)?.as_ref(),
                );
                Ok(())
            })
        })?;
        decryption += cpu_seconds(|| {
            let open = |record: &mut Vec<u8>| {
                key.open_in_place(nonce(), Aad::empty(), record).map(drop).map_err(failed)
            };
            records.iter_mut().try_for_each(open)
        })?;
    }
    Ok([encryption, decryption])
}

/// The kernel copies, or shares the blocks if the file system can.
fn copy(from: &mut File, to: &mut File) -> Result<u64> {
    std::io::Seek::rewind(from)?;
    Ok(std::io::copy(from, to)?)
}

fn cpu_seconds<T>(work: impl FnOnce() -> Result<T>) -> Result<f64> {
    let now = || {
        let time = clock_gettime(ClockId::ThreadCPUTime);
        time.tv_sec as f64 + time.tv_nsec as f64 / 1e9
    };
    let began = now();
    black_box(work()?);
    Ok(now() - began)
}
