//! Nydus, eStargz, zstd:chunked and native EROFS images, as their own tools make them.

use std::fs;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use d7y_rig::client::{Client, Ctr, Nerdctl, Reference, Wanted};
use d7y_rig::cluster::{Cluster, Extra};
use d7y_rig::command::{command, output, run};
use d7y_rig::compare;
use d7y_rig::convert::Converter;
pub use d7y_rig::convert::d7y_image;
use d7y_rig::image::{Content, Image, LayerBlob, Layout, assemble, busybox};
use d7y_rig::lab::Lab;
use d7y_rig::node::Snapshotter;
use serde_json::Value;

use super::fixtures::digest;
use crate::images::{Data, STAY, everything, portable, with_media_type};
use crate::stage::{UNLIMITED, in_lab, node, opened, options, push, skipped, start, start_with};
use crate::tar::Tar;

/// Repository, and how the image in it is made.
const FORMATS: [(&str, &str); 5] = [
    ("nydus", "--nydus"),
    ("estargz", "--estargz --estargz-compression-level=1"),
    (
        "shared",
        "--estargz --estargz-compression-level=1 --estargz-chunk-size=50001 --estargz-min-chunk-size=200000",
    ),
    ("chunked", "--zstdchunked"),
    ("podman", "skopeo"),
];

pub fn with_converter(test: impl FnOnce(&Lab, &Converter, &Nerdctl) -> Result<()>) -> Result<()> {
    in_lab(|lab| match (lab.places.nerdctl(), lab.places.nydus_image(), lab.places.containerd_2()) {
        (Some(nerdctl), Some(_), Some(_)) => test(lab, &Converter::start(lab)?, &Nerdctl::new(nerdctl)),
        _ => skipped("nydus-image, and nerdctl and containerd 2.x, which need Go"),
    })
}

pub fn lazily(reference: Reference) -> Wanted {
    Wanted { reference, snapshotter: Snapshotter::D7y }
}

/// Copies between two of skopeo's places, and keeps all digests.
pub fn copy_image(from: &str, to: &str) -> Result<()> {
    let words =
        ["copy", "--quiet", "--preserve-digests", "--src-tls-verify=false", "--dest-tls-verify=false"];
    run(command("skopeo", words).args([from, to]))
}

#[test]
fn each_format_shows_the_tree_of_umoci_with_both_drivers() -> Result<()> {
    with_converter(|lab, converter, nerdctl| {
        let image = portable(lab, "all")?;
        let (expected, cluster) = (compare::unpacked(lab, &image)?, Cluster::start(lab, UNLIMITED)?);
        let plain = push(&cluster, &image)?.reference;
        let containerd = lab.places.containerd_2().unwrap_or_default();
        let extra = Extra { containerd, snapshotter: options(&["driver=erofs"]), ..Extra::default() };
        let erofs = cluster.node(lab, "erofs", UNLIMITED, &extra)?;
        let fuse = node(&cluster, lab, "fuse", &[], &["driver=fuse"])?;
        for (name, how) in FORMATS {
            if how == "skopeo" && lab.places.recent_skopeo().is_none() {
                d7y_skip::test("a recent skopeo, which needs micromamba");
                continue;
            }
            let wanted = lazily(converter.convert(&plain, name, how)?);
            for (client, node) in [(nerdctl as &dyn Client, &erofs), (&Ctr, &fuse)] {
                let (started, _) = start_with(client, node, &wanted, name).context(name)?;
                let what = format!("{name} on {}", node.node.host.name);
                compare::container(&expected, &started.rootfs)?.ensure_equal(&what)?;
            }
            let inspected = output(&mut d7y_image(lab, "inspect", &wanted.reference)?)?;
            ensure!(inspected.contains("on demand") && !inspected.contains("in full"), "{inspected}");
            ensure!(
                output(&mut d7y_image(lab, "tree", &wanted.reference)?)?.contains("/links/relative -> a\n")
            );
            let checked = d7y_image(lab, "check", &wanted.reference)?.output()?;
            ensure!(checked.status.success(), "{checked:?}");
            is_known_without_its_manifest(lab, &wanted.reference).context(name)?;
        }
        for node in [&erofs, &fuse] {
            let of_seed = node.peer.received()?;
            ensure!(of_seed.total() > 25 << 20, "{of_seed:?}");
        }
        Ok(())
    })
}

/// The last layer, as a file.
fn is_known_without_its_manifest(lab: &Lab, image: &Reference) -> Result<()> {
    let last = |inspect: &mut Command| {
        let shown: Value = serde_json::from_str(&output(inspect.args(["--output", "json"]))?)?;
        let layer = shown["layers"].as_array().and_then(|layers| layers.last()).context("no layers")?;
        anyhow::Ok(["digest", "diffId", "format", "chunks"].map(|key| layer[key].clone()))
    };
    let (expected, file) = (last(&mut d7y_image(lab, "inspect", image)?)?, lab.dir().join("layer"));
    let digest = expected[0].as_str().context("no digest")?;
    let url = format!("http://{}/v2/{}/blobs/{digest}", image.registry, image.repository);
    run(command("curl", ["-fsS", &url, "-o"]).arg(&file))?;
    let found = last(command(lab.places.daemon("d7y")?, ["image", "inspect"]).arg(file))?;
    ensure!(found == expected, "{found:?}, not {expected:?}");
    Ok(())
}

