//! The files of a layer as lines of text.

use std::collections::{BTreeMap, HashMap};
use std::fmt;
use std::fs::File;
use std::io::{Read, Seek, SeekFrom};

use anyhow::{Result, ensure};
use d7y_image::{LayerIndex, Node, NodeId, NodeKind, layer_tree};

/// In the tar of an eStargz layer, and not among its files.
const BOOKKEEPING: [&str; 3] = ["/stargz.index.json", "/.prefetch.landmark", "/.no.prefetch.landmark"];

/// A few KB of a tar can imply directories whose paths take gigabytes.
const MAX_PATHS_BYTES: usize = 128 << 20;

/// For each path what stands before and behind it. Without times: a table of contents rounds them.
pub struct Listing(BTreeMap<String, (String, String)>);

impl Listing {
    /// With the layer's device, files have the hash of their content.
    pub fn of(index: &LayerIndex, device: Option<&File>) -> Result<Self> {
        device.map(|device| device.set_len(index.device_bytes())).transpose()?;
        let (tree, mut lines, mut first_names) = (layer_tree(index)?, BTreeMap::new(), HashMap::new());
        let (mut open, mut bytes) = (vec![(String::new(), NodeId::ROOT)], 0);
        while let Some((path, id)) = open.pop() {
            let children = tree.children(id).into_iter().flatten().rev();
            for (name, child) in children {
                let below = format!("{path}/{}", name.escape_ascii());
                bytes += below.len();
                ensure!(
                    bytes <= MAX_PATHS_BYTES,
                    "the layer's paths take more than {MAX_PATHS_BYTES} bytes, too many to list"
                );
                open.push((below, *child));
            }
            let first = first_names.entry(id).or_insert_with(|| path.clone());
            let (before, behind) = describe(tree.node(id), device.filter(|_| *first == path))?;
            let behind = if *first == path { behind } else { format!(" link to {first}") };
            lines.insert(if path.is_empty() { "/".into() } else { path }, (before, behind));
        }
        Ok(Self(lines))
    }

    pub fn first_difference<'a>(&'a self, tar: &'a Self) -> Option<&'a String> {
        let in_tar = tar.0.keys().filter(|path| !BOOKKEEPING.contains(&path.as_str()));
        self.0.keys().chain(in_tar).find(|path| self.0.get(*path) != tar.0.get(*path))
    }
}

fn describe(node: &Node, device: Option<&File>) -> Result<(String, String)> {
    let number = |raw: &u32| format!(" {}:{}", raw >> 8 & 0xfff, raw & 0xff | raw >> 12 & !0xff);
    let (kind, size, mut behind) = match (&node.kind, device) {
        (NodeKind::Regular { device_offset, size }, Some(mut device)) => {
            device.seek(SeekFrom::Start(*device_offset))?;
            ('-', *size, format!(" {}", blake3::Hasher::new().update_reader(device.take(*size))?.finalize()))
        }
        (NodeKind::Regular { size, .. }, None) => ('-', *size, String::new()),
        (NodeKind::Directory { .. }, _) => ('d', 0, String::new()),
        (NodeKind::Symlink(target), _) => ('l', 0, format!(" -> {}", target.escape_ascii())),
        (NodeKind::CharDevice(0), _) => ('c', 0, " whiteout".into()),
        (NodeKind::CharDevice(raw), _) => ('c', 0, number(raw)),
        (NodeKind::BlockDevice(raw), _) => ('b', 0, number(raw)),
        (NodeKind::Fifo, _) => ('p', 0, String::new()),
        (NodeKind::Socket, _) => ('s', 0, String::new()),
    };
    let xattrs: BTreeMap<_, _> = node.xattrs.iter().cloned().collect();
    behind.extend(
        xattrs.iter().map(|(name, value)| format!(" {}=\"{}\"", name.escape_ascii(), value.escape_ascii())),
    );
    Ok((format!("{kind} {:04o} {:>11} {size:>11}", node.mode, format!("{}:{}", node.uid, node.gid)), behind))
}

impl fmt::Display for Listing {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|(path, (before, behind))| writeln!(f, "{before} {path}{behind}"))
    }
}
