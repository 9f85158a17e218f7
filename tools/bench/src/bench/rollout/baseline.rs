//! The starts of `bench rollout` with containerd's overlayfs snapshotter. Each first start has a new node.

use anyhow::Result;

use super::rows::{PLAIN, PLAIN_REBUILT, PLAIN_SLOW, PLAIN_WARM, Row, TUNED, TUNED_SLOW};
use super::stage::{Stage, Start};
use crate::bench::figures::Figures;
use d7y_rig::image::Image;

const TUNING: &str = r#"[plugins."io.containerd.transfer.v1.local"]
  max_concurrent_downloads = 10
  concurrent_layer_fetch_buffer = 67108864
  max_concurrent_unpacks = 4
"#;

pub fn measure(stage: &Stage<'_>, images: &[Image; 3], rows: &[Row], figures: &mut Figures) -> Result<()> {
    let [v1, _, v3] = images;
    let mut lacks_warm = rows.iter().any(|row| row.needs_warm_baseline());
    let (has_slow, has_rebuilt) = (rows.contains(&Row::Slow), rows.contains(&Row::Rebuilt));
    let has_plain = rows.iter().any(|row| row.needs_plain_baseline()) || (lacks_warm && !has_slow);
    let steps = [
        (PLAIN, "plain", has_plain),
        (TUNED, "tuned", rows.contains(&Row::Tuned)),
        (PLAIN_SLOW, "slow", has_slow),
        (TUNED_SLOW, "tuned-slow", has_slow),
    ];
    for (step, name, _) in steps.into_iter().filter(|(.., is_needed)| *is_needed) {
        let mut node = stage.plain_node(name)?;
        if [TUNED, TUNED_SLOW].contains(&step) {
            node.restart_with(stage.lab, TUNING)?;
        }
        let start = Start::plain(&node, v1);
        let first = || stage.start(&start);
        let is_slow = [PLAIN_SLOW, TUNED_SLOW].contains(&step);
        if is_slow { stage.origin.slowly(first) } else { first() }?.record(step, figures)?;
        if std::mem::take(&mut lacks_warm) {
            stage.warm(PLAIN_WARM, &start, figures)?;
        }
        if step == PLAIN && has_rebuilt {
            stage.origin.publish(v3)?;
            stage.start(&Start::plain(&node, v3))?.record(PLAIN_REBUILT, figures)?;
        }
        node.discard(&[])?;
    }
    Ok(())
}
