//! Copies a layer from one snapshotter to another with `cp --archive`.
//!
//! containerd's own differ would drop ACLs, most extended attributes and the fractions of times. The copy has the layer's chain ID,
//! so no later pull would repair it.

use std::fs;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use containerd_client::types::Mount;
use tokio::process::Command;

/// The limit for copying one layer.
const LAYER_DEADLINE: Duration = Duration::from_secs(900);
/// The kernel cuts a mount's options off after one page.
const MAX_OPTION_BYTES: usize = 4096;
/// The snapshotters to and from which each layer is copied as a whole tree.
pub const WITHOUT_OVERLAYS: [&str; 4] = ["native", "btrfs", "zfs", "devmapper"];
/// Without the last flag, cp ignores a failure to set an extended attribute.
const CP_FLAGS: [&str; 3] = ["--archive", "--reflink=auto", "--preserve=xattr"];
/// Its arguments are the type, options and source of both mounts, and then the flags of cp. It runs in an empty directory.
const REPLACE_TREE: &str = r#"mkdir from to
mount -t "$1" -o "$2" -- "$3" from
mount -t "$4" -o "$5" -- "$6" to
shift 6
find to -mindepth 1 -delete
exec cp "$@" from/. to"#;

/// Makes the active snapshot `target` show what the view `source` shows. `target` stands on a copy of the view's parent, if it has one.
pub async fn copy(source: &[Mount], target: &[Mount], has_parent: bool) -> Result<()> {
    let ([source], [target]) = (source, target) else {
        bail!(
            "d7y cannot copy a snapshot that has several mounts, as those of containerd's erofs snapshotter do"
        );
    };
    let scratch = tempfile::tempdir().context("cannot create a temporary directory")?;
    let mut command = match layer_directories(source, target, has_parent) {
        Some((from, to)) => {
            ensure!(to.is_dir(), "{} does not exist; run this command on containerd's host", to.display());
            let mut cp = Command::new("cp");
            cp.args(CP_FLAGS).arg(from.join(".")).arg(to);
            cp
        }
        None => {
            // The mounts end with their namespace, also if this program is killed.
            let mut sh = Command::new("unshare");
            sh.args(["--mount", "--propagation=slave", "sh", "-ec", REPLACE_TREE, "sh"]);
            for mount in [source, target] {
                let options = mount.options.join(",");
                ensure!(
                    options.len() < MAX_OPTION_BYTES,
                    "the image has too many layers to be mounted for the copy"
                );
                sh.args([&mount.r#type, &options, &mount.source]);
            }
            // The newer mount API of util-linux 2.39 takes only 256 bytes for `lowerdir`.
            sh.env("LIBMOUNT_FORCE_MOUNT2", "always");
            sh.args(CP_FLAGS).current_dir(scratch.path());
            sh
        }
    };
    let program = command.as_std().get_program().display().to_string();
    let output = command.stdin(Stdio::null()).kill_on_drop(true).output();
    let late = || format!("a layer took more than {} to copy", humantime::format_duration(LAYER_DEADLINE));
    let output = tokio::time::timeout(LAYER_DEADLINE, output).await.with_context(late)?;
    let output = output.with_context(|| format!("cannot run {program}"))?;
    let errors = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{}", errors.lines().next().unwrap_or("cp failed"));
    Ok(())
}

/// The directories with only this layer's changes, if both snapshotters keep them in overlayfs's format.
///
/// Otherwise the whole tree has to be copied: for snapshotters such as `native` and `zfs`, and for a layer that hides all below it.
fn layer_directories<'a>(
    source: &'a Mount,
    target: &'a Mount,
    has_parent: bool,
) -> Option<(&'a Path, &'a Path)> {
    let lowers = if source.r#type == "bind" { &source.source } else { overlay_option(source, "lowerdir=")? };
    let mut lowers = lowers.split(':').map(Path::new);
    let from = lowers.next()?;
    if !has_parent {
        return (target.r#type == "bind").then_some((from, Path::new(&target.source)));
    }
    let to = Path::new(overlay_option(target, "upperdir=")?);
    // d7y puts an empty directory below its layers.
    let has_files = |lower: &Path| fs::read_dir(lower).is_ok_and(|mut entries| entries.next().is_some());
    lowers.any(has_files).then_some((from, to))
}

/// `None` also for an overlay that marks opaque directories with other attributes than usual.
fn overlay_option<'a>(mount: &'a Mount, prefix: &str) -> Option<&'a str> {
    let is_usual = mount.r#type == "overlay" && !mount.options.iter().any(|option| option == "userxattr");
    mount.options.iter().find_map(|option| option.strip_prefix(prefix)).filter(|_| is_usual)
}
