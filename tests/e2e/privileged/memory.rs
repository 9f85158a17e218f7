//! A container that fits its memory limit on overlayfs also fits it while its reads wait for the network.

use anyhow::{Result, ensure};
use d7y_rig::client::{Client, Ctr};
use d7y_rig::cluster::Extra;
use d7y_rig::command::output;

use crate::images::Data;
use crate::stage::{UNLIMITED, ctr, in_lab, options, warm};

const READERS: u32 = 32;
const LIMIT_BYTES: u64 = 16 << 20;
const READ_ALL: &str = "for file in /data/*; do cat $file >/dev/null && echo read & done; wait";

/// The pages of a read that waits cannot be reclaimed, and these files are many times the limit.
#[test]
fn waiting_readers_are_not_killed_under_a_small_memory_limit() -> Result<()> {
    in_lab(|lab| {
        let data = Data::idle(lab, "data", READERS, 4 << 20)?;
        let (cluster, wanted, _warm) = warm(lab, &data.image)?;
        let read_with = |driver: &str| {
            let snapshotter = options(&[&format!("driver={driver}"), "containerd.fetchLayersIn=[]"]);
            let peer = options(&["fetch.background=false", "rates.download=12MiB"]);
            let node =
                cluster.node(lab, driver, UNLIMITED, &Extra { peer, snapshotter, ..Extra::default() })?;
            Ctr.pull(&node.node, &wanted)?;
            let (image, id) = (wanted.reference.to_string(), format!("{}-{driver}", lab.id()));
            let limit = format!("--memory-limit={LIMIT_BYTES}");
            let words = ["run", "--rm", "--snapshotter=d7y", &limit, &image, &id, "sh", "-c", READ_ALL];
            let finished = output(&mut ctr(&node, &words))?.lines().count();
            ensure!(finished == READERS as usize, "{driver}: {finished} of {READERS} readers have finished");
            Ok(())
        };
        ["fuse", "erofs"].into_iter().try_for_each(read_with)
    })
}
