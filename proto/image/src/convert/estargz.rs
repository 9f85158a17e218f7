//! A layer as eStargz (stargz-snapshotter, docs/estargz.md): a tar in which each part of a file begins a gzip member, with a table of contents
//! as its last file.
//!
//! The tar is written anew, in the order of its paths. Directories that the layer only implies stay implied.

use std::collections::HashMap;
use std::io::{self, Write};
use std::os::unix::fs::FileExt;

use ::tar::{EntryType, Header};
use base64::prelude::{BASE64_STANDARD, Engine};
use chrono::{DateTime, Datelike};
use d7y_types::{ByteRange, Sha256Digest};
use flate2::Compression;
use flate2::write::GzEncoder;
use serde_json::{Map, Value, json};

use super::{ConvertError, Hashed, each_part, file_header, padding, write_last_file};
use crate::layer::{OPAQUE_NAME, WHITEOUT_PREFIX, shown_xattrs};
use crate::recipe::Algorithm;
use crate::seekable::{LANDMARK, NO_LANDMARK, TOC_NAME};
use crate::tree::{Node, NodeId, NodeKind, Tree};

const LANDMARK_CONTENT: &[u8] = &[0xf];
/// Room for a name in a header.
const NAME_BYTES: usize = 100;

/// The facts of a written layer that its image names.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EstargzLayer {
    pub diff_id: Sha256Digest,
    /// Of the table's JSON.
    pub toc: Sha256Digest,
    pub tar_bytes: u64,
}

/// Of all paths together, which the table holds: through a symbolic link a tar can spell long ones in a few bytes.
const MAX_PATH_BYTES: usize = 128 << 20;

/// Writes the blob of a layer. The table and landmark of one that was eStargz before are replaced.
pub fn write_estargz(
    tree: &Tree,
    device: &impl FileExt,
    out: impl Write,
) -> Result<EstargzLayer, ConvertError> {
    let mut blob = EstargzBlob { tar: Hashed::new(member()), out, bytes: 0, entries: Vec::new() };
    let mut landmark = blob.header(NO_LANDMARK.as_bytes(), &regular(LANDMARK_CONTENT.len() as u64), None)?;
    blob.part(&mut landmark, LANDMARK_CONTENT)?;
    landmark["digest"] = landmark["chunkDigest"].clone();
    blob.list(landmark);
    let (mut open, mut first_names) = (vec![(Vec::new(), NodeId::ROOT)], HashMap::<_, Vec<u8>>::new());
    let mut left = MAX_PATH_BYTES;
    let mut spend = |path: &[u8]| {
        left =
            left.checked_sub(path.len()).ok_or_else(|| unfit(path, "its layer has over 128 MiB of paths"))?;
        Ok::<_, ConvertError>(())
    };
    while let Some((path, id)) = open.pop() {
        let node = tree.node(id);
        let Some(children) = tree.children(id) else {
            blob.file(&path, node, first_names.get(&id).map(Vec::as_slice), device)?;
            first_names.entry(id).or_insert(path);
            continue;
        };
        let prefix = if path.is_empty() { path } else { [&path[..], b"/"].concat() };
        if matches!(node.kind, NodeKind::Directory { implied: false, .. }) {
            blob.file(if prefix.is_empty() { b"./" } else { &prefix }, node, None, device)?;
        }
        let hidden = children.iter().filter(|(_, id)| tree.node(**id).is_whiteout());
        let whiteouts = hidden.map(|(name, _)| [WHITEOUT_PREFIX, name].concat());
        for name in node.is_opaque().then(|| OPAQUE_NAME.into()).into_iter().chain(whiteouts) {
            let path = [&*prefix, &name].concat();
            spend(&path)?;
            blob.file(&path, &regular(0), None, device)?;
        }
        for (name, id) in children.iter().rev().filter(|(_, id)| !tree.node(**id).is_whiteout()) {
            let path = [&prefix[..], name].concat();
            spend(&path)?;
            if name.starts_with(WHITEOUT_PREFIX) {
                return Err(unfit(&path, "in a tar that name is a whiteout"));
            }
            if ![TOC_NAME, LANDMARK, NO_LANDMARK].iter().any(|own| own.as_bytes() == path) {
                open.push((path, *id));
            }
        }
    }
    Ok(blob.finish()?)
}

