//! The pages of an image that its start touches, found without d7y: from a disk that is never read ahead, they are those in the page cache afterwards.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use anyhow::{Context, Result};
use nix::sys::stat::{major, minor};

use d7y_rig::command::{command, output, run};
use d7y_rig::image::Image;
use d7y_rig::lab::Lab;

/// In a directory with `lower`; in namespaces of its own, with which the application's daemons and these mounts end.
const START: &str = "mkdir upper work root
mount -t overlay touched -o lowerdir=lower,upperdir=upper,workdir=work root
mount -t proc proc root/proc
mount -t tmpfs shm root/dev/shm
ip link set lo up
env -i PATH=/usr/bin:/usr/sbin chroot root sh /app/start";

pub fn bytes(lab: &Lab, image: &Image) -> Result<u64> {
    let (dir, reference) = (lab.dir(), format!("{}:{}", image.layout.display(), image.tag));
    let sh = |script: &str| output(command("sh", ["-ec", script, &reference]).current_dir(dir));
    sh(r#"umoci unpack --image "$0" bundle
        mkfs.erofs --quiet -Enoinline_data disk bundle/rootfs
        rm -r bundle; mkdir lower; mount -t erofs -o loop,ro disk lower"#)?;
    let mut start = command("unshare", ["--mount", "--net", "--ipc", "--pid", "--fork", "sh", "-ec", START]);
    without_read_ahead(&dir.join("lower"), || run(start.current_dir(dir)))?;
    let resident = sh("find lower -type f -links 1 -exec fincore --bytes --noheadings --output RES {} +
        find lower -type f -links +1 -printf '%i %p\\n' | sort -un | cut -d' ' -f2- | xargs -rd '\\n' fincore -bno RES")?;
    resident.split_whitespace().map(|bytes| bytes.parse::<u64>().context("fincore prints numbers")).sum()
}

/// The setting outlasts the use of a loop device, so it is put back.
fn without_read_ahead(mounted: &Path, work: impl FnOnce() -> Result<()>) -> Result<()> {
    let device = fs::metadata(mounted)?.dev();
    let setting = format!("/sys/class/bdi/{}:{}/read_ahead_kb", major(device), minor(device));
    let before = fs::read(&setting).with_context(|| format!("cannot read {setting}"))?;
    fs::write(&setting, "0")?;
    let worked = work();
    fs::write(&setting, before)?;
    worked
}
