//! One guest reads an image by virtio-fs from one empty node, and as a disk from another.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};
use d7y_rig::client::Ctr;
use d7y_rig::client::vm::{DISK, LAYER_DISK, Mount, SHARE, Snapshots, mounted_disk};
use d7y_rig::cluster::D7yNode;
use d7y_rig::command::{command, output, run};
use d7y_rig::compare::{self, Kind};
use d7y_rig::host::Link;
use d7y_rig::image::{Content, Image};
use d7y_rig::lab::Lab;
use d7y_rig::node::Containerd;
use d7y_rig::places::make_dir;

use super::qemu::{self, Guest};
use super::{HIDDEN, VISIBLE, disk_files, image_with_secrets, shared_root, small_files, vm_node};
use crate::images::{Files, over_busybox};
use crate::stage::{UNLIMITED, fails_with, in_lab, push, wait_parked, wait_until, warm_with};
use crate::tar::Tar;

const OF_ANOTHER_IMAGE: &str = "marker-of-another-image";
const LOADER: &str = "lib64/ld-linux-x86-64.so.2";
/// Exits with 0 if both libraries were loaded. It needs no C library.
const PROGRAM: &str = r#"int a(void), b(void);
void _start(void) { __asm__ volatile("syscall" : : "a"(60), "D"(a() + b() - 'a' - 'b')); }"#;

#[test]
fn guest_reads_both_forms_lazily_through_kills() -> Result<()> {
    in_lab(|lab| {
        let Some(kernel) = qemu::kernel(lab) else { return Ok(()) };
        let [a, b, program] = libraries(lab)?;
        let small = small_files(d7y_skip::size(400, 5000));
        let files = Files { count: d7y_skip::size(24, 400), bytes: 300_001, series: 0 };
        let image = image_with_secrets(
            lab,
            files,
            &[Content::Tree(&a), Content::Tree(&b), Content::Tree(&program), Content::Tar(&small)],
        )?;
        // Without a trace to prefetch, the other nodes fetch only what the guest reads.
        let (cluster, wanted, host) = warm_with(lab, &image, &["trace.window=0s"])?;
        let node = |name| vm_node(lab, &cluster, name, Containerd::Packaged, &["vm.writableDiskSize=24MiB"]);
        let mut nodes = [node("share")?, node("disk")?];
        let other = Tar::default().file(b"other", OF_ANOTHER_IMAGE.as_bytes()).end();
        let other = push(&cluster, &over_busybox(lab, "other", Content::Tar(&other))?)?;
        let other = shared_root(&Snapshots::of(&nodes[1].node).create(&other, SHARE, "other")?)?;
        ensure!(fs::read_to_string(other.join("other"))? == OF_ANOTHER_IMAGE);

        let root = shared_root(&Snapshots::of(&nodes[0].node).create(&wanted, SHARE, "guest")?)?;
        let disks = disk_files(&Snapshots::of(&nodes[1].node).create(&wanted, DISK, "guest")?)?;
        let for_runc = Ctr.hold(&host.node, &wanted, "host")?;
        let mut guest =
            Guest::boot(lab, "guest", &kernel, &[("app", &root), ("host", &for_runc.rootfs)], &disks)?;
        let walk = guest.walk("app")?;
        println!("requests of a walk: {walk:?}");
        ensure!(walk.lines > 300 && walk.reads_each_inode_once(), "{walk:?}");
        for root in ["/root", "/shared/app"] {
            let listed = guest.run(&format!("find {root}/tree | xargs stat -c %i"))?;
            let doubles = listed.lines().map(|number| number.parse().map(f64::to_bits));
            let distinct = doubles.collect::<Result<std::collections::HashSet<_>, _>>()?.len();
            ensure!(
                distinct > 300 && distinct == listed.lines().count(),
                "{root}: Node.js would see {distinct} files"
            );
        }
        for node in &nodes {
            let present = node.peer.share_present(&image)?;
            ensure!(present < 0.1, "{} already has {present} of the image", node.node.host.name);
        }
        sums_are_right_despite_kills(lab, &mut guest, &mut nodes, &image)?;

        // With equal inode numbers, the loader would take the second library for the first.
        guest.run("chroot /root /program && chroot /shared/app /program && chroot /shared/host /program")?;

        let found = guest.run("strings -n 20 /dev/vda | grep -o 'marker-of-[a-z-]*' | sort -u")?;
        ensure!(found == VISIBLE, "the raw disk must have neither {HIDDEN} nor {OF_ANOTHER_IMAGE}: {found}");

        let layer_disk = Snapshots::of(&nodes[1].node).create(&wanted, LAYER_DISK, "layer")?;
        layer_disk_runs_with_writes_in_memory(&mut guest, &layer_disk, &disks.0)?;

        guest.run("echo written >/shared/app/new && echo changed >/root/a && grep -q changed /root/a")?;
        ensure!(fs::read_to_string(root.join("new"))? == "written\n");
        fails_with(guest.run("dd if=/dev/zero of=/root/large bs=1M count=25"), "No space left")?;
        guest.run("sync")?;
        let used = Snapshots::of(&nodes[1].node).usage_bytes("guest")?;
        ensure!((10 << 20..25 << 20).contains(&used), "the full disk uses {used} bytes");
        Ok(())
    })
}