#[test]
fn a_table_of_contents_that_has_lost_a_name_is_not_used() -> Result<()> {
    with_converter(|lab, converter, _| {
        let base = busybox(lab, "base")?;
        let latin = Tar::default().file(b"caf\xe9", b"right").end();
        let script = ["sh", "-c", "cat $(printf 'caf\\351'); echo; exec sleep 600"];
        let image = assemble(lab, "latin", &script, &[Content::Tree(&base), Content::Tar(&latin)])?;
        let cluster = Cluster::start(lab, UNLIMITED)?;
        let wanted =
            lazily(converter.convert(&push(&cluster, &image)?.reference, "estargz", FORMATS[1].1)?);
        ensure!(start(&node(&cluster, lab, "node", &[], &[])?, &wanted, "latin")?.1 == "right");
        let checked = d7y_image(lab, "check", &wanted.reference)?.output()?;
        let says_so =
            String::from_utf8_lossy(&checked.stdout).contains("cannot compare it with its table of contents");
        ensure!(says_so && !checked.status.success(), "{checked:?}");
        ensure!(opened(&cluster, "without_toc")? == 1);
        Ok(())
    })
}

#[test]
fn what_was_preheated_starts_without_anybody_else() -> Result<()> {
    with_converter(|lab, converter, nerdctl| {
        let (data, cluster) = (Data::summing(lab, "data", 16, 256 << 10)?, Cluster::managed(lab, UNLIMITED)?);
        let plain = push(&cluster, &data.image)?.reference;
        let node = node(&cluster, lab, "node", &["fetch.background=false"], &[])?;
        let mut all = Vec::new();
        for (name, how) in &FORMATS[..2] {
            let wanted = lazily(converter.convert(&plain, name, how)?);
            let manager = cluster.manager.as_ref().context("no manager")?;
            run(&mut manager.preheat(&lab.places, &wanted.reference)?)?;
            nerdctl.pull(&node.node, &wanted)?;
            all.push((name, wanted));
        }
        [&cluster.registry.daemon, &cluster.seed.service.daemon]
            .iter()
            .try_for_each(|daemon| daemon.kill().map(drop))?;
        for (name, wanted) in all {
            ensure!(start_with(nerdctl, &node, &wanted, name)?.1 == data.sum(), "{name}");
        }
        Ok(())
    })
}

/// The image under another name, its manifest and config changed.
pub fn changed(
    lab: &Lab,
    image: &Reference,
    repository: &str,
    change: impl FnOnce(&mut Value, &mut Value),
) -> Result<Reference> {
    let directory = lab.dir().join(repository);
    let place = format!("dir:{}", directory.display());
    let other = Reference { repository: repository.into(), ..image.clone() };
    copy_image(&format!("docker://{image}"), &place)?;
    let file = |name: &str| directory.join(name.trim_start_matches("sha256:"));
    let read = |name: &str| anyhow::Ok(serde_json::from_slice::<Value>(&fs::read(file(name))?)?);
    let mut manifest = read("manifest.json")?;
    let mut config = read(manifest["config"]["digest"].as_str().context("no config")?)?;
    change(&mut manifest, &mut config);
    let (digest, size) = (digest(config.to_string().as_bytes()), config.to_string().len());
    fs::write(file(&digest), config.to_string())?;
    (manifest["config"]["digest"], manifest["config"]["size"]) = (digest.into(), size.into());
    fs::write(file("manifest.json"), manifest.to_string())?;
    copy_image(&place, &format!("docker://{other}")).map(|()| other)
}

/// Somebody runs an image first whose config has the diff ids of another one.
#[test]
fn a_forged_image_of_any_format_is_not_taken_for_its_victim() -> Result<()> {
    with_converter(|lab, converter, nerdctl| {
        let (cluster, base) = (Cluster::start(lab, UNLIMITED)?, busybox(lab, "base")?);
        let saying = |word: &str| {
            let tar = Tar::default().file(b"word", word.as_bytes()).end();
            let script = ["sh", "-c", "cat word; echo; exec sleep 600"];
            push(&cluster, &assemble(lab, word, &script, &[Content::Tree(&base), Content::Tar(&tar)])?)
        };
        let (victim, evil, mut diff_ids) = (saying("true")?, saying("false")?.reference, Vec::new());
        changed(lab, &victim.reference, "copy", |_, config| {
            diff_ids.extend(config["rootfs"]["diff_ids"].as_array().cloned().unwrap_or_default())
        })?;
        for (name, how) in [FORMATS[0], FORMATS[1], FORMATS[3]] {
            let forge = |_: &mut Value, config: &mut Value| {
                diff_ids.iter().enumerate().for_each(|(n, id)| config["rootfs"]["diff_ids"][n] = id.clone());
            };
            let converted = converter.convert(&evil, name, how)?;
            let forged = lazily(changed(lab, &converted, &format!("forged-{name}"), forge)?);
            let node = node(&cluster, lab, name, &[], &[])?;
            let (liar, said) = start_with(nerdctl, &node, &forged, "forged").context(name)?;
            ensure!(said == "false", "{name}: the forgery was never mounted");
            ensure!(start_with(nerdctl, &node, &victim, "victim").context(name)?.1 == "true", "{name}");
            ensure!(
                fs::read(liar.rootfs.join("word"))? == b"false",
                "{name}: a running container has lost its layer"
            );
        }
        Ok(())
    })
}

