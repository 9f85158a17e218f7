//! SOCI and Nydus 3, whose tools the tests cannot install: images around what those made (`proto/image/tests/foreign`).

use std::fs;
use std::io::Read;
use std::sync::Arc;

use anyhow::{Result, ensure};
use d7y_rig::client::Wanted;
use d7y_rig::cluster::{Cluster, D7yNode};
use d7y_rig::command::{output, run};
use d7y_rig::counter::{Answer, Asked};
use d7y_rig::image::{Content, Layout, assemble, busybox};
use d7y_rig::lab::Lab;
use http::{Method, StatusCode};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use super::formats::{copy_image, d7y_image, lazily};
use crate::stage::{UNLIMITED, ctr, fails_with, in_lab, node, opened, options, printed, start};

const GZIP: &str = "application/vnd.oci.image.layer.v1.tar+gzip";
pub const MANIFEST: &str = "application/vnd.oci.image.manifest.v1+json";
const READ_SOCI: [&str; 1] = ["sociIndexes=read"];
/// Says how many files have their sums, and which are there of `d/1` and `d/9`.
const SCRIPT: &str = "echo $(busybox sha256sum -c sums | busybox grep -c OK) d/[19]; exec sleep 600";

fn gunzipped(gzip: &[u8]) -> Result<Vec<u8>> {
    let mut bytes = Vec::new();
    flate2::read::MultiGzDecoder::new(gzip).read_to_end(&mut bytes)?;
    Ok(bytes)
}

fn fixture(name: &str) -> Result<Vec<u8>> {
    gunzipped(&fs::read(format!("{}/../proto/image/tests/foreign/{name}.gz", env!("CARGO_MANIFEST_DIR")))?)
}

pub fn digest(bytes: &[u8]) -> String {
    format!("sha256:{}", hex::encode(Sha256::digest(bytes)))
}

/// The same bytes with the file `d/1` called `d/9`: `name` is how they have it.
fn renamed(bytes: &[u8], name: &[u8]) -> Vec<u8> {
    let mut bytes = bytes.to_vec();
    let at = bytes.windows(name.len()).position(|window| window == name).expect("the fixture has it");
    bytes[at + name.iter().position(|byte| *byte == b'1').expect("it has the digit")] = b'9';
    bytes
}

/// A descriptor and a diff id.
type Layer = (Value, String);

/// Pushes into one repository.
pub struct Author<'a> {
    lab: &'a Lab,
    cluster: &'a Cluster,
    layout: Layout,
    /// Lies on top of each image.
    busybox: Layer,
}

impl<'a> Author<'a> {
    pub fn new(lab: &'a Lab, cluster: &'a Cluster) -> Result<Self> {
        let image = assemble(lab, "busybox", &[], &[Content::Tree(&busybox(lab, "busybox")?)])?;
        let (digest, size) = &image.layers[0];
        let busybox =
            (json!({ "mediaType": GZIP, "digest": digest, "size": size }), image.diff_ids()?.remove(0));
        Ok(Self { lab, cluster, layout: Layout::create(&image.layout)?, busybox })
    }

    pub fn blob(&self, media_type: &str, bytes: &[u8], annotations: &Value) -> Result<Value> {
        fs::write(self.layout.blob(&digest(bytes)), bytes)?;
        Ok(
            json!({ "mediaType": media_type, "digest": digest(bytes), "size": bytes.len(), "annotations": annotations }),
        )
    }

    /// Gives the manifest's digest.
    pub fn push(&self, tag: &str, config: &Value, layers: &[Value], annotations: &Value) -> Result<String> {
        let manifest = json!({
            "schemaVersion": 2, "mediaType": MANIFEST, "config": config, "layers": layers, "annotations": annotations,
        });
        let manifest = manifest.to_string();
        let entry =
            self.blob(MANIFEST, manifest.as_bytes(), &json!({ "org.opencontainers.image.ref.name": tag }))?;
        let directory = self.lab.dir().join("images/busybox");
        fs::write(
            directory.join("index.json"),
            json!({ "schemaVersion": 2, "manifests": [entry] }).to_string(),
        )?;
        let place = format!("oci:{}:{tag}", directory.display());
        copy_image(&place, &format!("docker://{}", self.named(tag)?.reference))?;
        Ok(digest(manifest.as_bytes()))
    }

