//! The first starts of `bench rollout` from formats that d7y reads on demand. Each has a cluster of its own.

use std::path::Path;

use anyhow::{Context, Result, ensure};

use super::stage::{Stage, Start};
use crate::bench::figures::Figures;
use d7y_rig::cluster::Extra;
use d7y_rig::command::{command, run, tail};
use d7y_rig::convert::{Converter, d7y_image};
use d7y_rig::image::{Image, cached_layout};
use d7y_rig::lab::Lab;
use d7y_rig::manager::Member;
use d7y_rig::registry::Registry;

/// An image that is ready for a lazy first start.
pub struct LazyImage {
    pub step: &'static str,
    /// The image, and then the published indexes of its layers.
    pub tags: Vec<Image>,
    /// The key that has signed those.
    pub public_key: Option<String>,
}

impl LazyImage {
    pub fn converted(step: &'static str, image: Image) -> Self {
        Self { step, tags: vec![image], public_key: None }
    }
}

pub fn measure(stage: &Stage<'_>, image: &LazyImage, figures: &mut Figures) -> Result<()> {
    let mut cluster = stage.cluster()?;
    if let Some(key) = &image.public_key {
        image.tags.iter().try_for_each(|index| stage.origin.publish(index))?;
        let trust = [
            format!("--set=indexTrust.publishedAt=[{:?}]", stage.origin.host()),
            format!("--set=indexTrust.publicKeys=[{key:?}]"),
        ];
        cluster.seed.service.restart_with(stage.lab, &trust)?;
        cluster.seed.wait_connected()?;
        cluster.manager.as_ref().map_or(Ok(()), |manager| manager.wait_for(Member::Seed))?;
    }
    let node = stage.node(&cluster, "first", Extra::default())?;
    let start = Start::lazy(&cluster, &node, &image.tags[0]);
    let cache_indexes = || image.tags[1..].iter().try_for_each(super::stage::cache_blobs);
    stage.start_after(&start, cache_indexes)?.record(image.step, figures)
}

/// Converts with the library and the chunk size that BuildKit uses. The result is cached, because that takes minutes.
pub fn estargz(lab: &Lab, image: &Image) -> Result<Image> {
    let name = format!("estargz-{:.12}", image.digest.trim_start_matches("sha256:"));
    let how = "--estargz --estargz-compression-level=6";
    Image::open(&cached_layout(lab, &name, |layout| convert(lab, image, how, layout).map(drop))?, &image.tag)
}

/// Writes the image to `layout`, converted with these options of `nerdctl image convert`.
pub fn convert(lab: &Lab, image: &Image, how: &str, layout: &Path) -> Result<Image> {
    let (registry, converter) = (Registry::start(lab)?, Converter::start(lab)?);
    let converted = converter.convert(&registry.offer(image, "app")?.reference, "converted", how)?;
    let archive = lab.dir().join("converted.tar");
    run(converter.node().ctr(&["images", "export"]).arg(&archive).arg(converted.to_string()))?;
    run(command("tar", ["--extract", "--file"]).arg(archive).current_dir(layout))?;
    Image::open(layout, &image.tag)
}

/// Runs `d7y image index`, and writes the image and its indexes to `layout`.
pub fn published(lab: &Lab, image: &Image, layout: &Path) -> Result<LazyImage> {
    let (registry, key) = (Registry::start(lab)?, lab.dir().join("publisher.key"));
    let reference = registry.offer(image, "app")?.reference;
    std::fs::write(&key, "7".repeat(64))?;
    let indexed = d7y_image(lab, "index", &reference)?.arg("--key").arg(key).output()?;
    let said = String::from_utf8_lossy(&indexed.stderr);
    ensure!(indexed.status.success(), "d7y image index failed: {}", tail(&said));
    let public_key = said.split_once("publicKeys: [\"").and_then(|(_, rest)| rest.split('"').next());
    let public_key = public_key.context("d7y image index printed no public key")?.to_owned();
    let copy = |tag: String| {
        let from = format!("docker://{}/app:{tag}", registry.uncounted());
        let to = format!("oci:{}:{tag}", layout.display());
        let options = ["copy", "--quiet", "--src-tls-verify=false", "--preserve-digests"];
        run(command("skopeo", options).args([from, to]))?;
        Image::open(layout, &tag)
    };
    let indexes = image.layers.iter().map(|(digest, _)| digest.replace("sha256:", "d7y-"));
    let tags = std::iter::once(image.tag.clone()).chain(indexes).map(copy).collect::<Result<_>>()?;
    Ok(LazyImage { step: super::rows::PUBLISHED, tags, public_key: Some(public_key) })
}
