//! Random layers. Names are few, so that each layer replaces, hides and adds to what lies below it.
//!
//! They hold what every format can: names in UTF-8, times in whole seconds, owners that fit a tar's header, no line feed in an attribute.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::{PermissionsExt, lchown, symlink};
use std::path::{Path, PathBuf};

use anyhow::Result;
use nix::sys::stat::{Mode, SFlag, makedev, mknod};
use rustix::fs::{AtFlags, CWD, Timespec, Timestamps, XattrFlags, lsetxattr, utimensat};

use d7y_rig::dice::Dice;
use d7y_rig::image::{Content, Image, assemble, busybox, noise};
use d7y_rig::lab::Lab;
use d7y_rig::places::make_dir;

/// Above its shell.
const LAYERS_OF_AN_IMAGE: usize = 12;
const DEPTH: u32 = 3;
/// Some sort before `.`, and the last two are repeated: beyond a tar's header, and as far as a whiteout can name them.
const NAMES: [(&str, usize); 9] = [
    ("a", 1),
    ("b", 1),
    ("a.b", 1),
    ("-dash", 1),
    ("+plus", 1),
    ("with space", 1),
    ("z\u{fc}rich", 1),
    ("l", 101),
    ("n", 251),
];
/// The ends of files lie at these, or a byte off: blocks of tar and EROFS, and the formats' chunks.
const BORDERS: [u32; 8] = [1, 1, 512, 4096, 4096, 50_001, 64 << 10, 1 << 20];

/// The names in a directory, as the layers so far leave it; with what they hold where they are directories.
#[derive(Default)]
struct Merged(BTreeMap<String, Option<Merged>>);

struct Generator {
    dice: Dice,
    /// The regular files of this layer.
    files: Vec<PathBuf>,
}

/// So many layers, stacked into images.
pub fn images(lab: &Lab, layers: u32, dice: Dice) -> Result<Vec<Image>> {
    let (mut generator, mut images) = (Generator { dice, files: Vec::new() }, Vec::new());
    for numbers in Vec::from_iter(0..layers).chunks(LAYERS_OF_AN_IMAGE) {
        let tag = format!("random{}", images.len());
        let (mut trees, mut merged) = (vec![busybox(lab, &tag)?], Merged::default());
        for number in numbers {
            let tree = lab.dir().join(format!("trees/layer{number}"));
            make_dir(&tree)?;
            generator.files.clear();
            generator.fill(&tree, &mut merged, DEPTH)?;
            trees.push(tree);
        }
        let contents: Vec<_> = trees.iter().map(|tree| Content::Tree(tree)).collect();
        images.push(assemble(lab, &tag, &["true"], &contents)?);
    }
    Ok(images)
}

impl Generator {
    fn fill(&mut self, dir: &Path, merged: &mut Merged, depth: u32) -> Result<()> {
        for name in NAMES.map(|(word, times)| word.repeat(times)) {
            let path = dir.join(&name);
            let is_directory = matches!(merged.0.get(&name), Some(Some(_)));
            match self.dice.below(12) {
                0..4 => {}
                4 if merged.0.remove(&name).is_some() => fs::write(dir.join(format!(".wh.{name}")), "")?,
                roll if depth > 0 && roll < if is_directory { 11 } else { 7 } => {
                    let below = merged.0.entry(name).or_default().get_or_insert_default();
                    self.directory(&path, below, depth - 1)?;
                }
                _ => {
                    self.leaf(&path)?;
                    merged.0.insert(name, None);
                }
            }
        }
        Ok(())
    }

    fn directory(&mut self, path: &Path, merged: &mut Merged, depth: u32) -> Result<()> {
        fs::create_dir(path)?;
        if self.dice.below(8) == 0 {
            fs::write(path.join(".wh..wh..opq"), "")?;
            merged.0.clear();
        }
        self.fill(path, merged, depth)?;
        self.attributes(path)
    }

    fn leaf(&mut self, path: &Path) -> Result<()> {
        let device = makedev(u64::from(1 + self.dice.below(4095)), u64::from(self.dice.below(1 << 20)));
        match self.dice.below(12) {
            0 => mknod(path, SFlag::S_IFCHR, Mode::empty(), device)?,
            1 => mknod(path, SFlag::S_IFBLK, Mode::empty(), device)?,
            2 => mknod(path, SFlag::S_IFIFO, Mode::empty(), 0)?,
            3 => symlink("../a/".repeat(1 + self.dice.below(200) as usize) + "b", path)?,
            4 => symlink(self.pick(&["a", "/a/b", "..", "/nowhere"]), path)?,
            5 | 6 if !self.files.is_empty() => {
                let file = self.dice.below(self.files.len() as u32) as usize;
                return Ok(fs::hard_link(&self.files[file], path)?);
            }
            _ => {
                fs::write(path, self.content())?;
                self.files.push(path.to_owned());
            }
        }
        self.attributes(path)
    }

    /// Of few seeds, so that files have chunks in common.
    fn content(&mut self) -> Vec<u8> {
        let border = self.pick(&BORDERS);
        let bytes = match self.dice.below(4) {
            0 => border - 1 + self.dice.below(3),
            _ => self.dice.below(border.min(20_000)),
        } as usize;
        let mut content = noise(self.dice.below(16).into(), bytes);
        match self.dice.below(5) {
            0 => content.fill(0),
            1 => content[bytes / 4..bytes / 2].fill(0),
            2 => content.iter_mut().for_each(|byte| *byte = b'a' + *byte % 4),
            _ => {}
        }
        content
    }

    fn attributes(&mut self, path: &Path) -> Result<()> {
        let kind = fs::symlink_metadata(path)?.file_type();
        let [uid, gid] = [(); 2].map(|()| self.pick(&[0, 0, 1000, 65_535, 65_536, 2_000_000]));
        lchown(path, Some(uid), Some(gid))?;
        if !kind.is_symlink() {
            fs::set_permissions(path, PermissionsExt::from_mode(self.dice.below(0o10000)))?;
        }
        for name in ["user.a", "user.with.dots", "user.long"] {
            if (kind.is_file() || kind.is_dir()) && self.dice.below(6) == 0 {
                let mut value = noise(self.dice.below(4).into(), self.pick(&[1, 3, 4, 40, 900]));
                value.iter_mut().filter(|byte| **byte == b'\n').for_each(|byte| *byte = 0);
                lsetxattr(path, name, &value, XattrFlags::empty())?;
            }
        }
        let time = Timespec { tv_sec: (1 + self.dice.below(1_700_000_000)).into(), tv_nsec: 0 };
        let times = Timestamps { last_access: time, last_modification: time };
        Ok(utimensat(CWD, path, &times, AtFlags::SYMLINK_NOFOLLOW)?)
    }

    fn pick<T: Copy>(&mut self, among: &[T]) -> T {
        among[self.dice.below(among.len() as u32) as usize]
    }
}