struct EstargzBlob<W> {
    /// All of the tar is hashed; the encoder has the member that is open.
    tar: Hashed<GzEncoder<Vec<u8>>>,
    out: W,
    /// Of the members that are closed.
    bytes: u64,
    /// Of the table, as JSON with commas between them.
    entries: Vec<u8>,
}

impl<W: Write> EstargzBlob<W> {
    /// With `first_name` it is a hard link.
    fn file(
        &mut self,
        path: &[u8],
        node: &Node,
        first_name: Option<&[u8]>,
        device: &impl FileExt,
    ) -> Result<(), ConvertError> {
        let mut entries = vec![self.header(path, node, first_name)?];
        if let (NodeKind::Regular { device_offset, size }, None) = (&node.kind, first_name) {
            let mut whole = Hashed::new(io::sink());
            each_part(device, ByteRange::new(*device_offset, *size), |at, part| {
                if at > 0 {
                    entries.push(json!({ "name": entries[0]["name"], "type": "chunk", "chunkOffset": at }));
                }
                whole.write_all(part)?;
                Ok(self.part(entries.last_mut().expect("the file's own is there"), part)?)
            })?;
            entries[0]["digest"] = json!(whole.digest());
        }
        entries.into_iter().for_each(|entry| self.list(entry));
        Ok(())
    }

    /// Writes the header of an entry, and gives what the table says of it.
    fn header(&mut self, path: &[u8], node: &Node, first_name: Option<&[u8]>) -> Result<Value, ConvertError> {
        let (flag, kind, link, size, device) = match (&node.kind, first_name) {
            (NodeKind::Socket, _) => return Err(unfit(path, "it is a socket")),
            (_, Some(first_name)) => (EntryType::Link, "hardlink", first_name, 0, 0),
            (NodeKind::Directory { .. }, _) => (EntryType::Directory, "dir", &[][..], 0, 0),
            (NodeKind::Regular { size, .. }, _) => (EntryType::Regular, "reg", &[][..], *size, 0),
            (NodeKind::Symlink(target), _) => (EntryType::Symlink, "symlink", &target[..], 0, 0),
            (NodeKind::CharDevice(number), _) => (EntryType::Char, "char", &[][..], 0, *number),
            (NodeKind::BlockDevice(number), _) => (EntryType::Block, "block", &[][..], 0, *number),
            (NodeKind::Fifo, _) => (EntryType::Fifo, "fifo", &[][..], 0, 0),
        };
        let text = |bytes: &[u8]| {
            String::from_utf8(bytes.into())
                .map_err(|_| unfit(path, "its name, target or attribute is not UTF-8"))
        };
        let time = DateTime::from_timestamp(node.mtime.0, node.mtime.1);
        let time = time.filter(|time| (0..10_000).contains(&time.year()));
        let time = time.ok_or_else(|| unfit(path, "its time lies outside the years 0 to 9999"))?;
        let (major, minor) = (device >> 8 & 0xfff, device & 0xff | device >> 12 & !0xff);
        let (mut header, mut pax, mut xattrs) = (Header::new_ustar(), Vec::new(), Map::new());
        let old = header.as_old_mut();
        for (key, field, value) in [("path", &mut old.name, path), ("linkpath", &mut old.linkname, link)] {
            let fits = value.len().min(NAME_BYTES);
            field[..fits].copy_from_slice(&value[..fits]);
            pax.extend((fits < value.len()).then(|| pax_record(key, value)));
        }
        match (u64::try_from(node.mtime.0), node.mtime.1) {
            (Ok(seconds), 0) => header.set_mtime(seconds),
            _ => pax.push(pax_record("mtime", pax_time(node.mtime).as_bytes())),
        }
        for (name, value) in shown_xattrs(node) {
            let name = text(&name)?;
            if name.contains(['=', '\0']) {
                return Err(unfit(path, "the name of an attribute has a = or a zero byte"));
            }
            pax.push(pax_record(&format!("SCHILY.xattr.{name}"), &value));
            xattrs.insert(name, BASE64_STANDARD.encode(value).into());
        }
        header.set_entry_type(flag);
        header.set_mode(node.mode.into());
        header.set_uid(node.uid.into());
        header.set_gid(node.gid.into());
        header.set_size(size);
        header.set_device_major(major)?;
        header.set_device_minor(minor)?;
        header.set_cksum();
        self.extension(&pax.concat())?;
        self.tar.write_all(header.as_bytes())?;
        // The debug form of a time is that of RFC 3339.
        Ok(json!({
            "name": text(path)?, "type": kind, "size": size, "modtime": format!("{time:?}"), "linkName": text(link)?,
            "mode": node.mode, "uid": node.uid, "gid": node.gid, "devMajor": major, "devMinor": minor, "xattrs": xattrs,
        }))
    }

