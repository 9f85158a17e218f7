//! What is removed is gone, and whatever order things start in, they end up working.

use std::fs;

use anyhow::{Context, Result, ensure};
use d7y_rig::client::Cri;
use d7y_rig::cluster::{Cluster, D7yNode};
use d7y_rig::command::output;
use d7y_rig::leftovers::mounts_below;
use d7y_rig::measure::drop_caches;
use d7y_suites::chaos::Process;

use crate::stage::{ctr, dice, in_lab, metric, node, printed, serving_data, start, wait_parked, wait_until};

#[test]
fn removed_containers_and_images_leave_nothing() -> Result<()> {
    in_lab(|lab| {
        let (data, cluster, wanted) = serving_data(lab, 4, 100_000)?;
        let node = node(&cluster, lab, "node", &[], &[])?;
        let dir = &node.node.host.dir;
        let before = mounts_below(dir);
        for round in ["first", "second"] {
            let started = printed(start(&node, &wanted, round)?, &data.sum())?;
            ensure!(mounts_below(dir).len() > before.len(), "{round}: no layer is mounted");
            started.end();
            Cri::default().remove_image(&node.node, &wanted.reference.to_string())?;
            wait_until("no snapshot is left", || {
                let listed = output(&mut ctr(&node, &["snapshots", "--snapshotter", "d7y", "ls"]))?;
                Ok(listed.lines().count() <= 1)
            })?;
            wait_until("no layer is mounted", || Ok(mounts_below(dir) == before))
                .with_context(|| format!("{:?}", mounts_below(dir)))?;
            wait_until("no directory is left", || Ok(fs::read_dir(dir.join("snapshotter/s"))?.count() == 0))?;
            wait_until("the metric says so", || {
                Ok(metric(&node.snapshotter, "d7y_snapshotter_mounted_layers", &[])? == 0)
            })?;
        }
        Ok(())
    })
}

pub fn kill(cluster: &Cluster, node: &D7yNode, part: Process) -> Result<()> {
    part.daemon(cluster, node).context("no such process")?.kill().map(drop)
}

#[test]
fn restarts_in_any_order_converge() -> Result<()> {
    use Process::{Containerd, Peer, Snapshotter};
    in_lab(|lab| {
        let (data, mut cluster, wanted) = serving_data(lab, 4, 100_000)?;
        let mut node = node(&cluster, lab, "node", &[], &[])?;
        let first = printed(start(&node, &wanted, "first")?, &data.sum())?;

        let one_by_one = [Peer, Snapshotter, Containerd, Snapshotter, Peer];
        for part in one_by_one {
            wait_parked(&node)?;
            kill(&cluster, &node, part)?;
            part.restart(lab, &mut cluster, &mut node)?;
        }
        drop_caches();
        let probe = fs::read(first.rootfs.join("data/0000")).context("after restarts one by one")?;
        ensure!(probe == data.files().content(0), "wrong bytes after restarts one by one");
        first.end();

        let orders = [
            [Peer, Snapshotter, Containerd],
            [Peer, Containerd, Snapshotter],
            [Snapshotter, Containerd, Peer],
            [Snapshotter, Peer, Containerd],
            [Containerd, Peer, Snapshotter],
            [Containerd, Snapshotter, Peer],
        ];
        let mut dice = dice()?;
        for (round, order) in orders.into_iter().enumerate() {
            let name = format!("after-{round}");
            let mut deaths = order;
            dice.shuffle(&mut deaths);
            deaths.iter().try_for_each(|part| kill(&cluster, &node, *part))?;
            for part in order {
                part.restart(lab, &mut cluster, &mut node)
                    .with_context(|| format!("killed {deaths:?}, started {order:?}"))?;
            }
            // containerd itself waits a while before it dials a socket again that nobody served.
            let mut started = None;
            wait_until(&format!("a container starts after {order:?}"), || {
                started = start(&node, &wanted, &name).ok();
                Ok(started.is_some())
            })?;
            printed(started.context("waited for above")?, &data.sum())?.end();
        }
        Ok(())
    })
}
