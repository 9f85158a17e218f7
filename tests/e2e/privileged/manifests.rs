//! Manifests that are no ordinary image's: artifacts as image volumes, an index with a Nydus entry, and formats that are not read.

use std::fs;

use anyhow::{Context, Result, ensure};
use d7y_rig::client::{Client, Cri, Ctr, Nerdctl, Reference, VOLUME};
use d7y_rig::cluster::{Cluster, D7yNode, Extra};
use d7y_rig::command::{command, output, run};
use d7y_rig::convert::d7y_image;
use d7y_rig::node::Containerd;
use serde_json::{Value, json};

use super::containerds::{all_was_prepared_lazily, on_containerd_2, push_pause};
use super::fallback::prepares;
use super::fixtures::{Author, MANIFEST, digest};
use super::formats::{lazily, with_converter};
use crate::images::{Data, Files, noise, tar};
use crate::stage::{
    UNLIMITED, fails_with, in_lab, node, printed, push, skipped, start, start_with, wait_until, with_nerdctl,
};
use crate::tar::Tar;

const TAR: &str = "application/vnd.oci.image.layer.v1.tar";
const CONFIG: &str = "application/vnd.oci.image.config.v1+json";
const INDEX: &str = "application/vnd.oci.image.index.v1+json";
const RAW: &str = "application/vnd.cncf.model.weight.v1.raw";
const PACKED: &str = "application/vnd.cncf.model.code.v1.tar";
const MODEL: &str = "application/vnd.cncf.model.config.v1+json";

fn log(node: &D7yNode) -> Result<String> {
    Ok(fs::read_to_string(node.snapshotter.daemon.log())?)
}

/// The cases of docs/reference/models.md#image-volumes.
#[test]
fn a_volume_has_the_layers_of_an_image_or_the_files_of_a_model() -> Result<()> {
    on_containerd_2(|lab, containerd| {
        let cluster = Cluster::start(lab, UNLIMITED)?;
        push_pause(lab, &cluster)?;
        let script = format!(
            "cd {VOLUME}; echo has $(ls) $(cat sub/run code/a 2>/dev/null) $(stat -c %a:%h:%s w sub/run 2>/dev/null); exec sleep 600"
        );
        let reader = Data::make(lab, "reader", &script, Files { count: 1, bytes: 1, series: 1 })?;
        let (reader, author) = (push(&cluster, &reader.image)?, Author::new(lab, &cluster)?);
        let node = cluster.node(lab, "node", UNLIMITED, &Extra { containerd, ..Extra::default() })?;
        let architecture = d7y_origin::image::Platform::own().architecture;
        let image = |ids: &[&Value]| json!({ "os": "linux", "architecture": architecture, "rootfs": { "type": "layers", "diff_ids": ids } });
        let blob =
            |kind: &str, bytes: &[u8]| author.blob(kind, bytes, &json!({ "org.cncf.model.filepath": "w" }));
        let packed = |name: &str| blob(TAR, &Tar::default().file(name.as_bytes(), &noise(1, 100_000)).end());
        let (beside, alone, weights) = (packed("beside")?, packed("alone")?, blob(RAW, &noise(2, 100_000))?);
        let model = json!({ "modelfs": { "type": "layers", "diffIds": [weights["digest"]] } });
        let named = |kind: &str, name: &str, mode: u32, bytes: &[u8]| {
            let metadata = json!({ "mode": mode }).to_string();
            let names =
                json!({ "org.cncf.model.filepath": name, "org.cncf.model.file.metadata+json": metadata });
            author.blob(kind, bytes, &names)
        };
        let files = vec![
            weights.clone(),
            named(RAW, "sub/run", 0o755, b"raw\n")?,
            named(PACKED, "code", 0o644, &Tar::default().file(b"code/a", b"packed\n").end())?,
        ];
        let escaping = vec![named(RAW, "../out", 0o644, b"out")?];
        let table = [
            ("scratch", CONFIG, image(&[]), vec![], "has"),
            (
                "mixed",
                CONFIG,
                image(&[&beside["digest"]]),
                vec![blob(RAW, b"raw")?, beside.clone()],
                "has beside",
            ),
            // Two links: the volume shares the file with containerd's content store.
            ("model", MODEL, model, files, "has code sub w raw packed 444:2:100000 555:1:4"),
            ("escaping", MODEL, json!({ "modelfs": {} }), escaping, "must stay inside the volume"),
            ("oras", "application/vnd.oci.empty.v1+json", json!({}), vec![alone], "mismatched image rootfs"),
        ];
        for (tag, kind, config, layers, expected) in table {
            author.push(
                tag,
                &author.blob(kind, config.to_string().as_bytes(), &json!({}))?,
                &layers,
                &json!({}),
            )?;
            let cri = Cri { volume: Some(author.named(tag)?), ..Cri::default() };
            let said = start_with(&cri, &node, &reader, tag).map(|(_, line)| line);
            let is_right = match &said {
                Ok(line) => line == expected,
                Err(error) => !expected.starts_with("has") && format!("{error:#}").contains(expected),
            };
            ensure!(is_right, "{tag}: {said:?}");
        }
        let taken = cluster.registry.counter.of(node.node.host.address).blobs;
        let was_downloaded =
            |blob: &Value| blob["digest"].as_str().is_some_and(|digest| taken.contains_key(digest));
        ensure!(!was_downloaded(&beside), "a tar beside a blob of another kind is not lazy");
        ensure!(was_downloaded(&weights), "containerd no longer downloads raw layers by itself");
        Ok(())
    })
}

