//! Whatever is not there at first, the rest waits for it or does without.

use anyhow::{Context, Result};
use d7y_rig::client::{Started, Wanted};
use d7y_rig::cluster::{Cluster, D7yNode};
use d7y_rig::command::output;
use d7y_rig::image::{Data, Files};
use d7y_rig::lab::Lab;
use d7y_suites::chaos::Process::{self, Containerd, Manager, Peer, Registry, Scheduler, Seed, Snapshotter};

use super::cleanup::kill;
use crate::stage::{UNLIMITED, dice, in_lab, node, printed, push, start, wait_until};

const PARTS: [Process; 7] = [Registry, Manager, Scheduler, Seed, Peer, Snapshotter, Containerd];

struct Site {
    cluster: Cluster,
    node: D7yNode,
}

impl Site {
    /// An image that nobody has seen before.
    fn image(&self, lab: &Lab, series: u32) -> Result<(Wanted, String)> {
        let files = Files { count: 2, bytes: 100_000, series };
        let script = "cat /data/* | sha256sum; exec sleep 600";
        let data = Data::make(lab, &format!("data-{series}"), script, files)?;
        Ok((push(&self.cluster, &data.image)?, data.sum()))
    }

    fn runs(&self, wanted: &Wanted, sum: &str, container: &str) -> Result<()> {
        // containerd itself waits a while before it dials a socket again that nobody served.
        let (mut started, mut attempt) = (None, 0);
        wait_until(&format!("{container} starts"), || {
            attempt += 1;
            started = start(&self.node, wanted, &format!("{container}-{attempt}")).ok();
            Ok(started.is_some())
        })?;
        printed(started.context("waited for above")?, sum).map(Started::end)
    }
}

#[test]
fn any_part_may_be_absent_at_first() -> Result<()> {
    in_lab(|lab| {
        let cluster = Cluster::managed(lab, UNLIMITED)?;
        let node = node(&cluster, lab, "node", &["fetch.originFallbackAfter=1s"], &[])?;
        let mut site = Site { cluster, node };
        let mut dice = dice()?;
        // Each part is the last one once; how the others die and come back is drawn.
        // Without `--full`, the node's own three are left to `cleanup`, which starts them in every order.
        for (absent, series) in (0..d7y_skip::size(4, PARTS.len())).zip(1..) {
            let (mut deaths, mut order) = (PARTS, PARTS);
            order.swap(absent, PARTS.len() - 1);
            dice.shuffle(&mut deaths);
            dice.shuffle(&mut order[..PARTS.len() - 1]);
            let (last, others) = order.split_last().context("seven parts")?;
            let images = [site.image(lab, 2 * series)?, site.image(lab, 2 * series + 1)?];
            let drawn = || format!("killed {deaths:?}, started {order:?}");
            deaths.iter().try_for_each(|part| kill(&site.cluster, &site.node, *part))?;
            others
                .iter()
                .try_for_each(|part| part.restart(lab, &mut site.cluster, &mut site.node))
                .with_context(drawn)?;
            let [(first, first_sum), (second, second_sum)] = &images;
            // What the data path does not need. Without a seed the node reads the registry itself.
            if [Manager, Scheduler, Seed].contains(last) {
                site.runs(first, first_sum, &format!("without-{last:?}")).with_context(drawn)?;
            }
            last.restart(lab, &mut site.cluster, &mut site.node)?;
            site.runs(second, second_sum, &format!("after-{last:?}")).with_context(drawn)?;
            let manager = site.cluster.manager.as_ref().context("a managed cluster")?;
            output(&mut manager.preheat(&lab.places, &second.reference)?).with_context(drawn)?;
        }
        Ok(())
    })
}
