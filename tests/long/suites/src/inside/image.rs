//! Generates an image whose layers add, replace, link and hide the files below `/data`.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::PathBuf;

use anyhow::Result;
use tar::{Builder, EntryType, Header};

use d7y_rig::command::{command, run};
use d7y_rig::dice::Dice;
use d7y_rig::image::{Content, Image, assemble, noise};
use d7y_rig::lab::Lab;
use d7y_rig::places::make_dir;

/// No step reads these bytes, so the image stays incomplete until it is fetched.
const UNREAD_BYTES: usize = 3 << 20;
const SIZES: [usize; 10] = [0, 1, 30, 30, 700, 4095, 4096, 4097, 70_000, 150_000];
const DIRECTORIES: [&str; 6] = ["data/d0", "data/d0/d1", "data/d0/d1/d2", "data/d1", "data/d1/d0", "data/d2"];
/// Version 2 of a file capability, with `CAP_NET_RAW`.
const CAPABILITY: [u8; 20] = [0, 0, 0, 2, 0, 32, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0];

const PJDFSTEST: &str = r#"[features]
posix_fallocate = {}
rename_ctime = {}
utime_now = {}
utimensat = {}
[settings]
naptime = 0.02
[dummy_auth]
entries = [["one", "one"], ["two", "two"]]
"#;

pub fn generate(lab: &Lab, seed: u64) -> Result<Image> {
    let mut dice = Dice::new(!seed);
    let count = *dice.pick(&[2, 3, 3, 4, 5, 9]);
    let (mut lower, has_default_acls) = (BTreeSet::new(), seed % 3 == 2);
    let layers = (0..count)
        .map(|number| layer(&mut dice, number, &mut lower, has_default_acls, UNREAD_BYTES))
        .collect::<Result<Vec<_>>>()?;
    let base = base(lab)?;
    let layers = layers.iter().map(|layer| Content::Tar(layer));
    assemble(lab, "inside", &["true"], &[Content::Tree(&base)].into_iter().chain(layers).collect::<Vec<_>>())
}

/// The tars of three such layers.
pub fn for_builds(seed: u64) -> Result<Vec<Vec<u8>>> {
    let (mut dice, mut lower) = (Dice::new(!seed), BTreeSet::new());
    (0..3).map(|number| layer(&mut dice, number, &mut lower, false, 0)).collect()
}

/// A lowest layer that also works without the machine's `/usr`, as in a build step.
pub fn base_with_busybox(lab: &Lab) -> Result<PathBuf> {
    let root = base(lab)?;
    make_dir(root.join("usr/bin"))?;
    fs::copy("/bin/busybox", root.join("usr/bin/busybox"))?;
    run(command("chroot", [&root]).args(["/bin/busybox", "--install", "-s", "/bin"]))?;
    Ok(root)
}

/// What the machine's programs need besides `/usr`, and a Git repository.
fn base(lab: &Lab) -> Result<PathBuf> {
    let root = lab.dir().join("trees/inside");
    ["etc", "mnt", "repo", "suite", "tmp", "usr"].iter().try_for_each(|dir| make_dir(root.join(dir)))?;
    fs::set_permissions(root.join("tmp"), fs::Permissions::from_mode(0o1777))?;
    for link in ["bin", "lib", "lib64", "sbin"] {
        symlink(format!("usr/{link}"), root.join(link))?;
    }
    for (file, text) in [
        ("etc/passwd", "root:x:0:0::/:/bin/sh\none:x:1000:1000::/:/bin/sh\ntwo:x:2000:2000::/:/bin/sh\n"),
        ("etc/group", "root:x:0:\none:x:1000:\ntwo:x:2000:\n"),
        ("etc/pjdfstest.toml", PJDFSTEST),
        ("repo/README", "A file.\n"),
    ] {
        fs::write(root.join(file), text)?;
    }
    for words in ["init", "add README", "-c user.name=test -c user.email=test@example.com commit -m first"] {
        let mut git = command("git", words.split(' '));
        run(git.current_dir(root.join("repo")).env("GIT_CONFIG_GLOBAL", "/dev/null"))?;
    }
    Ok(root)
}

/// `lower` has the directories that earlier layers show. Only these get whiteouts, because overlayfs lists a whiteout in any other
/// directory as a name that cannot be opened.
fn layer(
    dice: &mut Dice,
    number: u64,
    lower: &mut BTreeSet<&'static str>,
    has_default_acls: bool,
    unread_bytes: usize,
) -> Result<Vec<u8>> {
    let mut layer = Layer { tar: Builder::new(Vec::new()), dice, has_default_acls };
    layer.add(&format!("unread-{number}"), EntryType::Regular, &noise(number, unread_bytes))?;
    layer.add("data", EntryType::Directory, &[])?;
    let mut present = BTreeSet::from(["data"]);
    for dir in DIRECTORIES {
        let (parent, name) = dir.rsplit_once('/').unwrap_or_default();
        match layer.dice.below(10) {
            _ if !present.contains(parent) => {}
            0 if lower.contains(dir) => {
                layer.add(&format!("{parent}/.wh.{name}"), EntryType::Regular, &[])?;
                lower.retain(|hidden| !hidden.starts_with(dir));
            }
            0..3 => {}
            choice => {
                present.insert(dir);
                // A tar need not list the parents of its entries. containerd fails on that below an earlier whiteout.
                if choice != 4 || (number > 0 && !lower.contains(dir)) {
                    layer.add(dir, EntryType::Directory, &[])?;
                }
                if choice == 3 {
                    layer.add(&format!("{dir}/.wh..wh..opq"), EntryType::Regular, &[])?;
                    lower.retain(|hidden| !hidden.starts_with(dir));
                }
            }
        }
    }
    // Every layer has hard links that no other layer hides, and one file of several chunks with a run of zeros.
    let mut large = noise(number + 100, 1_200_000);
    large[200_000..1_100_000].fill(0);
    let mut files = vec![format!("data/large{number}")];
    layer.add(&files[0], EntryType::Regular, &large)?;
    layer.link(&format!("data/link{number}"), EntryType::Link, &files[0])?;
    for dir in &present {
        for name in 0..8 {
            if lower.contains(dir) && layer.dice.below(12) == 0 {
                layer.add(&format!("{dir}/.wh.f{name}"), EntryType::Regular, &[])?;
            } else {
                layer.entry(format!("{dir}/f{name}"), &mut files)?;
            }
        }
        // This also makes sure that a directory exists although the tar does not list it.
        layer.add(&format!("{dir}/own{number}"), EntryType::Regular, b"own")?;
    }
    lower.extend(present);
    // A directory of several blocks, which hides half of the previous layer's names.
    layer.add("many", EntryType::Directory, &[])?;
    for name in 0..100 {
        layer.add(&format!("many/{:060}", 50 * number + name), EntryType::Regular, &[])?;
    }
    Ok(layer.tar.into_inner()?)
}