fn entry(image: &Reference, platform: Value) -> Result<Value> {
    let inspect = ["inspect", "--raw", "--tls-verify=false", &format!("docker://{image}")];
    let manifest = output(&mut command("skopeo", inspect))?;
    let (digest, size) = (digest(manifest.as_bytes()), manifest.len());
    Ok(json!({ "mediaType": MANIFEST, "digest": digest, "size": size, "platform": platform }))
}

fn push_index(beside: &Reference, entries: &[Value]) -> Result<Reference> {
    run(command("curl", ["--silent", "--show-error", "--fail", "--noproxy", "*", "--request", "PUT"])
        .args(["--header", &format!("Content-Type: {INDEX}"), "--data-binary"])
        .arg(json!({ "schemaVersion": 2, "mediaType": INDEX, "manifests": entries }).to_string())
        .arg(format!("http://{}/v2/app/manifests/both", beside.registry)))?;
    Ok(Reference { tag: "both".into(), ..beside.clone() })
}

#[test]
fn a_platform_that_is_pulled_later_gets_its_blobs() -> Result<()> {
    with_nerdctl(|lab, _| {
        let cluster = Cluster::start(lab, UNLIMITED)?;
        let (author, mut entries, mut layers) = (Author::new(lab, &cluster)?, Vec::new(), Vec::new());
        for name in ["amd64", "arm64"] {
            let tar = Tar::default().file(name.as_bytes(), &noise(1, 100_000)).end();
            let rootfs = json!({ "type": "layers", "diff_ids": [digest(&tar)] });
            let config = json!({ "os": "linux", "architecture": name, "rootfs": rootfs }).to_string();
            let config = author.blob(CONFIG, config.as_bytes(), &json!({}))?;
            author.push(name, &config, &[author.blob(TAR, &tar, &json!({}))?], &json!({}))?;
            entries
                .push(entry(&author.named(name)?.reference, json!({ "os": "linux", "architecture": name }))?);
            layers.push((name, digest(&tar)));
        }
        let both = push_index(&author.named("amd64")?.reference, &entries)?.to_string();
        let node = cluster.node(lab, "node", UNLIMITED, &Extra::default())?;
        let nerdctl = Nerdctl::new(lab.places.nerdctl().context("nerdctl")?);
        for (name, layer) in layers {
            output(nerdctl.command(&node.node).args([
                "--snapshotter=d7y",
                "pull",
                "-q",
                "--platform",
                name,
                &both,
            ]))?;
            let blobs = || output(&mut node.node.ctr(&["content", "ls", "-q"]));
            wait_until("containerd has the blob", || Ok(blobs()?.contains(&layer)))?;
        }
        all_was_prepared_lazily(&node, 2)
    })
}

