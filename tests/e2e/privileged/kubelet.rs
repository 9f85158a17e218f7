//! The kubelet's image collector (Kubernetes, `pkg/kubelet/images/image_gc_manager.go`) on a node with a small disk.

use std::fs::File;
use std::path::Path;
use std::time::SystemTime;

use anyhow::{Context, Result, ensure};
use d7y_rig::client::{Client, Cri, Wanted};
use d7y_rig::cluster::{Cluster, D7yNode};
use d7y_rig::lab::Lab;
use d7y_rig::measure::drop_caches;
use rustix::fs::{FallocateFlags, fallocate, statvfs};

use crate::images::{Data, Files};
use crate::reads::Readers;
use crate::stage::{SOON, metric, printed, push, start_with, wait_complete, wait_until};

const IMAGE_BYTES: usize = 4 << 20;
/// One runs, one stays.
const IMAGES: u32 = 4;
/// In percent of the disk: images are removed from the high one on, until no more than the low one is used.
const THRESHOLDS: Thresholds = Thresholds { high: 81, low: 80 };
/// More than one image, and less than two.
const TOO_MUCH_BYTES: u64 = 6 << 20;

struct Thresholds {
    high: u64,
    low: u64,
}

/// Images come, others fill the disk, and the kubelet has containerd remove images: that makes room at once, and no
/// container notices.
pub fn frees_the_disk(lab: &Lab, cluster: &Cluster, node: &D7yNode) -> Result<()> {
    let (cri, mountpoint) = (Cri::default(), Cri::default().image_fs(&node.node)?.mountpoint);
    let (capacity, _) = disk(&mountpoint)?;
    wait_until("three quarters of the disk are the limit", || {
        Ok(metric(&node.peer.service, "d7y_peer_store_limit_bytes", &[])? == capacity / 4 * 3)
    })?;

    let images = (0..IMAGES).map(|number| pod(lab, number)).collect::<Result<Vec<_>>>()?;
    let wanted = images.iter().map(|data| push(cluster, &data.image)).collect::<Result<Vec<_>>>()?;
    let running = printed(start_with(&cri, node, &wanted[0], "running")?, &images[0].sum())?;
    wanted[1..].iter().try_for_each(|image| cri.pull(&node.node, image))?;
    images.iter().try_for_each(|data| wait_complete(&node.peer, &data.image))?;
    let of_images = |count| u64::from(count) * IMAGE_BYTES as u64;
    // The first time may be in the middle of a round, before what is new.
    let all = counted_bytes(&cri, node).and_then(|_| counted_bytes(&cri, node))?;
    ensure!(all >= of_images(IMAGES), "{all} bytes are counted for {IMAGES} images");

    let wanted_free = capacity * (100 - THRESHOLDS.low) / 100 - TOO_MUCH_BYTES;
    let filler = File::create(node.node.host.dir.join("filler"))?;
    fallocate(&filler, FallocateFlags::empty(), 0, disk(&mountpoint)?.1 - wanted_free)?;
    let removed = collect(&cri, node, &wanted[1..])?;
    ensure!(removed == 2, "{removed} images were removed");
    let (_, available) = disk(&mountpoint)?;
    let used = 100 - available * 100 / capacity;
    ensure!(used <= THRESHOLDS.low, "{used} % of the disk are used after {removed} images have gone");
    let left = counted_bytes(&cri, node)?;
    ensure!(
        left + of_images(removed) <= all,
        "{all} bytes were counted, {left} after {removed} images have gone"
    );

    drop_caches();
    Readers::start(&running.rootfs, images[0].files()).finish(SOON).context("the container reads on")?;
    printed(start_with(&cri, node, &wanted[1], "again").context("what was just removed")?, &images[1].sum())
        .map(drop)
}

/// What the kubelet is told that images take, once all that there is now has been counted.
fn counted_bytes(cri: &Cri, node: &D7yNode) -> Result<u64> {
    let now = SystemTime::now();
    // Until containerd has counted a snapshot, it reports no bytes with the current time.
    wait_until("images are counted", || {
        cri.image_fs(&node.node).map(|it| it.counted > now && it.used_bytes > 0)
    })?;
    Ok(cri.image_fs(&node.node)?.used_bytes)
}

/// Capacity, and what is available.
fn disk(at: &Path) -> Result<(u64, u64)> {
    let stat = statvfs(at).with_context(|| format!("the kubelet finds no disk at {}", at.display()))?;
    Ok((stat.f_blocks * stat.f_frsize, stat.f_bavail * stat.f_frsize))
}

fn pod(lab: &Lab, number: u32) -> Result<Data> {
    let files = Files { count: 1, bytes: IMAGE_BYTES, series: number };
    Data::make(lab, &format!("pod{number}"), "cat /data/* | sha256sum; exec sleep 600", files)
}

/// What the kubelet does every five minutes, and before it evicts pods. `unused` has the image first that was used longest
/// ago. Returns how many it has removed.
fn collect(cri: &Cri, node: &D7yNode, unused: &[Wanted]) -> Result<u32> {
    let (capacity, available) = disk(&cri.image_fs(&node.node)?.mountpoint)?;
    if 100 - available * 100 / capacity < THRESHOLDS.high {
        return Ok(0);
    }
    let listed = cri.images(&node.node)?;
    let (mut to_free, mut removed) = (capacity * (100 - THRESHOLDS.low) / 100 - available, 0);
    for image in unused {
        if to_free == 0 {
            break;
        }
        let tag = image.reference.to_string();
        let found = listed.iter().find(|listed| listed.repo_tags.contains(&tag));
        let found = found.with_context(|| format!("{tag} is not listed"))?;
        cri.remove_image(&node.node, &found.id)?;
        to_free = to_free.saturating_sub(found.size);
        removed += 1;
    }
    Ok(removed)
}