struct Layer<'a> {
    tar: Builder<Vec<u8>>,
    dice: &'a mut Dice,
    /// Hard links then stay within a directory. d7y leaves other such layers to containerd, and a round needs lazy layers.
    has_default_acls: bool,
}

impl Layer<'_> {
    /// Adds an entry of a random kind, or none. `files` are the targets for hard links.
    fn entry(&mut self, path: String, files: &mut Vec<String>) -> Result<()> {
        match self.dice.below(32) {
            0..8 => {
                let content = noise(self.dice.below(u32::MAX).into(), *self.dice.pick(&SIZES));
                self.add(&path, EntryType::Regular, &content)?;
            }
            8 => self.add(&path, EntryType::Regular, b"#!/bin/sh\nexit 7\n")?,
            9 => self.add(&path, EntryType::Fifo, &[])?,
            10 => self.add(&path, EntryType::Char, &[])?,
            11..13 => {
                let target = *self.dice.pick(&["f0", "f1", "d1", "/data/d0", "/data/large0", "missing"]);
                self.link(&path, EntryType::Symlink, target)?;
            }
            13..17 => {
                let target = self.dice.pick(files);
                let directory = |path: &str| path.rsplit_once('/').map(|(directory, _)| directory.to_owned());
                if self.has_default_acls && directory(target) != directory(&path) {
                    return Ok(());
                }
                return self.link(&path, EntryType::Link, target);
            }
            _ => return Ok(()),
        }
        files.push(path);
        Ok(())
    }

    fn add(&mut self, path: &str, kind: EntryType, content: &[u8]) -> Result<()> {
        let (acl, mut records) = (acl(*self.dice.pick(&[0, 4, 7])), Vec::<(&str, &[u8])>::new());
        let is_dir = kind.is_dir();
        let possible: [(&str, &[u8], bool); 6] = [
            ("mtime", b"1500000000.123456789", true),
            ("SCHILY.xattr.user.a", b"image", is_dir || kind.is_file()),
            ("SCHILY.xattr.user.b", b"b", is_dir || kind.is_file()),
            ("SCHILY.xattr.security.capability", &CAPABILITY, kind.is_file()),
            ("SCHILY.xattr.system.posix_acl_access", &acl, true),
            ("SCHILY.xattr.system.posix_acl_default", &acl, is_dir && self.has_default_acls),
        ];
        for (key, value, applies) in possible {
            if applies && self.dice.below(6) == 0 {
                records.push((key, value));
            }
        }
        self.tar.append_pax_extensions(records)?;
        let mut header = self.header(kind)?;
        header.set_size(content.len() as u64);
        Ok(self.tar.append_data(&mut header, path, content)?)
    }

    fn link(&mut self, path: &str, kind: EntryType, target: &str) -> Result<()> {
        let mut header = self.header(kind)?;
        Ok(self.tar.append_link(&mut header, path, target)?)
    }

    fn header(&mut self, kind: EntryType) -> Result<Header> {
        let mut header = Header::new_ustar();
        header.set_entry_type(kind);
        header.set_size(0);
        header.set_mode(*self.dice.pick(match kind {
            EntryType::Directory => &[0o755, 0o755, 0o777, 0o777, 0o750, 0o1777, 0o2775],
            _ => &[0o644, 0o644, 0o666, 0o600, 0o755, 0o4755, 0o2775],
        }));
        header.set_uid(*self.dice.pick(&[0, 0, 1000, 1000, 2000, 100_000]));
        header.set_gid(*self.dice.pick(&[0, 1000, 2000]));
        header.set_mtime(1_600_000_000 + u64::from(self.dice.below(1000)));
        // The device is /dev/null.
        header.set_device_major(1)?;
        header.set_device_minor(3)?;
        Ok(header)
    }
}

/// An ACL that gives user 1000 these rights, as linux/posix_acl_xattr.h encodes it.
fn acl(rights: u16) -> Vec<u8> {
    let entries =
        [(1u16, 7, u32::MAX), (2, rights, 1000), (4, 5, u32::MAX), (16, 7, u32::MAX), (32, 5, u32::MAX)];
    let entries = entries
        .map(|(tag, rights, id)| [&tag.to_le_bytes()[..], &rights.to_le_bytes(), &id.to_le_bytes()].concat());
    [2u32.to_le_bytes().to_vec(), entries.concat()].concat()
}