/// As `nydusify convert --merge-platform` writes it.
#[test]
fn of_an_index_with_a_nydus_entry_the_plain_one_runs_and_the_other_by_its_digest() -> Result<()> {
    with_converter(|lab, converter, _| {
        let (data, cluster) = (Data::summing(lab, "data", 4, 100_000)?, Cluster::start(lab, UNLIMITED)?);
        let plain: Reference = cluster.registry.push_as(&data.image, "app", "plain")?.parse()?;
        let source = cluster.registry.push_as(&data.image, "source", "nydus")?.parse()?;
        let nydus = converter.convert(&source, "app", "--nydus")?;
        let architecture = d7y_origin::image::Platform::own().architecture;
        let with = |features: &[&str]| json!({ "os": "linux", "architecture": architecture, "os.features": features });
        let entries = [entry(&plain, with(&[]))?, entry(&nydus, with(&["nydus.remoteimage.v1"]))?];
        let both = push_index(&plain, &entries)?;
        let hex = entries[1]["digest"].as_str().context("written above")?.replace("sha256:", "");
        let pinned = Reference { repository: "app@sha256".into(), tag: hex, ..both.clone() };
        push_pause(lab, &cluster)?;
        for (name, containerd) in
            [("old", Containerd::Packaged), ("new", lab.places.containerd_2().unwrap_or_default())]
        {
            let node = cluster.node(lab, name, UNLIMITED, &Extra { containerd, ..Extra::default() })?;
            for (image, format) in [(&both, "tar"), (&pinned, "nydus")] {
                printed(start_with(&Cri::default(), &node, &lazily(image.clone()), format)?, &data.sum())?;
                // Preheats choose as this does.
                let inspected = output(&mut d7y_image(lab, "inspect", image)?)?;
                ensure!(inspected.contains("nydus") == (format == "nydus"), "{inspected}");
            }
            ensure!(node.peer.share_present(&data.image)? > 0.0, "the plain image was not read on {name}");
            ensure!(
                !log(&node)?.contains("containerd downloads"),
                "a layer was left to containerd on {name}"
            );
        }
        Ok(())
    })
}

#[test]
fn what_is_not_read_is_named_and_left_to_containerd() -> Result<()> {
    in_lab(|lab| {
        let Some(builder) = lab.places.nydus_image() else {
            return skipped("nydus-image");
        };
        let cluster = Cluster::start(lab, UNLIMITED)?;
        let (author, node) = (Author::new(lab, &cluster)?, node(&cluster, lab, "node", &[], &[])?);
        let layer =
            |kind: &str, bytes: &[u8], marks| anyhow::Ok((author.blob(kind, bytes, &marks)?, digest(bytes)));

        // To containerd its block device is a file in a tar.
        let device = Tar::default().file(b"overlaybd.commit", b"blocks").end();
        let marks = json!({ "containerd.io/snapshot/overlaybd/blob-digest": digest(&device) });
        let image = author.image("overlaybd", &[layer(TAR, &device, marks)?], &json!({}))?;
        let (started, _) = start(&node, &image, "overlaybd")?;
        ensure!(fs::read(started.rootfs.join("overlaybd.commit"))? == b"blocks");

        let encrypted = layer(&format!("{TAR}+encrypted"), &noise(1, 4096), json!({}))?;
        let refusal = Ctr.pull(&node.node, &author.image("encrypted", &[encrypted], &json!({}))?).err();
        let refusal = format!("{:#}", refusal.context("a layer was read without its key")?);
        ensure!(refusal.contains("+encrypted") || refusal.contains("ctd-decoder"), "{refusal}");

        let dir = lab.dir().join("v5");
        ["source", "image"].iter().try_for_each(|name| fs::create_dir_all(dir.join(name)))?;
        fs::write(dir.join("source/file"), "content")?;
        run(command(
            builder,
            "create --fs-version 5 --bootstrap image/image.boot --blob blob source".split(' '),
        )
        .current_dir(&dir))?;
        let layers = [
            layer("application/vnd.oci.image.layer.nydus.blob.v1", &fs::read(dir.join("blob"))?, json!({}))?,
            layer(TAR, &tar(&dir, "image")?, json!({ "containerd.io/snapshot/nydus-bootstrap": "true" }))?,
        ];
        fails_with(start(&node, &author.image("v5", &layers, &json!({}))?, "v5"), "RAFS version 5")?;

        let log = log(&node)?;
        ensure!(log.contains("block device of overlaybd") && log.contains("a layer is encrypted"), "{log}");
        ensure!(prepares(&node, "MediaType")? >= 2, "they are not counted");
        Ok(())
    })
}
