//! Prepares an image for a lazy start: converts it with nerdctl, or publishes its indexes.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use d7y_rig::client::{Client, Ctr};
use d7y_rig::cluster::{Cluster, Extra};
use d7y_rig::command::{command, run, tail};
use d7y_rig::convert::{Converter, d7y_image};
use d7y_rig::host::Link;
use d7y_rig::image::Image;
use d7y_rig::lab::Lab;
use d7y_rig::places::make_dir;
use d7y_rig::registry::Registry;
use serde::{Deserialize, Serialize};

const RUN_TIMEOUT: Duration = Duration::from_secs(600);
/// The file of a cached layout's [`Record`]. It is written last, so an interrupted preparation has none.
const RECORD: &str = "prepared.json";

pub struct Prepared {
    pub image: Image,
    /// The published indexes of its layers, and the key that has signed them.
    pub indexes: Vec<Image>,
    pub public_key: Option<String>,
    /// The time to pull the image, prepare it and push the result, on a host without limits.
    pub seconds: f64,
}

impl Prepared {
    pub fn unchanged(image: Image) -> Self {
        Self { image, indexes: Vec::new(), public_key: None, seconds: 0.0 }
    }

    /// The arguments with which a seed uses the indexes at this registry.
    pub fn trust(&self, registry: &str) -> Option<[String; 2]> {
        let key = self.public_key.as_ref()?;
        Some([
            format!("--set=indexTrust.publishedAt=[{registry:?}]"),
            format!("--set=indexTrust.publicKeys=[{key:?}]"),
        ])
    }
}

/// The parts of a [`Prepared`] that its layout does not have.
#[derive(Serialize, Deserialize)]
struct Record {
    inputs: String,
    tag: String,
    index_tags: Vec<String>,
    public_key: Option<String>,
    seconds: f64,
}

/// Returns the image in `layout` if it was prepared from the same `inputs`. Otherwise empties the layout, and has `prepare` fill it.
pub fn cached(layout: &Path, inputs: &str, prepare: impl FnOnce() -> Result<Prepared>) -> Result<Prepared> {
    let path = layout.join(RECORD);
    let record = fs::read(&path).ok().and_then(|bytes| serde_json::from_slice::<Record>(&bytes).ok());
    if let Some(Record { tag, index_tags, public_key, seconds, .. }) = record.filter(|it| it.inputs == inputs)
    {
        let indexes = index_tags.iter().map(|tag| Image::open(layout, tag)).collect::<Result<_>>()?;
        return Ok(Prepared { image: Image::open(layout, &tag)?, indexes, public_key, seconds });
    }
    let _ = fs::remove_dir_all(layout);
    make_dir(layout)?;
    let prepared = prepare()?;
    let record = Record {
        inputs: inputs.to_owned(),
        tag: prepared.image.tag.clone(),
        index_tags: prepared.indexes.iter().map(|index| index.tag.clone()).collect(),
        public_key: prepared.public_key.clone(),
        seconds: prepared.seconds,
    };
    fs::write(&path, serde_json::to_vec(&record)?)
        .with_context(|| format!("failed to write {}", path.display()))?;
    Ok(prepared)
}

/// Writes the image to `layout`, converted with these options of `nerdctl image convert`.
pub fn convert(lab: &Lab, image: &Image, how: &str, layout: &Path) -> Result<Prepared> {
    let (registry, converter) = (Registry::start(lab)?, Converter::start(lab)?);
    let (reference, began) = (registry.offer(image, "app")?.reference, Instant::now());
    let converted = converter.convert(&reference, "converted", how)?;
    let (seconds, archive) = (began.elapsed().as_secs_f64(), lab.dir().join("converted.tar"));
    run(converter.node().ctr(&["images", "export"]).arg(&archive).arg(converted.to_string()))?;
    run(command("tar", ["--extract", "--file"]).arg(archive).current_dir(layout))?;
    Ok(Prepared { seconds, ..Prepared::unchanged(Image::open(layout, &image.tag)?) })
}