    pub fn named(&self, tag: &str) -> Result<Wanted> {
        Ok(lazily(format!("{}/app:{tag}", self.cluster.registry.name()).parse()?))
    }

    pub fn image(&self, tag: &str, layers: &[Layer], annotations: &Value) -> Result<Wanted> {
        let (layers, diff_ids): (Vec<_>, Vec<_>) = layers.iter().chain([&self.busybox]).cloned().unzip();
        let config = json!({
            "architecture": d7y_origin::image::Platform::own().architecture, "os": "linux",
            "config": { "Cmd": ["sh", "-c", SCRIPT], "Env": ["PATH=/bin:/usr/bin"] },
            "rootfs": { "type": "layers", "diff_ids": diff_ids },
        });
        let config =
            self.blob("application/vnd.oci.image.config.v1+json", config.to_string().as_bytes(), &json!({}))?;
        self.push(tag, &config, &layers, annotations).and_then(|_| self.named(tag))
    }

    /// The two manifests of `soci convert`, each under a tag; without a ztoc, the one that a copy of one platform leaves.
    fn soci(&self, tag: &str, layer: &Layer, ztoc: Option<&[u8]>) -> Result<Wanted> {
        let of_layer = json!({ "com.amazon.soci.image-layer-digest": layer.0["digest"] });
        let config = self.blob("application/vnd.amazon.soci.index.v2+json", b"{}", &json!({}))?;
        let index = ztoc.map(|ztoc| {
            let ztoc = self.blob("application/octet-stream", ztoc, &of_layer)?;
            self.push(&format!("{tag}-index"), &config, &[ztoc], &json!({}))
        });
        let index = index.transpose()?.unwrap_or_else(|| digest(b"lost"));
        self.image(tag, std::slice::from_ref(layer), &json!({ "com.amazon.soci.index-digest": index }))
    }

    fn nydus_v3(&self, tag: &str, tar: &[u8], diff_id: String) -> Result<Wanted> {
        let mut layers = Vec::new();
        for blob in [fixture("v3-0.blob")?, fixture("v3-1.blob")?] {
            layers.push((
                self.blob("application/vnd.oci.image.layer.nydus.blob.v1", &blob, &json!({}))?,
                digest(&blob),
            ));
        }
        let marks = json!({ "containerd.io/snapshot/nydus-bootstrap": "true", "containerd.io/snapshot/nydus-fs-version": "7" });
        layers.push((self.blob("application/vnd.oci.image.layer.v1.tar", tar, &marks)?, diff_id));
        self.image(tag, &layers, &json!({}))
    }

    fn assert_is_read_on_demand(&self, image: &Wanted, format: &str) -> Result<()> {
        let said = |verb| output(d7y_image(self.lab, verb, &image.reference)?.arg("--soci"));
        let inspected = said("inspect")?;
        ensure!(
            inspected.lines().any(|line| line.contains(format) && line.contains("on demand")),
            "{inspected}"
        );
        ensure!(
            said("tree")?.contains(" /d/+link -> 1\n")
                && said("check")?.contains("chunks match their digests")
        );
        Ok(())
    }
}

fn says(node: &D7yNode, image: &Wanted, container: &str, expected: &str) -> Result<()> {
    printed(start(node, image, container)?, expected).map(drop)
}

