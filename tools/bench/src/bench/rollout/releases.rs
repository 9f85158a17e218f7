//! The starts of `bench rollout` with d7y: three releases in one cluster, and a private image.
//!
//! The seed and the first node stay. Each other node is removed as soon as it is measured, so that all new nodes meet the same cluster.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result};

use super::origin::PUBLIC;
use super::rows::{self, Row};
use super::stage::{Network, Stage, Start, TIMEOUT};
use crate::bench::figures::{Figures, RATIO};
use d7y_rig::cluster::{Cluster, D7yNode, Extra};
use d7y_rig::command::run;
use d7y_rig::image::{Content, Image, assemble, busybox, noise};
use d7y_rig::lab::Lab;

/// The time between a push and the start of a followed tag, and between two runs of the schedule.
const MINUTE: Duration = Duration::from_secs(60);
/// Longer than the default of `trace.window`.
const RECORDED: Duration = Duration::from_secs(120);
const PRIVATE_BYTES: usize = 60 << 20;

/// `rows` is one of [`rows::clusters`].
pub fn measure(stage: &Stage<'_>, images: &[Image; 3], rows: &[Row], figures: &mut Figures) -> Result<()> {
    let [v1, v2, v3] = images;
    let cluster = stage.cluster()?;
    let first = stage.node(&cluster, "first", Extra::default())?;
    let start = Start::lazy(&cluster, &first, v1);
    let (step, measured) = if rows.contains(&Row::Slow) {
        (rows::SLOW, stage.origin.slowly(|| stage.start(&start))?)
    } else {
        (rows::FIRST, stage.start(&start)?)
    };
    // Another cluster may measure this row, and a round has only one sample of it.
    if rows.contains(&Row::Slow) || rows.contains(&Row::First) {
        measured.record(step, figures)?;
    }
    if rows.iter().any(|row| ![Row::First, Row::Slow].contains(row)) {
        let has_trace =
            || first.peer.store().join("traces").read_dir().is_ok_and(|mut it| it.next().is_some());
        first.peer.service.daemon.wait_ready(RECORDED, has_trace).context("no trace is recorded")?;
        start.settle(&first)?;
    }
    drop(measured);
    let new_node = |step, name, image, figures: &mut Figures| {
        let node = stage.node(&cluster, name, Extra::default())?;
        stage.start(&Start::lazy(&cluster, &node, image))?.record(step, figures)?;
        discard(&node)
    };
    for row in rows {
        match row {
            Row::First | Row::Tuned | Row::Slow | Row::Basic => {}
            Row::Estargz | Row::Published | Row::NydusImage => {}
            Row::Warm => stage.start(&start)?.record(rows::WARM, figures)?,
            Row::NewNode => new_node(rows::NEW_NODE, "new", v1, figures)?,
            Row::NewTag => {
                stage.origin.publish(v2)?;
                new_node(rows::NEW_TAG, "new-tag", v2, figures)?;
            }
            Row::Rebuilt => {
                stage.origin.publish(v3)?;
                stage.start(&Start::lazy(&cluster, &first, v3))?.record(rows::REBUILT, figures)?;
            }
            Row::Followed => followed(stage, &cluster, v3, figures)?,
        }
    }
    Ok(())
}

/// Only the nodes have the login. The third downloads nothing in the background, so that it receives only what its start needs.
pub fn private(lab: &Lab, network: Network, figures: &mut Figures) -> Result<()> {
    let tree = busybox(lab, "private")?;
    std::fs::write(tree.join("weights"), noise(1, PRIVATE_BYTES))?;
    let image = assemble(lab, "v1", &["echo", "ready"], &[Content::StoredTree(&tree)])?;
    let stage = Stage::new(lab, std::slice::from_ref(&image), network)?;
    let (cluster, mut received) = (stage.cluster()?, 0);
    for (name, extra) in [("one", Extra::default()), ("two", Extra::default()), ("three", Extra::on_demand())]
    {
        let (is_default, node) = (extra.peer.is_empty(), stage.node(&cluster, name, extra)?);
        received =
            stage.start(&Start { is_private: true, ..Start::lazy(&cluster, &node, &image) })?.received_bytes;
        if is_default {
            node.peer.wait_complete(&image, TIMEOUT)?;
        }
    }
    for (row, bytes) in [(rows::COPIES, stage.origin.sent_bytes()?), (rows::SHARE, received)] {
        let ratio = bytes as f64 / image.blob_bytes() as f64;
        println!("{row}: {ratio:.3}");
        figures.add(row, &[(RATIO, ratio)])?;
    }
    Ok(())
}

fn followed(stage: &Stage<'_>, cluster: &Cluster<()>, image: &Image, figures: &mut Figures) -> Result<()> {
    let manager = cluster.manager.as_ref().context("the cluster has no manager")?;
    let pattern = stage.origin.reference(PUBLIC, "v*").to_string();
    run(&mut manager.d7y(&stage.lab.places, &["preheat", &pattern, "--schedule", "* * * * *"])?)?;
    let node = stage.node(cluster, "follower", Extra::default())?;
    let push = || {
        std::thread::sleep(until_push(SystemTime::now().duration_since(UNIX_EPOCH)?));
        stage.origin.publish(image).map(|()| std::thread::sleep(MINUTE))
    };
    stage.start_after(&Start::lazy(cluster, &node, image), push)?.record(rows::FOLLOWED, figures)
}

/// The schedule runs at each full minute. A push at the half minute waits for it as long as the average push does.
fn until_push(since_epoch: Duration) -> Duration {
    let past = (since_epoch + MINUTE / 2).as_millis() % MINUTE.as_millis();
    MINUTE - Duration::from_millis(past as u64)
}

fn discard(node: &D7yNode) -> Result<()> {
    node.node.discard(&[&node.snapshotter.daemon, &node.peer.service.daemon])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_followed_tag_is_pushed_at_the_half_minute() {
        for (now, wait) in [(600, 30), (629, 1), (631, 59)] {
            assert_eq!(until_push(Duration::from_secs(now)), Duration::from_secs(wait));
        }
    }
}
