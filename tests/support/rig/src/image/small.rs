//! Images made in milliseconds, for tests.

use std::fs;
use std::io::{self, Read};
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use flate2::Compression;

use super::layer::{compress, pack};
use super::{Image, Layout};
use crate::lab::Lab;
use crate::places::make_dir;

/// Tar's unit.
const BLOCK: usize = 512;
/// Where Debian's busybox-static has its one program.
const BUSYBOX: &str = "/bin/busybox";

/// Commands that tests' containers run.
const APPLETS: [&str; 10] =
    ["sh", "cat", "echo", "find", "ls", "md5sum", "sha256sum", "sleep", "stat", "true"];

/// What one layer is made from.
#[derive(Clone, Copy, Debug)]
pub enum Content<'a> {
    /// A directory as overlayfs's upper directory has it; it is changed.
    Tree(&'a Path),
    /// As `Tree`, with stored gzip blocks. The fast level would make random bytes 5% longer.
    StoredTree(&'a Path),
    /// As `Tree`, with gzip's usual level, as image builders compress it.
    CompressedTree(&'a Path),
    /// A tar stream as it is, also a broken one.
    Tar(&'a [u8]),
    /// So many empty files, of names that no other layer has.
    Files { layer: u32, count: u32 },
}

/// Makes an image, the lowest layer first.
///
/// # Errors
/// The disk's, or tar failed.
pub fn assemble(lab: &Lab, tag: &str, command: &[&str], layers: &[Content<'_>]) -> Result<Image> {
    let dir = lab.dir().join("images").join(tag);
    let mut layout = Layout::create(&dir)?;
    let blobs = layers.iter().map(|layer| match *layer {
        Content::Tree(tree) => pack(tree, &layout, Compression::fast()),
        Content::StoredTree(tree) => pack(tree, &layout, Compression::none()),
        Content::CompressedTree(tree) => pack(tree, &layout, Compression::default()),
        Content::Tar(mut bytes) => compress(&mut bytes, &layout, Compression::fast()),
        Content::Files { layer, count } => {
            let headers = (0..count).flat_map(|file| header_of_empty(&format!("file-{layer}-{file}")));
            compress(&mut Bytes(headers.chain([0; 2 * BLOCK])), &layout, Compression::fast())
        }
    });
    let blobs = blobs.collect::<Result<Vec<_>>>()?;
    layout.image(tag, command, &blobs)?;
    layout.finish()?;
    Image::open(&dir, tag)
}

/// POSIX.1-2017, pax, ustar Interchange Format.
fn header_of_empty(name: &str) -> [u8; BLOCK] {
    let mut header = [0; BLOCK];
    let fields: [(usize, &[u8]); 8] = [
        (0, name.as_bytes()),
        (100, b"0000644"),     // mode
        (108, b"0000000"),     // uid
        (116, b"0000000"),     // gid
        (124, b"00000000000"), // size
        (136, b"00000000000"), // mtime
        (148, b"        "),    // check sum, counted as spaces
        (257, b"ustar\x0000"),
    ];
    for (at, value) in fields {
        header[at..at + value.len()].copy_from_slice(value);
    }
    let sum: u32 = header.iter().copied().map(u32::from).sum();
    header[148..155].copy_from_slice(format!("{sum:06o}\0").as_bytes());
    header
}

/// Reads what an iterator gives.
struct Bytes<I>(I);

impl<I: Iterator<Item = u8>> Read for Bytes<I> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        let filled = out.iter_mut().zip(&mut self.0).map(|(out, byte)| *out = byte);
        Ok(filled.count())
    }
}

/// A new directory of the lab with a static shell and the directories that runtimes mount on.
///
/// # Errors
/// busybox-static is not installed.
pub fn busybox(lab: &Lab, name: &str) -> Result<PathBuf> {
    let root = lab.dir().join("trees").join(name);
    for dir in ["bin", "dev", "etc", "proc", "run", "sys", "tmp"] {
        make_dir(root.join(dir))?;
    }
    fs::copy(BUSYBOX, root.join("bin/busybox"))
        .context("busybox-static is not installed: cargo xtask setup")?;
    for applet in APPLETS {
        symlink("busybox", root.join("bin").join(applet))?;
    }
    Ok(root)
}