    fn extension(&mut self, records: &[u8]) -> io::Result<()> {
        if records.is_empty() {
            return Ok(());
        }
        let bytes = records.len() as u64;
        let header = file_header(Header::new_ustar(), EntryType::XHeader, "PaxHeader", bytes);
        self.tar.write_all(&[&header[..], records, padding(bytes)].concat())
    }

    /// Writes a part of a file, and notes in its entry where. All parts but the last are whole records.
    fn part(&mut self, entry: &mut Value, part: &[u8]) -> io::Result<()> {
        entry["offset"] = self.begin_member()?.into();
        entry["chunkSize"] = part.len().into();
        entry["chunkDigest"] = json!(Sha256Digest(Algorithm::Sha256.digest(part)));
        self.tar.write_all(part)?;
        self.tar.write_all(padding(part.len() as u64))
    }

    /// Gives its offset in the blob.
    fn begin_member(&mut self) -> io::Result<u64> {
        let closed = std::mem::replace(&mut self.tar.out, member()).finish()?;
        self.bytes += closed.len() as u64;
        self.out.write_all(&closed).map(|()| self.bytes)
    }

    /// Readers take what an entry leaves out for zero.
    fn list(&mut self, mut entry: Value) {
        let zeros = [json!(0), json!(""), json!({})];
        entry.as_object_mut().expect("entries are objects").retain(|_, value| !zeros.contains(value));
        self.entries.extend((!self.entries.is_empty()).then_some(b','));
        self.entries.extend(entry.to_string().bytes());
    }

    fn finish(mut self) -> io::Result<EstargzLayer> {
        let json = [&br#"{"version":1,"entries":["#[..], &std::mem::take(&mut self.entries), b"]}"].concat();
        let offset = self.begin_member()?;
        write_last_file(&mut self.tar, TOC_NAME, &json)?;
        self.begin_member()?;
        self.out.write_all(&footer(offset))?;
        let toc = Sha256Digest(Algorithm::Sha256.digest(&json));
        Ok(EstargzLayer { diff_id: self.tar.digest(), toc, tar_bytes: self.tar.bytes() })
    }
}

fn member() -> GzEncoder<Vec<u8>> {
    GzEncoder::new(Vec::new(), Compression::default())
}

/// An empty member of 51 bytes: a header with the extra field `SG`, a last stored block of no bytes, checksum and length.
fn footer(toc_offset: u64) -> Vec<u8> {
    let header = b"\x1f\x8b\x08\x04\0\0\0\0\0\xff\x1a\0SG\x16\0";
    [&header[..], format!("{toc_offset:016x}STARGZ").as_bytes(), b"\x01\0\0\xff\xff", &[0; 8]].concat()
}

fn regular(size: u64) -> Node {
    Node::new(NodeKind::Regular { device_offset: 0, size }, 0)
}

fn unfit(path: &[u8], why: &'static str) -> ConvertError {
    ConvertError::Unfit { path: format!("/{}", path.escape_ascii()), why }
}

/// Its length counts its own digits (POSIX, "pax Extended Header").
fn pax_record(key: &str, value: &[u8]) -> Vec<u8> {
    let (rest, digits) = (key.len() + value.len() + 3, |number: usize| number.ilog10() as usize + 1);
    [format!("{} {key}=", rest + digits(rest + digits(rest))).as_bytes(), value, b"\n"].concat()
}

fn pax_time((seconds, nanoseconds): (i64, u32)) -> String {
    const SECOND: u128 = 1_000_000_000;
    let all = (i128::from(seconds) * SECOND as i128 + i128::from(nanoseconds)).unsigned_abs();
    format!("{}{}.{:09}", if seconds < 0 { "-" } else { "" }, all / SECOND, all % SECOND)
}
