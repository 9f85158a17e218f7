//! A node whose disk is fuller than `store.keepFreePercent` allows stores only its images, and fails nothing.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use d7y_rig::cluster::{Cluster, MIRROR};
use d7y_rig::command::run;
use d7y_rig::disk::Disk;
use d7y_rig::image::Content;
use d7y_rig::lab::Lab;

use crate::images::{noise, over_busybox};
use crate::stage::{UNLIMITED, in_lab, node, printed, push, start, wait_complete, warm};
use crate::tar::Tar;

/// One percent of the disk is 20 MiB, and the cache that is never given up is half of that.
const FILE_BYTES: usize = 24 << 20;

#[test]
fn a_disk_below_the_floor_takes_images_and_no_cache() -> Result<()> {
    in_lab(|lab| {
        let content = noise(7, FILE_BYTES);
        let image = over_busybox(lab, "large", Content::Tar(&Tar::default().file(b"noise", &content).end()))?;
        let (cluster, wanted, _warm) = warm(lab, &image)?;
        let disk = disk_with_16_percent_free(lab)?;
        let directory = format!("store.directory={}", disk.join("peer").display());
        let node = node(&cluster, lab, "node", &[&directory, "store.keepFreePercent=20", MIRROR], &[])?;
        let is_safe = || -> Result<bool> {
            let (free, total) = space(&disk)?;
            Ok(free * 100 > total * 15)
        };

        node.pull_whole(lab, &wanted.reference.to_string())?;
        ensure!(is_safe()?, "the mirror has filled the disk");
        run(&mut node.node.ctr(&["images", "remove", "--sync", &wanted.reference.to_string()]))?;

        let (digest, _) = &image.layers[1];
        let (url, copy) =
            (format!("http://{}/v2/app/blobs/{digest}", cluster.registry.name()), lab.dir().join("copy"));
        run(node.peer.d7y(lab, &["get", &url, "--digest", digest])?.arg("-o").arg(&copy))?;
        ensure!(is_safe()?, "a download has filled the disk");

        let started = printed(start(&node, &wanted, "first")?, "up")?;
        wait_complete(&node.peer, &image)?;
        ensure!(fs::read(started.rootfs.join("noise"))? == content, "the container read other bytes");
        Ok(())
    })
}

#[test]
fn a_preheat_below_the_floor_fails_with_its_cause_and_succeeds_once_there_is_space() -> Result<()> {
    in_lab(|lab| {
        let tar = Tar::default().file(b"noise", &noise(8, FILE_BYTES)).end();
        let image = over_busybox(lab, "large", Content::Tar(&tar))?;
        let cluster = Cluster::managed(lab, UNLIMITED)?;
        let wanted = push(&cluster, &image)?;
        let disk = disk_with_16_percent_free(lab)?;
        let directory = format!("store.directory={}", disk.join("peer").display());
        let node = node(&cluster, lab, "node", &[&directory, "store.keepFreePercent=20"], &[])?;
        node.peer.wait_connected()?;
        let manager = cluster.manager.as_ref().context("a cluster with a manager")?;

        let refused = manager.preheat(&lab.places, &wanted.reference)?.output()?;
        let said = String::from_utf8([refused.stdout, refused.stderr].concat())?;
        ensure!(!refused.status.success() && said.contains("lower store.keepFreePercent"), "{said}");
        let (free, total) = space(&disk)?;
        ensure!(free * 100 > total * 15, "the preheat has filled the disk");

        fs::remove_file(disk.join("filler"))?;
        run(&mut manager.preheat(&lab.places, &wanted.reference)?)?;
        ensure!(node.peer.share_present(&image)? >= 1.0, "the image is incomplete");
        Ok(())
    })
}

fn disk_with_16_percent_free(lab: &Lab) -> Result<PathBuf> {
    Disk::mount(lab, "disk")?.fill_to(84).map(|()| lab.dir().join("disk"))
}

/// The free and the total bytes of a file system.
fn space(path: &Path) -> Result<(u64, u64)> {
    let stat = rustix::fs::statvfs(path)?;
    Ok((stat.f_bavail * stat.f_frsize, stat.f_blocks * stat.f_frsize))
}
