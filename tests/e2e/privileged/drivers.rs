//! The kernel's EROFS and the full FUSE file system are each other's oracle.

use anyhow::{Result, ensure};
use d7y_rig::command::command;
use d7y_rig::compare::{self, Tree};

use crate::images::{Data, everything};
use crate::stage::{in_lab, node, serving, start, wait_parked};

#[test]
fn both_drivers_show_the_same_tree() -> Result<()> {
    in_lab(|lab| {
        let image = everything(lab, "all")?;
        let expected = compare::unpacked(lab, &image)?;
        let (cluster, wanted) = serving(lab, &image)?;
        let erofs = node(&cluster, lab, "erofs", &[], &["driver=erofs"])?;
        let fuse = node(&cluster, lab, "fuse", &[], &["driver=fuse"])?;
        let (by_erofs, _) = start(&erofs, &wanted, "erofs")?;
        let (by_fuse, _) = start(&fuse, &wanted, "fuse")?;
        for started in [&by_erofs, &by_fuse] {
            compare::container(&expected, &started.rootfs)?.ensure_equal(&started.id)?;
        }
        compare::container(&Tree::scan(&by_erofs.rootfs)?, &by_fuse.rootfs)?
            .ensure_equal("erofs and fuse")?;
        ensure!(!mounts("erofs", &erofs.node.host.dir)?.is_empty(), "no layer is mounted with EROFS");
        ensure!(
            mounts("erofs", &fuse.node.host.dir)?.is_empty(),
            "a layer is mounted with EROFS in spite of driver: fuse"
        );
        Ok(())
    })
}

#[test]
fn df_sees_no_full_disk_and_ends_without_the_snapshotter() -> Result<()> {
    in_lab(|lab| {
        let (cluster, wanted) = serving(lab, &Data::idle(lab, "data", 1, 1)?.image)?;
        for driver in ["erofs", "fuse"] {
            let mut node = node(&cluster, lab, driver, &[], &[&format!("driver={driver}")])?;
            let _container = start(&node, &wanted, driver)?;
            wait_parked(&node)?;
            node.snapshotter.daemon.kill()?;
            let mut df = command("timeout", ["-sKILL", "60", "df", "--output=size"]);
            for kind in ["erofs", "fuse.d7y-devices", "fuse.d7y-tree"] {
                df.args(mounts(kind, &node.node.host.dir)?);
            }
            let output = df.output()?;
            node.snapshotter.restart(lab)?;
            let sizes = String::from_utf8_lossy(&output.stdout);
            ensure!(
                output.status.success() && sizes.lines().skip(1).all(|size| size.trim() == "0"),
                "{driver}: {output:?}"
            );
        }
        Ok(())
    })
}

/// Mount points of a file system type below a directory.
fn mounts(kind: &str, dir: &std::path::Path) -> Result<Vec<String>> {
    let table = std::fs::read_to_string("/proc/self/mounts")?;
    let prefix = dir.display().to_string();
    let of_kind = |line: &str| {
        let mut fields = line.split(' ').skip(1);
        fields
            .next()
            .filter(|point| point.starts_with(&prefix) && fields.next() == Some(kind))
            .map(str::to_owned)
    };
    Ok(table.lines().filter_map(of_kind).collect())
}