#[test]
fn nerdctl_commits_saves_and_pushes_what_it_pulled_lazily() -> Result<()> {
    with_converter(|lab, converter, nerdctl| {
        let (data, cluster) = (Data::summing(lab, "data", 4, 100_000)?, Cluster::start(lab, UNLIMITED)?);
        let plain = push(&cluster, &data.image)?.reference;
        let [here, there] = [node(&cluster, lab, "here", &[], &[])?, node(&cluster, lab, "there", &[], &[])?];
        let converted = FORMATS[..2].iter().map(|(name, how)| converter.convert(&plain, name, how));
        for image in converted.chain([Ok(plain.clone())]) {
            let wanted = lazily(image?);
            let name = &wanted.reference.repository;
            let (started, _) = start_with(nerdctl, &here, &wanted, name)?;
            fs::write(started.rootfs.join("added"), name)?;
            let committed = lazily(Reference { repository: format!("committed-{name}"), ..plain.clone() });
            let (image, file) =
                (committed.reference.to_string(), format!("--output={}/{name}.tar", lab.dir().display()));
            for words in
                [["commit", &started.id, &image], ["save", &file, &image], ["push", "--quiet", &image]]
            {
                run(nerdctl.command(&here.node).arg("--snapshotter=d7y").args(words))?;
            }
            for node in [&here, &there] {
                let (again, sum) =
                    start_with(nerdctl, node, &committed, &format!("{name}-again")).context(name.clone())?;
                ensure!(
                    sum == data.sum() && fs::read_to_string(again.rootfs.join("added"))? == *name,
                    "{name}"
                );
            }
        }
        Ok(())
    })
}

#[test]
fn native_erofs_layers_show_the_tree_that_the_kernel_shows() -> Result<()> {
    with_converter(|lab, _, _| {
        everything(lab, "all")?;
        // mkfs.erofs 1.5 cuts the longest name short.
        fs::remove_file(lab.dir().join("trees/all-first/names").join("n".repeat(255)))?;
        let (directory, mut layers, mut lowers) = (lab.dir().join("erofs"), Vec::new(), Vec::new());
        let mut layout = Layout::create(&directory)?;
        for (tree, option) in
            [("base", "--chunksize=65536"), ("first", "--preserve-mtime"), ("second", "-T1600000000")]
        {
            run(command("mkfs.erofs", ["--quiet", option])
                .arg(layout.unnamed())
                .arg(lab.dir().join(format!("trees/all-{tree}"))))?;
            let image = fs::read(layout.unnamed())?;
            let digest = digest(&image);
            fs::rename(layout.unnamed(), layout.blob(&digest))?;
            lowers.insert(0, format!("{}/mounted-{tree}", lab.dir().display()));
            run(command("mount", ["--mkdir", "-t", "erofs"]).arg(layout.blob(&digest)).arg(&lowers[0]))?;
            layers.push(LayerBlob { diff_id: digest.clone(), digest, size: image.len() as u64 });
        }
        layout.image("erofs", &STAY, &layers)?;
        layout.finish()?;
        let merged = lab.dir().join("merged");
        run(command(
            "mount",
            ["--mkdir", "-t", "overlay", "overlay", "-o", &format!("lowerdir={}", lowers.join(":"))],
        )
        .arg(&merged))?;
        with_media_type(&Image::open(&directory, "erofs")?, "application/vnd.erofs.layer.v1")?;
        let cluster = Cluster::start(lab, UNLIMITED)?;
        let wanted = lazily(format!("{}/app:erofs", cluster.registry.name()).parse()?);
        copy_image(&format!("oci:{}:erofs", directory.display()), &format!("docker://{}", wanted.reference))?;
        let extra = Extra { containerd: lab.places.containerd_2().unwrap_or_default(), ..Extra::default() };
        let (node, image) =
            (cluster.node(lab, "node", UNLIMITED, &extra)?.node, wanted.reference.to_string());
        run(&mut node.ctr(&["images", "pull", "--plain-http", "--snapshotter=d7y", &image]))?;
        super::erofs::shows(&node, "d7y", &image, &compare::Tree::scan(&merged)?)?;
        run(&mut d7y_image(lab, "check", &wanted.reference)?)
    })
}