/// Runs `d7y image index`, and writes the image and its indexes to `layout`.
pub fn index(lab: &Lab, image: &Image, layout: &Path) -> Result<Prepared> {
    let registry = Registry::start(lab)?;
    let reference = registry.offer(image, "app")?.reference;
    publish(lab, &registry, image, (Instant::now(), d7y_image(lab, "index", &reference)?), layout)
}

/// The same with `--trace`, on a node that runs the image until its first output. That run is timed too.
pub fn index_with_trace(lab: &Lab, image: &Image, layout: &Path) -> Result<Prepared> {
    let cluster = Cluster::start(lab, Link(None))?;
    let (node, wanted) =
        (cluster.node(lab, "ci", Link(None), &Extra::default())?, cluster.registry.offer(image, "app")?);
    let began = Instant::now();
    let container = Ctr.start(&node.node, &wanted, "ci")?;
    container.first_output(RUN_TIMEOUT)?;
    container.end();
    let mut d7y = d7y_image(lab, "index", &wanted.reference)?;
    d7y.arg("--trace").env("D7Y_PEER__LOCAL__SOCKET", node.peer.socket());
    publish(lab, &cluster.registry, image, (began, d7y), layout)
}

fn publish(
    lab: &Lab,
    registry: &Registry,
    image: &Image,
    (began, mut d7y): (Instant, Command),
    layout: &Path,
) -> Result<Prepared> {
    let key = lab.dir().join("publisher.key");
    fs::write(&key, "7".repeat(64))?;
    let indexed = d7y.arg("--key").arg(key).output()?;
    let (seconds, said) = (began.elapsed().as_secs_f64(), String::from_utf8_lossy(&indexed.stderr));
    ensure!(indexed.status.success(), "d7y image index failed: {}", tail(&said));
    let public_key = said.split_once("publicKeys: [\"").and_then(|(_, rest)| rest.split('"').next());
    let public_key = Some(public_key.context("d7y image index printed no public key")?.to_owned());
    let copy = |tag: &str| {
        let from = format!("docker://{}/app:{tag}", registry.uncounted());
        let to = format!("oci:{}:{tag}", layout.display());
        let options = ["copy", "--quiet", "--src-tls-verify=false", "--preserve-digests"];
        run(command("skopeo", options).args([from, to]))?;
        Image::open(layout, tag)
    };
    let indexes = image.layers.iter().map(|(digest, _)| copy(&digest.replace("sha256:", "d7y-")));
    Ok(Prepared { indexes: indexes.collect::<Result<_>>()?, image: copy(&image.tag)?, public_key, seconds })
}

#[cfg(test)]
mod tests {
    use anyhow::bail;
    use d7y_rig::image::Layout;

    use super::*;

    fn prepare(directory: &Path, seconds: f64) -> Result<Prepared> {
        assert_eq!(fs::read_dir(directory)?.count(), 0, "the directory has files of an earlier preparation");
        let mut layout = Layout::create(directory)?;
        layout.image("v1", &["image"], &[])?;
        layout.image("index", &["index"], &[])?;
        layout.finish()?;
        let (image, index) = (Image::open(directory, "v1")?, Image::open(directory, "index")?);
        Ok(Prepared { image, indexes: vec![index], public_key: Some("key".into()), seconds })
    }

    #[test]
    fn cache_prepares_again_only_after_a_failure_or_for_other_inputs() -> Result<()> {
        let directory = tempfile::tempdir()?;
        let layout = &directory.path().join("form");
        let failing = || -> Result<Prepared> {
            prepare(layout, 1.0)?;
            bail!("interrupted")
        };
        assert!(cached(layout, "a", failing).is_err());
        let first = cached(layout, "a", || prepare(layout, 2.0))?;
        let again = cached(layout, "a", || prepare(layout, 3.0))?;
        assert_eq!((again.seconds, again.public_key.as_deref()), (2.0, Some("key")));
        assert_eq!(again.image.digest, first.image.digest);
        assert_eq!(again.indexes[0].digest, first.indexes[0].digest);
        assert_eq!(cached(layout, "b", || prepare(layout, 4.0))?.seconds, 4.0);
        Ok(())
    }
}
