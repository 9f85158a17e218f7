//! A QEMU guest under software emulation, with Debian's kernel and busybox. It attaches root file systems as Kata Containers does.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use d7y_rig::command::{command, run};
use d7y_rig::daemon::Daemon;
use d7y_rig::image::busybox;
use d7y_rig::lab::Lab;
use d7y_rig::places::make_dir;

use crate::stage::SOON;

const VIRTIOFSD: &str = "/usr/lib/qemu/virtiofsd";
/// Emulation on a busy machine is slow, and a command may start a large application.
const COMMAND_DEADLINE: Duration = Duration::from_secs(600);
/// Precedes the exit code of each command.
const DONE: &str = "command-ended-with ";
/// In the order of their dependencies.
const MODULES: [&str; 4] =
    ["lib/libcrc32c", "drivers/block/virtio_blk", "fs/erofs/erofs", "fs/overlayfs/overlay"];

/// Mounts the shared directory at /shared and the overlay of both disks at /root, then runs each line from the second serial port.
const INIT: &str = r#"#!/bin/sh
/bin/busybox --install -s /bin
mount -t devtmpfs dev /dev && mount -t proc proc /proc && mount -t sysfs sys /sys
stty -F /dev/ttyS1 raw -echo
exec </dev/ttyS1 >/dev/ttyS1 2>&1
set_up() {
  for module in /modules/*; do insmod "$module" || return; done
  mkdir -p /shared /lower /writable /root &&
    mount -t virtiofs kataShared /shared &&
    mount -t erofs -o ro /dev/vda /lower &&
    mount -t ext4 /dev/vdb /writable &&
    mkdir -p /writable/upper /writable/work &&
    mount -t overlay -o lowerdir=/lower,upperdir=/writable/upper,workdir=/writable/work overlay /root
}
set_up
echo "command-ended-with $?"
while read -r line; do
  (eval "$line") </dev/null
  echo "command-ended-with $?"
done
"#;

/// A running guest. It is killed when dropped.
pub struct Guest {
    port: BufReader<UnixStream>,
    qemu: Daemon,
    virtiofsd: Daemon,
}

/// The unpacked kernel package. Reports a skip if it or QEMU is missing.
pub fn kernel(lab: &Lab) -> Option<PathBuf> {
    let kernel = lab.places.tools.join("guest-kernel");
    let is_installed = kernel.exists() && Path::new(VIRTIOFSD).exists();
    if !is_installed {
        d7y_skip::test("QEMU, its virtiofsd and a guest kernel from Debian 12");
    }
    is_installed.then_some(kernel)
}

impl Guest {
    /// Each of the `shared` directories appears at `/shared/NAME`. `disks` are the merged and the writable disk. `name` tells
    /// the files of a lab's guests apart.
    pub fn boot(
        lab: &Lab,
        name: &str,
        kernel: &Path,
        shared: &[(&str, &Path)],
        disks: &(PathBuf, PathBuf),
    ) -> Result<Self> {
        let (fs_socket, port_socket) =
            (lab.dir().join(format!("{name}-fs.sock")), lab.dir().join(format!("{name}-port.sock")));
        let virtiofsd = share(lab, name, shared, &fs_socket)?;
        let listener = UnixListener::bind(&port_socket)?;
        listener.set_nonblocking(true)?;
        let options = format!(
            "-machine q35 -accel tcg -cpu max -m 2048 -nodefaults -display none -no-reboot -serial stdio \
             -object memory-backend-memfd,id=memory,size=2048M,share=on -numa node,memdev=memory -serial unix:{} \
             -chardev socket,id=fs,path={} -device vhost-user-fs-pci,chardev=fs,tag=kataShared \
             -drive file={},format=raw,if=none,id=image,readonly=on -device virtio-blk-pci,drive=image \
             -drive file={},format=raw,if=none,id=writable -device virtio-blk-pci,drive=writable",
            port_socket.display(),
            fs_socket.display(),
            disks.0.display(),
            disks.1.display(),
        );
        let mut qemu = command("qemu-system-x86_64", options.split(' '));
        qemu.arg("-kernel")
            .arg(entry(&kernel.join("boot"), "vmlinuz")?)
            .arg("-initrd")
            .arg(initramfs(lab, name, kernel)?);
        // Without no_timer_check, the kernel panics on a busy host.
        qemu.args([
            "-append",
            "console=ttyS0 quiet panic=-1 no_timer_check cryptomgr.notests mitigations=off",
        ]);
        let (qemu, mut port) = (lab.start(&format!("{name}-qemu"), &mut qemu)?, None);
        qemu.wait_ready(SOON, || {
            port = listener.accept().ok();
            port.is_some()
        })?;
        let (port, _) = port.context("QEMU did not connect")?;
        port.set_read_timeout(Some(COMMAND_DEADLINE))?;
        let mut guest = Self { port: BufReader::new(port), qemu, virtiofsd };
        guest.finish().context("failed to set up the guest")?;
        Ok(guest)
    }

    /// Runs one line of shell as root, and returns its output.
    pub fn run(&mut self, line: &str) -> Result<String> {
        self.begin(line)?;
        self.finish().with_context(|| line.to_owned())
    }

    pub fn begin(&mut self, line: &str) -> Result<()> {
        Ok(writeln!(self.port.get_mut(), "{line}")?)
    }

    /// Waits for the command that was begun. It must succeed.
    pub fn finish(&mut self) -> Result<String> {
        let mut output = String::new();
        while self.port.read_line(&mut output)? > 0 {
            if let Some((printed, code)) = output.split_once(DONE) {
                ensure!(code.trim() == "0", "exit code {}: {printed}", code.trim());
                return Ok(printed.trim().to_owned());
            }
        }
        bail!("the guest ended: {output}\n{}", self.qemu.log_tail())
    }

    /// Walks the tree below /root and below `/shared/NAME`, and returns the paths and the requests that left the guest for each.
    pub fn walk(&mut self, name: &str) -> Result<Walk> {
        let walk = |root: &str| format!("cd {root} && ls -lAR . | wc -l");
        self.run("echo 3 >/proc/sys/vm/drop_caches")?;
        let before = self.requests()?;
        let lines = [self.run(&walk("/root"))?, self.run(&walk(&format!("/shared/{name}")))?];
        ensure!(lines[0] == lines[1], "the two listings have {lines:?} lines");
        let after = self.requests()?;
        Ok(Walk { lines: lines[0].parse()?, disk: after.0 - before.0, virtio_fs: after.1 - before.1 })
    }

    /// The reads of both disks by the guest's statistics, and the requests in virtiofsd's log.
    fn requests(&mut self) -> Result<(usize, usize)> {
        let disk = self.run("awk '{sum += $1} END {print sum}' /sys/block/vd[ab]/stat")?.parse()?;
        let log = fs::read(self.virtiofsd.log())?;
        Ok((disk, String::from_utf8_lossy(&log).matches(", opcode: ").count()))
    }
}

/// The cost of `ls -lAR` with cold caches.
#[derive(Debug)]
pub struct Walk {
    pub lines: usize,
    pub disk: usize,
    pub virtio_fs: usize,
}

impl Walk {
    /// Each inode has a block of its own, which keeps the numbers distinct (`docs/adr/0056`).
    pub fn reads_each_inode_once(&self) -> bool {
        (1..=self.lines).contains(&self.disk)
    }
}

impl Drop for Guest {
    fn drop(&mut self) {
        let _ = self.qemu.kill();
        let _ = self.virtiofsd.kill();
    }
}

/// Starts virtiofsd with Kata's default arguments, and with a log of its requests.
fn share(lab: &Lab, guest: &str, shared: &[(&str, &Path)], socket: &Path) -> Result<Daemon> {
    let directory = lab.dir().join(format!("{guest}-shared"));
    fs::create_dir_all(&directory)?;
    for (name, root) in shared {
        make_dir(directory.join(name))?;
        run(command("mount", ["--bind"]).arg(root).arg(directory.join(name)))?;
    }
    let options = format!("source={},cache=auto,announce_submounts,log_level=debug", directory.display());
    let socket_path = format!("--socket-path={}", socket.display());
    let virtiofsd = lab.start(
        &format!("{guest}-virtiofsd"),
        &mut command(VIRTIOFSD, [&socket_path, "--thread-pool-size=1", "-o", &options]),
    )?;
    virtiofsd
        .wait_ready(SOON, || virtiofsd.log_tail().contains("Waiting for vhost-user socket connection"))?;
    Ok(virtiofsd)
}

fn initramfs(lab: &Lab, guest: &str, kernel: &Path) -> Result<PathBuf> {
    let root = busybox(lab, &format!("{guest}-initramfs"))?;
    let archive = lab.dir().join(format!("{guest}-initramfs.cpio"));
    let modules = entry(&kernel.join("lib/modules"), "6.")?.join("kernel");
    make_dir(root.join("modules"))?;
    for (number, module) in MODULES.iter().enumerate() {
        let unpacked = command("busybox", ["xzcat"]).arg(modules.join(format!("{module}.ko.xz"))).output()?;
        ensure!(unpacked.status.success(), "the guest kernel has no module {module}");
        fs::write(root.join(format!("modules/{number}.ko")), unpacked.stdout)?;
    }
    fs::write(root.join("init"), INIT)?;
    fs::set_permissions(root.join("init"), PermissionsExt::from_mode(0o755))?;
    run(command("sh", ["-c", "find . | busybox cpio -o -H newc >\"$0\""]).arg(&archive).current_dir(&root))?;
    Ok(archive)
}

/// The entry of a directory whose name begins with `prefix`.
fn entry(directory: &Path, prefix: &str) -> Result<PathBuf> {
    let mut entries = fs::read_dir(directory)?.flatten();
    let found = entries.find(|entry| entry.file_name().to_string_lossy().starts_with(prefix));
    Ok(found.with_context(|| format!("{} has no {prefix}*", directory.display()))?.path())
}