#[test]
fn soci_starts_without_its_layer_and_a_forged_ztoc_harms_only_its_image() -> Result<()> {
    in_lab(|lab| {
        let mut cluster = Cluster::start(lab, UNLIMITED)?;
        let settings = ["fetch.background=false"];
        cluster.seed.service.restart_with(lab, &options(&settings))?;
        let (author, blob, ztoc) =
            (Author::new(lab, &cluster)?, fixture("soci.blob")?, fixture("soci.ztoc")?);
        let layer = (author.blob(GZIP, &blob, &json!({}))?, digest(&gunzipped(&blob)?));
        let honest = author.soci("honest", &layer, Some(&ztoc))?;
        let forged = author.soci("forged", &layer, Some(&renamed(&ztoc, b"d/1\0")))?;
        let lost = author.soci("lost", &layer, None)?;
        let [first, second] =
            ["first", "second"].map(|name| node(&cluster, lab, name, &settings, &READ_SOCI));
        let (first, second) = (first?, second?);
        // A seed fetches the remaining spans after two quiet seconds, so the registry's byte count depends on timing.
        let (blob_digest, whole) = (digest(&blob), blob.len() as u64);
        cluster.registry.counter.set_rule(Some(Arc::new(move |asked: &Asked| {
            let is_of_blob = asked.method == Method::GET && asked.blob.as_ref() == Some(&blob_digest);
            let is_whole = asked.range().is_none_or(|range| *range.start() == 0 && *range.end() >= whole - 1);
            if is_of_blob && is_whole {
                Answer::Refuse(StatusCode::FORBIDDEN, Vec::new())
            } else {
                Answer::Pass
            }
        })));
        // containerd may fetch it with the image, whose platform it has in the index of `soci convert`. It is to put no claim in doubt.
        let index = author.named("honest-index")?.reference.to_string();
        run(&mut ctr(&first, &["content", "fetch", "--plain-http", &index]))?;
        says(&first, &honest, "honest", "3 d/1")?;
        let received = first.peer.received()?.total();
        ensure!(received < whole * 2 / 3, "{received} bytes, with busybox");
        cluster.registry.counter.set_rule(None);
        says(&second, &forged, "forged", "3 d/9")?;
        says(&second, &honest, "victim", "3 d/1")?;
        author.assert_is_read_on_demand(&honest, "soci")?;
        let checked = d7y_image(lab, "check", &forged.reference)?.arg("--soci").output()?;
        ensure!(String::from_utf8_lossy(&checked.stdout).contains("its tar differ in /d/9"), "{checked:?}");
        says(&node(&cluster, lab, "third", &[], &READ_SOCI)?, &lost, "lost", "3 d/1")?;
        ensure!(opened(&cluster, "without_toc")? == 1);
        Ok(())
    })
}

#[test]
fn by_default_soci_images_are_ordinary_ones_that_share_a_layer_and_its_published_index() -> Result<()> {
    in_lab(|lab| {
        let mut cluster = Cluster::start(lab, UNLIMITED)?;
        let published = format!("indexTrust.publishedAt=[{}]", cluster.registry.name());
        cluster.seed.service.restart_with(lab, &options(&[&published]))?;
        let (author, blob, ztoc) =
            (Author::new(lab, &cluster)?, fixture("soci.blob")?, fixture("soci.ztoc")?);
        let layer = (author.blob(GZIP, &blob, &json!({}))?, digest(&gunzipped(&blob)?));
        let one = author.soci("one", &layer, Some(&renamed(&ztoc, b"d/1\0")))?;
        let two = author.soci("two", &layer, Some(&ztoc))?;
        run(d7y_image(lab, "index", &one.reference)?.arg("--key").arg(lab.dir().join("index.key")))?;
        let (node, before) = (node(&cluster, lab, "node", &[], &[])?, cluster.registry.counter.total());
        says(&node, &one, "one", "3 d/1")?;
        says(&node, &two, "two", "3 d/1")?;
        let sent = cluster.registry.counter.total().since(&before).blobs[&digest(&blob)].body_bytes;
        ensure!(sent < blob.len() as u64 * 3 / 2, "the blob is read once for both images: {sent} bytes");
        ensure!(opened(&cluster, "published")? == 2);
        // Preheats name the layers as this does.
        let inspected = output(&mut d7y_image(lab, "inspect", &two.reference)?)?;
        ensure!(inspected.matches("published by").count() == 2 && !inspected.contains("soci"), "{inspected}");
        Ok(())
    })
}

#[test]
fn nydus_v3_runs_and_a_forged_bootstrap_is_not_taken_for_it() -> Result<()> {
    in_lab(|lab| {
        let (cluster, tar) = (Cluster::start(lab, UNLIMITED)?, fixture("v3.tar")?);
        let (author, node) = (Author::new(lab, &cluster)?, node(&cluster, lab, "node", &[], &[])?);
        let honest = author.nydus_v3("honest", &tar, digest(&tar))?;
        let forged = author.nydus_v3("forged", &renamed(&tar, b"+link...12345"), digest(&tar))?;
        fails_with(start(&node, &forged, "forged"), "do not trust the image")?;
        says(&node, &honest, "honest", "3 d/1")?;
        author.assert_is_read_on_demand(&honest, "nydus")
    })
}
