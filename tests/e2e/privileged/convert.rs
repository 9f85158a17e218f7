//! Nydus and eStargz images that d7y writes, as those formats' own readers, umoci and d7y read them.

use std::collections::BTreeSet;

use anyhow::{Result, ensure};
use d7y_rig::client::Reference;
use d7y_rig::cluster::Cluster;
use d7y_rig::command::{command, output, run};
use d7y_rig::compare::{self, Tree};
use d7y_rig::image::{Content, Image, assemble};
use d7y_rig::lab::Lab;
use d7y_rig::nydusd;
use d7y_rig::places::make_dir;

use super::formats::{copy_image, d7y_image, lazily};
use crate::images::{STAY, everything, portable};
use crate::stage::{UNLIMITED, in_lab, node, push, skipped, start};
use crate::tar::Tar;

/// The new image has the format's name for its repository.
fn converted(lab: &Lab, cluster: &Cluster, image: &Image, format: &str) -> Result<Reference> {
    let source = push(cluster, image)?.reference;
    let target = Reference { repository: format.into(), ..source.clone() };
    run(d7y_image(lab, "convert", &source)?.args([&target.to_string(), "--format", format]))?;
    Ok(target)
}

fn d7y_reads_on_demand(lab: &Lab, cluster: &Cluster, image: &Reference, expected: &Tree) -> Result<()> {
    let inspected = output(&mut d7y_image(lab, "inspect", image)?)?;
    ensure!(inspected.contains("on demand") && !inspected.contains("in full"), "{inspected}");
    run(&mut d7y_image(lab, "check", image)?)?;
    let node = node(cluster, lab, "node", &[], &[])?;
    let (started, _) = start(&node, &lazily(image.clone()), "app")?;
    compare::container(expected, &started.rootfs)?.ensure_equal("d7y")
}

fn nydusd_shows(lab: &Lab, image: &Reference, expected: &Tree) -> Result<()> {
    compare::trees(expected, &nydusd::tree(lab, image)?, &BTreeSet::new()).ensure_equal("nydusd")
}

fn with_nydusd(test: impl FnOnce(&Lab, &Cluster) -> Result<()>) -> Result<()> {
    in_lab(|lab| {
        if lab.places.nydusd().is_none() {
            return skipped("nydusd");
        }
        test(lab, &Cluster::start(lab, UNLIMITED)?)
    })
}

#[test]
fn nydusd_and_d7y_show_the_tree_of_the_tars() -> Result<()> {
    with_nydusd(|lab, cluster| {
        let image = everything(lab, "all")?;
        let (expected, new) = (compare::unpacked(lab, &image)?, converted(lab, cluster, &image, "nydus")?);
        nydusd_shows(lab, &new, &expected)?;
        d7y_reads_on_demand(lab, cluster, &new, &expected)
    })
}

#[test]
fn nydusd_reads_an_image_without_blobs_and_a_directory_that_would_fill_its_block() -> Result<()> {
    with_nydusd(|lab, cluster| {
        let (tree, mut tar) = (lab.dir().join("full"), Tar::default());
        // 27 bytes for the dots, and 12 beside each name: 4,096. The block of the second stands behind that of the first.
        for dir in ["a", "b"] {
            make_dir(tree.join(dir))?;
            for (number, bytes) in (0..40).map(|number| (number, 88)).chain([(40, 57)]) {
                tar = tar.file(format!("{dir}/{number:x<bytes$}").as_bytes(), b"");
            }
        }
        let image = assemble(lab, "full", &STAY, &[Content::Tree(&tree), Content::Tar(&tar.end())])?;
        nydusd_shows(lab, &converted(lab, cluster, &image, "nydus")?, &compare::unpacked(lab, &image)?)
    })
}

#[test]
fn estargz_is_the_same_image_for_umoci_gnu_tar_and_d7y() -> Result<()> {
    in_lab(|lab| {
        let (image, cluster) = (portable(lab, "all")?, Cluster::start(lab, UNLIMITED)?);
        let (expected, new) = (compare::unpacked(lab, &image)?, converted(lab, &cluster, &image, "estargz")?);
        let layout = lab.dir().join("estargz");
        copy_image(&format!("docker://{new}"), &format!("oci:{}:new", layout.display()))?;
        let copy = Image::open(&layout, "new")?;
        let own = [&b".no.prefetch.landmark"[..], b"stargz.index.json"].map(Vec::from).into();
        let report = compare::trees(&expected, &compare::unpacked(lab, &copy)?, &own);
        ensure!(report.is_equal() && report.left_out.len() == 2, "umoci: {report}");
        for (digest, _) in &copy.layers {
            let names = output(command("tar", ["--list", "--gzip", "--file"]).arg(copy.blob(digest)))?;
            ensure!(names.trim_end().ends_with("\nstargz.index.json"), "{names}");
        }
        d7y_reads_on_demand(lab, &cluster, &new, &expected)
    })
}
