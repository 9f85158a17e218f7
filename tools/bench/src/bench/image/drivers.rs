//! Random reads by several readers, of layers that the snapshotter still serves and whose bytes are all on the node.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use anyhow::Result;

use super::{Pair, in_turns, megabytes, seconds};
use crate::bench::kernels::{Files, Reads, random, read_all};
use d7y_rig::client::Ctr;
use d7y_rig::cluster::{Cluster, Extra};
use d7y_rig::dice::Dice;
use d7y_rig::host::Link;
use d7y_rig::image::Image;
use d7y_rig::lab::Lab;
use d7y_rig::measure::drop_caches;

const READERS: u64 = 4;
const READ_BYTES: u64 = 128 << 10;

pub fn measure(lab: &Lab, image: &Image, rounds: u32) -> Result<Vec<Pair>> {
    let cluster = Cluster::start(lab, Link(None))?;
    let wanted = cluster.registry.offer(image, "app")?;
    let hold = |driver: &str| {
        let extra = Extra { snapshotter: vec![format!("--set=driver={driver}")], ..Extra::default() };
        let node = cluster.node(lab, driver, Link(None), &extra)?;
        let held = Ctr.hold(&node.node, &wanted, driver)?;
        read_all(&held.rootfs).map(|_| (held, node))
    };
    let ((erofs, _one), (fuse, _other)) = (hold("erofs")?, hold("fuse")?);
    let files = Files::list(&erofs.rootfs)?;
    let emptied = |root: &Path| {
        drop_caches();
        each_once(root, files.large())
    };
    let cached = |root: &Path| read_all(root).and_then(|_| again_and_again(root, &files));
    let [one, other] = in_turns(rounds, [&|| emptied(&erofs.rootfs), &|| emptied(&fuse.rootfs)])?;
    let [warm, other_warm] = in_turns(rounds, [&|| cached(&erofs.rootfs), &|| cached(&fuse.rootfs)])?;
    Ok(vec![
        (("random reads of 128 KiB, MB/s, from an empty page cache", one), ("driver: fuse", other)),
        (("the same from the page cache", warm), ("driver: fuse", other_warm)),
    ])
}

/// MB/s of all readers together, who read each place of the files once, in any order.
fn each_once(root: &Path, paths: &[PathBuf]) -> Result<f64> {
    let files = paths.iter().map(|path| File::open(root.join(path))).collect::<io::Result<Vec<_>>>()?;
    let mut places = Vec::new();
    for file in &files {
        places.extend((0..file.metadata()?.len() / READ_BYTES).map(|place| (file, place * READ_BYTES)));
    }
    Dice::new(1).shuffle(&mut places);
    let read = |share: &[(&File, u64)]| {
        let mut buffer = vec![0; READ_BYTES as usize];
        share.iter().try_for_each(|(file, at)| file.read_exact_at(&mut buffer, *at))
    };
    let all = || {
        std::thread::scope(|scope| {
            let shares = places.chunks(places.len().div_ceil(READERS as usize).max(1));
            let readers: Vec<_> = shares.map(|share| scope.spawn(move || read(share))).collect();
            readers.into_iter().try_for_each(|reader| Ok(reader.join().expect("it does not panic")?))
        })
    };
    Ok(megabytes(places.len() as u64 * READ_BYTES) / seconds(all)?)
}

/// MB/s of all readers together.
fn again_and_again(root: &Path, files: &Files) -> Result<f64> {
    std::thread::scope(|scope| {
        let reader = |seed| scope.spawn(move || random(root, files, Reads { bytes: READ_BYTES, seed }));
        let readers: Vec<_> = (0..READERS).map(reader).collect();
        let thousands = readers.into_iter().map(|reader| reader.join().expect("it does not panic"));
        Ok(thousands.sum::<Result<f64>>()? * READ_BYTES as f64 / 1e3)
    })
}