/// Kata's Go runtime attaches the source of the host's EROFS mount. That is the file which the guest has `attached` already.
fn layer_disk_runs_with_writes_in_memory(guest: &mut Guest, mounts: &[Mount], attached: &Path) -> Result<()> {
    let source =
        output(command("findmnt", ["--noheadings", "--output", "SOURCE"]).arg(mounted_disk(mounts)?))?;
    ensure!(Path::new(source.trim()) == attached, "layerDisk has another disk: {source}");
    guest.run(
        "mkdir /memory /layer && mount -t tmpfs tmpfs /memory && mkdir /memory/fs /memory/work && \
         mount -t overlay -o lowerdir=/lower,upperdir=/memory/fs,workdir=/memory/work overlay /layer",
    )?;
    let written = guest.run("chroot /layer /program && echo +new >>/layer/a && cat /memory/fs/a")?;
    ensure!(written == format!("{VISIBLE}+new"), "the guest's memory has {written:?}");
    Ok(())
}

fn sums_are_right_despite_kills(
    lab: &Lab,
    guest: &mut Guest,
    nodes: &mut [D7yNode],
    image: &Image,
) -> Result<()> {
    let mut before = Vec::new();
    for node in nodes.iter() {
        wait_parked(node)?;
        node.node.host.limit(Link(Some(2)))?;
        before.push(node.peer.received()?.total());
    }
    guest.begin(
        "sums() { cd $1 && find . -type f -exec sha256sum {} + >/tmp/$2; }; \
         sums /root disk & disk=$!; sums /shared/app share && wait $disk",
    )?;
    for (node, before) in nodes.iter_mut().zip(before) {
        wait_until("reads are under way", || Ok(node.peer.received()?.total() > before))?;
        node.snapshotter.restart_with(lab, &[])?;
        node.peer.service.restart_with(lab, &[])?;
        ensure!(node.peer.share_present(image)? < 0.9, "the reads ended before the kills");
        node.node.host.limit(UNLIMITED)?;
    }
    guest.finish()?;
    let unpacked = compare::unpacked(lab, image)?.entries.into_iter();
    let expected = unpacked.filter_map(|(path, entry)| match entry.kind {
        Kind::File { sha256, .. } => Some((String::from_utf8_lossy(&path).into_owned(), hex::encode(sha256))),
        _ => None,
    });
    let expected: BTreeMap<_, _> = expected.collect();
    for form in ["share", "disk"] {
        let listed = guest.run(&format!("cat /tmp/{form}"))?;
        let sums = listed.lines().filter_map(|line| line.split_once("  ./"));
        let sums: BTreeMap<_, _> = sums.map(|(sum, path)| (path.to_owned(), sum.to_owned())).collect();
        ensure!(sums == expected, "{form}: {} checksums differ from umoci's {}", sums.len(), expected.len());
    }
    Ok(())
}

/// Two layers that hold one library each, under the same inode number, and a layer with a program that needs both.
fn libraries(lab: &Lab) -> Result<[PathBuf; 3]> {
    let [a, b, program] = ["a", "b", "program"].map(|name| lab.dir().join("trees").join(name));
    let compile = |source: &str, words: &[&str]| {
        fs::write(lab.dir().join("trees/source.c"), source)?;
        run(command("gcc", ["-nostdlib", "source.c"]).args(words).current_dir(lab.dir().join("trees")))
    };
    for (name, layer) in [("a", &a), ("b", &b)] {
        make_dir(layer.join("lib"))?;
        let library = format!("{name}/lib/lib{name}.so");
        compile(&format!("int {name}(void) {{ return '{name}'; }}"), &["-shared", "-fPIC", "-o", &library])?;
    }
    make_dir(program.join("lib64"))?;
    fs::copy(format!("/{LOADER}"), program.join(LOADER))?;
    compile(PROGRAM, &["-o", "program/program", "-La/lib", "-Lb/lib", "-la", "-lb"])?;
    Ok([a, b, program])
}
