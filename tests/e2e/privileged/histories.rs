//! A short run of `cargo xtask histories`: the same steps give the same results on d7y and on overlayfs.

use anyhow::Result;
use d7y_suites::histories::{Options, run};

use crate::stage::{in_lab, skipped};

#[test]
fn the_erofs_driver_matches_overlayfs() -> Result<()> {
    check("--driver erofs", [("1", 54), ("2", 334)])
}

#[test]
fn the_fuse_driver_matches_overlayfs() -> Result<()> {
    check("--driver fuse", [("2", 81), ("1", 394)])
}

/// The lazy layers must be used although another namespace has unpacked the same ones. Otherwise no blobs are fetched for them.
#[test]
fn an_image_that_another_namespace_has_imported_can_be_saved_after_a_pull() -> Result<()> {
    let steps = "Registry(Slow) Load(Cri,Large) Pull(Nerdctl,Large) Load(Nerdctl,Private) \
                 RemoveImage(Nerdctl,Private) Idle Restart(Snapshotter) Settle Save(Ctr,Large) Clear";
    play([format!(
        "--driver fuse --containerd 2 --index none --shrink 0 --replay {}",
        steps.replace(' ', "\t")
    )])
}

/// Plays one history for each pair of containerd's major version and a seed. The second one needs `--full`.
fn check(driver: &str, histories: [(&str, u64); 2]) -> Result<()> {
    play(histories.into_iter().take(d7y_skip::size(1, 2)).map(|(containerd, seed)| {
        format!("{driver} --containerd {containerd} --seed {seed} --steps 25 --shrink 120")
    }))
}

fn play(histories: impl IntoIterator<Item = String>) -> Result<()> {
    in_lab(|lab| {
        if lab.places.nerdctl().is_none() || lab.places.containerd_2().is_none() {
            return skipped("nerdctl and containerd 2.x, which need Go");
        }
        histories.into_iter().try_for_each(|options| run(lab.places.clone(), &Options::of(&options)?))
    })
}
