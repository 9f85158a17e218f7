//! A seed indexes an image's largest layer, beside a program that only decompresses it on one thread.

use std::fs::File;
use std::io::Read;
use std::time::Duration;

use anyhow::Result;
use d7y_types::{Compression, LayerRef};

use super::recorder::{Recorder, Step};
use d7y_rig::cluster::Cluster;
use d7y_rig::command::command;
use d7y_rig::host::Link;
use d7y_rig::image::Image;
use d7y_rig::lab::Lab;

const DECODE: &str = "largest layer, igzip -d or zstd -d";
/// The settings of a peer that knows no other.
const ALONE: [&str; 3] = ["--set=standalone=true", "--set=scheduler.address=", "--set=seeds=[]"];
const INDEXED: Duration = Duration::from_secs(600);

pub fn round(lab: &Lab, reference: &str, recorder: &mut Recorder) -> Result<()> {
    let (image, cluster) = (Image::import(lab, reference)?, Cluster::start(lab, Link(None))?);
    cluster.registry.push(&image.layout, &image.tag, "app")?;
    let layer = image.largest_layer(&cluster.registry.name())?;
    let (blob, bytes) = (image.blob(&layer.digest.to_string()), layer.size);
    let mut magic = [0; 2];
    File::open(&blob)?.read_exact(&mut magic)?;
    let (program, compression) =
        if magic == [0x1f, 0x8b] { ("igzip", Compression::Gzip) } else { ("zstd", Compression::Zstd) };
    let mut decode = command("sh", ["-c", r#"exec "$0" -dc <"$1" >/dev/null"#, program]);
    decode.arg(&blob);
    recorder.time(Step { name: DECODE, baseline: None, bytes }, &[], None, || {
        d7y_rig::command::run(&mut decode)
    })?;

    let mut seed = cluster.peer(lab, "builder", Link(None))?;
    seed.service.restart_with(
        lab,
        &ALONE.iter().chain(&["--set=role=seed"]).map(|word| (*word).into()).collect::<Vec<_>>(),
    )?;
    let step = Step { name: "largest layer, a seed indexes it", baseline: Some(DECODE), bytes };
    recorder.time(step, &[&seed.service.daemon], None, || {
        seed.open_layer(&LayerRef { compression, ..layer }, INDEXED)
    })
}
