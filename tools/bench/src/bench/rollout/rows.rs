//! The rows of `bench rollout`: which starts each compares, and which rows can share a cluster.

use crate::bench::figures::{RATIO, Samples};
use d7y_rig::table::Table;

/// The column of a start's time.
pub const SECONDS: &str = "s";
/// The row with the size of v1.
pub const IMAGE: &str = "image";

pub const PLAIN: &str = "containerd";
pub const PLAIN_WARM: &str = "containerd, warm start";
pub const PLAIN_REBUILT: &str = "containerd, rebuilt dependencies";
pub const PLAIN_SLOW: &str = "containerd, 90 MB/s per connection";
pub const TUNED: &str = "tuned containerd";
pub const TUNED_SLOW: &str = "tuned containerd, 90 MB/s per connection";
pub const NYDUS: &str = "Nydus";
pub const FIRST: &str = "first start in the cluster";
pub const WARM: &str = "first warm start";
pub const NEW_NODE: &str = "new node";
pub const NEW_TAG: &str = "changed application, new node";
pub const REBUILT: &str = "rebuilt dependencies";
pub const FOLLOWED: &str = "followed tag, new node";
pub const SLOW: &str = "first start, 90 MB/s per connection";
pub const ESTARGZ: &str = "first start from eStargz";
pub const PUBLISHED: &str = "first start with a published index";
pub const NYDUS_IMAGE: &str = "first start of the Nydus image";
pub const COPIES: &str = "Basic authentication: copies from the registry";
pub const SHARE: &str = "Basic authentication: share that a later node needs";

/// Each start of d7y, its baseline, and the target for their ratio on the CUDA image. Those of the lazy formats are for other images.
const COMPARED: [(&str, &str, Option<f64>); 15] = [
    (FIRST, PLAIN, Some(0.55)),
    (FIRST, TUNED, None),
    (REBUILT, PLAIN_REBUILT, Some(0.5)),
    (SLOW, PLAIN_SLOW, Some(0.4)),
    (SLOW, TUNED_SLOW, Some(0.6)),
    (NEW_NODE, PLAIN_WARM, Some(1.35)),
    (NEW_TAG, PLAIN_WARM, Some(1.45)),
    (FOLLOWED, PLAIN_WARM, Some(1.45)),
    (WARM, PLAIN_WARM, None),
    (FIRST, NYDUS, None),
    (NEW_NODE, NYDUS, None),
    (ESTARGZ, PLAIN, Some(0.65)),
    (PUBLISHED, PLAIN, Some(0.65)),
    (PUBLISHED, NYDUS, None),
    (NYDUS_IMAGE, NYDUS, Some(0.9)),
];

/// In the order in which a cluster measures them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, clap::ValueEnum)]
pub enum Row {
    /// v1 for the first time in the cluster
    First,
    /// containerd with parallel ranges and parallel unpacking, as a second baseline of `first`
    Tuned,
    /// `first` with 90 MB/s per connection, beside the default and the tuned containerd
    Slow,
    /// v1 again on that node
    Warm,
    /// v1 on a new node
    NewNode,
    /// v2 on a new node
    NewTag,
    /// v3 on the node that has v1
    Rebuilt,
    /// v3 on a new node, a minute after its push, while a preheat schedule follows the repository
    Followed,
    /// Three nodes with a pull secret for Basic authentication, on an image with 60 MiB of random bytes
    Basic,
    /// `first` with v1 converted to eStargz
    Estargz,
    /// `first` after `d7y image index`
    Published,
    /// `first` with v1 converted to Nydus's format; needs --nydus
    NydusImage,
}

impl Row {
    /// True for a row whose image is prepared first. It has its own cluster, and is measured only on request.
    pub fn is_lazy(self) -> bool {
        matches!(self, Self::Estargz | Self::Published | Self::NydusImage)
    }

    pub fn needs_plain_baseline(self) -> bool {
        matches!(self, Self::First | Self::Rebuilt | Self::Estargz | Self::Published)
    }

    pub fn needs_warm_baseline(self) -> bool {
        matches!(self, Self::Warm | Self::NewNode | Self::NewTag | Self::Followed)
    }
}

/// Divides the rows among as few clusters as possible. A cluster sees v1 for the first time only once, and so it does v3.
pub fn clusters(rows: &[Row]) -> Vec<Vec<Row>> {
    let mut rows: Vec<_> = rows
        .iter()
        .copied()
        .filter(|row| ![Row::Basic, Row::Tuned].contains(row) && !row.is_lazy())
        .collect();
    rows.sort();
    rows.dedup();
    let is_second = |row: &Row| {
        [(Row::Slow, Row::First), (Row::Followed, Row::Rebuilt)]
            .iter()
            .any(|(own, rival)| own == row && rows.contains(rival))
    };
    let (second, first): (Vec<_>, Vec<_>) = rows.iter().copied().partition(is_second);
    [first, second].into_iter().filter(|rows| !rows.is_empty()).collect()
}

/// The medians of the finished rounds, with the lowest and the highest ratio.
pub fn table(samples: &Samples) -> Table {
    let mut table =
        Table::new(&["", "d7y s", "baseline s", "ratio", "lowest", "highest", "target", "rounds"]);
    let median = |step| samples.spread(step, SECONDS).map(|it| it.median);
    let compared = COMPARED.map(|(step, baseline, target)| {
        (
            format!("{step} / {baseline}"),
            samples.ratio(step, baseline, SECONDS),
            [step, baseline].map(median),
            target,
        )
    });
    let counted = [(COPIES, 1.05), (SHARE, 0.2)]
        .map(|(row, target)| (row.to_owned(), samples.spread(row, RATIO), [None; 2], Some(target)));
    for (title, ratio, [own, baseline], target) in compared.into_iter().chain(counted) {
        let Some(ratio) = ratio else { continue };
        let figures = [own, baseline, Some(ratio.median), Some(ratio.lowest), Some(ratio.highest), target];
        let cells = figures.map(|figure| figure.map(|figure| format!("{figure:.2}")).unwrap_or_default());
        table.row([&[title], &cells[..], &[ratio.count.to_string()]].concat());
    }
    table
}

#[cfg(test)]
mod tests {
    use super::Row::*;
    use super::*;

    #[test]
    fn rows_share_a_cluster_unless_both_need_a_new_release() {
        for (rows, expected) in [
            (vec![Basic, Tuned, Estargz, Published, NydusImage], vec![]),
            (vec![Followed, NewNode, Slow, NewNode], vec![vec![Slow, NewNode, Followed]]),
            (vec![Followed, Rebuilt], vec![vec![Rebuilt], vec![Followed]]),
            (
                vec![First, Slow, Warm, Rebuilt, Followed],
                vec![vec![First, Warm, Rebuilt], vec![Slow, Followed]],
            ),
        ] {
            assert_eq!(clusters(&rows), expected, "{rows:?}");
        }
    }

    #[test]
    fn table_has_only_the_measured_rows() {
        let mut samples = Samples::default();
        for (step, seconds) in [(PLAIN, 10.0), (FIRST, 5.0), (FIRST, 14.0), (PLAIN, 20.0), (NEW_NODE, 1.0)] {
            samples.add(step, &[(SECONDS, seconds)]);
        }
        samples.add(COPIES, &[(RATIO, 1.01)]);
        let text = table(&samples).to_string().replace(' ', "");
        let rows: Vec<_> = text.lines().skip(2).map(|row| row.splitn(3, '|').last().unwrap()).collect();
        assert_eq!(rows, ["9.50|15.00|0.60|0.50|0.70|0.55|2|", "||1.01|1.01|1.01|1.05|1|"]);
    }
}
