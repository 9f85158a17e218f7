//! The table of contents of eStargz (stargz-snapshotter, docs/estargz.md) and of zstd:chunked (containers/storage,
//! docs/containers-storage-zstd-chunked.md): the entries of the tar as JSON, with the offset and sha256 of each chunk.

use std::collections::BTreeMap;
use std::fmt;
use std::io::Read;

use base64::prelude::{BASE64_STANDARD, Engine};
use d7y_types::{ByteRange, Compression, Format, LayerRef, Sha256Digest, Span};
use serde::de::{Error, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};

use super::layout::{File, Layout, MAX_METADATA_BYTES, ReadRange, TOO_LARGE, most_stored, read_metadata};
use super::listed::{Kind, Listed};
use crate::build::gzip::Gzip;
use crate::build::{BuildError, BuildOptions, Limits, assemble};
use crate::fields::Fields;
use crate::index::LayerIndex;
use crate::layer::LayerBuilder;
use crate::recipe::{Algorithm, Coding, Member, Slice};
use crate::tar::{Entry, TarReader};

/// An empty gzip member whose extra field has the table's offset.
const FOOTER_BYTES: u64 = 51;
/// Length and last bytes of the footers of zstd:chunked, which begin with the table's offset and length: Podman's, and stargz-snapshotter's.
const CHUNKED_FOOTERS: [(u64, &[u8]); 2] = [(64, b"GNUlInUx"), (40, b"GnUlInUx")];
pub(crate) const TOC_NAME: &str = "stargz.index.json";
/// What stands before it is to be prefetched.
pub(crate) const LANDMARK: &str = ".prefetch.landmark";
pub(crate) const NO_LANDMARK: &str = ".no.prefetch.landmark";

/// The reason that is given for an eStargz layer with an external table.
pub const TOC_ELSEWHERE: &str = "its footer names no table of contents within the blob";
pub(super) const MALFORMED: BuildError = BuildError::Metadata("its table of contents is malformed");

/// Of one file.
pub(super) const MAX_XATTRS: usize = 1024;

/// Values in base64.
type Xattrs = BTreeMap<String, Option<String>>;

#[derive(Deserialize)]
struct Toc {
    version: u32,
    #[serde(deserialize_with = "bounded")]
    entries: Vec<TocEntry>,
}

#[derive(Deserialize, Default)]
#[serde(default, rename_all = "camelCase")]
struct TocEntry {
    name: String,
    #[serde(rename = "type")]
    kind: Option<Kind>,
    size: u64,
    modtime: Option<String>,
    link_name: String,
    mode: u32,
    uid: u32,
    gid: u32,
    dev_major: u32,
    dev_minor: u32,
    #[serde(deserialize_with = "few")]
    xattrs: Xattrs,
    digest: Option<Sha256Digest>,
    offset: u64,
    inner_offset: u32,
    chunk_offset: u64,
    chunk_digest: Option<Sha256Digest>,
    chunk_type: String,
}

/// The JSON of a layer's table, proven by the digest in its manifest.
pub(super) fn read(spec: &LayerRef, read: ReadRange<'_>) -> Result<Vec<u8>, BuildError> {
    let check = |bytes: &[u8], expected| match Sha256Digest(Algorithm::Sha256.digest(bytes)) {
        found if found == expected => Ok(()),
        found => Err(BuildError::DigestMismatch { expected, found }),
    };
    match spec.format {
        Format::Estargz { toc } => {
            let json = of_estargz(spec, read)?;
            check(&json, toc).map(|()| json)
        }
        Format::ZstdChunked { toc, offset, length } if offset.saturating_add(length) <= spec.size => {
            let stored = read_metadata(read, spec.digest, ByteRange::new(offset, length))?;
            check(&stored, toc)?;
            let (decoder, mut json) = (zstd::Decoder::with_buffer(&*stored), Vec::new());
            let decoded = decoder.and_then(|decoder| decoder.take(MAX_METADATA_BYTES).read_to_end(&mut json));
            decoded.map(|_| json).map_err(BuildError::Decompress)
        }
        _ => Err(BuildError::Metadata("its manifest names no table of contents within the blob")),
    }
}

fn of_estargz(spec: &LayerRef, read: ReadRange<'_>) -> Result<Vec<u8>, BuildError> {
    let end = spec.size.checked_sub(FOOTER_BYTES).ok_or(MALFORMED)?;
    let footer = read_metadata(read, spec.digest, ByteRange::new(end, FOOTER_BYTES))?;
    let offset = offset_in(&footer).filter(|offset| *offset < end);
    let offset = offset.ok_or(BuildError::Metadata(TOC_ELSEWHERE))?;
    let stored = read_metadata(read, spec.digest, ByteRange::new(offset, end - offset))?;
    let mut tar = TarReader::new(Gzip::new(&*stored, u64::MAX).take(MAX_METADATA_BYTES));
    let (_, json) = tar
        .find_file(|name| name == TOC_NAME.as_bytes(), MAX_METADATA_BYTES)
        .ok()
        .flatten()
        .ok_or(MALFORMED)?;
    Ok(json)
}

/// The format of a blob whose footer leads to a table, with the digest that this one has.
pub(super) fn by_footer(spec: &LayerRef, read: ReadRange<'_>) -> Option<Format> {
    let digest = |bytes: Vec<u8>| Sha256Digest(Algorithm::Sha256.digest(&bytes));
    if spec.compression != Compression::Zstd {
        return Some(Format::Estargz { toc: digest(of_estargz(spec, read).ok()?) });
    }
    let (offset, length) = CHUNKED_FOOTERS.iter().find_map(|&(bytes, magic)| {
        let footer = read(spec.digest, ByteRange::new(spec.size.checked_sub(bytes)?, bytes)).ok()?;
        let fields = Fields::within(&footer, 0, bytes).filter(|_| footer.ends_with(magic))?;
        Some((fields.u64(0), fields.u64(8)))
    })?;
    offset.checked_add(length).filter(|end| *end <= spec.size)?;
    let toc = digest(read_metadata(read, spec.digest, ByteRange::new(offset, length)).ok()?);
    Some(Format::ZstdChunked { toc, offset, length })
}

fn offset_in(footer: &[u8]) -> Option<u64> {
    let digits = footer.get(16..38)?.strip_suffix(b"STARGZ")?;
    u64::from_str_radix(std::str::from_utf8(digits).ok()?, 16).ok()
}

/// The index of a layer from its table of contents, which the caller has verified.
pub fn index_of_toc(spec: &LayerRef, json: &[u8], options: &BuildOptions) -> Result<LayerIndex, BuildError> {
    let Ok(Toc { version: 1, entries }) = serde_json::from_slice(json) else { return Err(MALFORMED) };
    let files: Vec<&[TocEntry]> = entries.chunk_by(|_, next| next.kind == Some(Kind::Chunk)).collect();
    let members = members(spec, &files)?;
    let slices = files.iter().map(|file| slices(file, &members)).collect::<Result<Vec<_>, _>>()?;
    let landmark = files.iter().position(|file| file[0].name == LANDMARK).unwrap_or(0);
    let mut layout = Layout::new(vec![spec.digest], &options.limits);
    let mut layer = LayerBuilder::new(options.limits.of_tree());
    for (number, (file, slices)) in files.iter().zip(&slices).enumerate() {
        if [LANDMARK, NO_LANDMARK].contains(&&*file[0].name) {
            continue;
        }
        // JSON has put this in the place of each byte that is no UTF-8.
        let mut names = [&file[0].name, &file[0].link_name].into_iter().chain(file[0].xattrs.keys());
        if names.any(|name| name.contains(char::REPLACEMENT_CHARACTER)) {
            return Err(BuildError::Metadata("its table of contents has lost a name that is not UTF-8"));
        }
        let entry = file[0].entry().ok_or(MALFORMED)?;
        let slices = slices.iter().map(|(at, slice)| (*at, slice)).collect();
        let offset = match LayerBuilder::wants_content(&entry).map_err(BuildError::Layer)? {
            true => layout.add(&File { size: file[0].size, slices, is_prefetched: number < landmark })?,
            false => 0,
        };
        layer.apply(entry, offset).map_err(BuildError::Layer)?;
    }
    let (chunks, spans) = layout.finish()?;
    Ok(LayerIndex { spans, ..assemble(spec, &layer.finish(), chunks)? })
}

/// The entries of a file that have data, each with its length; `None` for one that is out of order.
fn parts(file: &[TocEntry]) -> impl Iterator<Item = (&TocEntry, Option<u64>)> {
    let has_data = file[0].kind == Some(Kind::Reg) && file[0].size > 0;
    let ends = file[1..].iter().map(|next| next.chunk_offset).chain([file[0].size]);
    let parts = file.iter().zip(ends).filter(move |_| has_data);
    parts.map(|(part, end)| (part, end.checked_sub(part.chunk_offset)))
}

/// By their offsets in the blob. Each ends where the next begins.
fn members(spec: &LayerRef, files: &[&[TocEntry]]) -> Result<BTreeMap<u64, Member>, BuildError> {
    let coding = if matches!(spec.format, Format::Estargz { .. }) { Coding::Gzip } else { Coding::Zstd };
    let mut reaches = BTreeMap::new();
    for (part, bytes) in files.iter().flat_map(|file| parts(file)) {
        let reach = reaches.entry(part.offset).or_insert(0);
        *reach = bytes.ok_or(MALFORMED)?.saturating_add(part.inner_offset.into()).max(*reach);
    }
    let ends = reaches.keys().skip(1).chain([&spec.size]);
    let member = |((offset, reach), end): ((&u64, &u64), &u64)| {
        let decoded_bytes = u32::try_from(*reach).unwrap_or(u32::MAX);
        let stored = end.checked_sub(*offset).filter(|bytes| *bytes > 0).ok_or(MALFORMED)?;
        let range = ByteRange::new(*offset, stored.min(most_stored(decoded_bytes)));
        Ok((*offset, Member { span: Span { blob: 0, range }, coding, decoded_bytes, resume: None }))
    };
    reaches.iter().zip(ends).map(member).collect()
}

fn slices(file: &[TocEntry], members: &BTreeMap<u64, Member>) -> Result<Vec<(u64, Slice)>, BuildError> {
    let slice = |(part, bytes): (&TocEntry, Option<u64>)| {
        let digest = part.chunk_digest.or(part.digest.filter(|_| file.len() == 1));
        let slice = Slice {
            member: members[&part.offset].clone(),
            inner_offset: part.inner_offset,
            bytes: bytes.and_then(|bytes| bytes.try_into().ok()).ok_or(TOO_LARGE)?,
            algorithm: Algorithm::Sha256,
            digest: digest
                .ok_or(BuildError::Metadata("its table of contents has a chunk without a digest"))?
                .0,
        };
        Ok((part.chunk_offset, slice))
    };
    parts(file).filter(|(part, bytes)| part.chunk_type != "zeros" && *bytes != Some(0)).map(slice).collect()
}

impl TocEntry {
    /// As the tar has it.
    fn entry(&self) -> Option<Entry> {
        let xattr = |(name, value): (&String, &Option<String>)| {
            Some((name.clone().into(), BASE64_STANDARD.decode(value.as_deref().unwrap_or_default()).ok()?))
        };
        let listed = Listed {
            name: self.name.as_bytes(),
            kind: self.kind.filter(|_| self.chunk_offset == 0)?,
            size: self.size,
            link_name: self.link_name.as_bytes(),
            mode: self.mode,
            owner: [self.uid, self.gid],
            device: [self.dev_major, self.dev_minor],
            time: self.modtime.as_deref(),
            xattrs: self.xattrs.iter().map(xattr).collect::<Option<_>>()?,
        };
        listed.entry()
    }
}

/// An entry takes a hundred times the memory of its shortest text.
fn bounded<'de, D: Deserializer<'de>>(input: D) -> Result<Vec<TocEntry>, D::Error> {
    struct Entries;
    impl<'de> Visitor<'de> for Entries {
        type Value = Vec<TocEntry>;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("entries")
        }

        /// Of an empty layer.
        fn visit_unit<E>(self) -> Result<Self::Value, E> {
            Ok(Vec::new())
        }

        fn visit_seq<A: SeqAccess<'de>>(self, mut input: A) -> Result<Self::Value, A::Error> {
            let (mut entries, mut weight) = (Vec::new(), 0);
            while let Some(entry) = input.next_element::<TocEntry>()? {
                weight += 1 + entry.xattrs.len();
                if entry.kind.is_none() || weight > Limits::default().entries as usize {
                    return Err(A::Error::custom("an entry without a type, or too many"));
                }
                entries.push(entry);
            }
            Ok(entries)
        }
    }
    input.deserialize_any(Entries)
}

fn few<'de, D: Deserializer<'de>>(input: D) -> Result<Xattrs, D::Error> {
    struct Few;
    impl<'de> Visitor<'de> for Few {
        type Value = Xattrs;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("extended attributes")
        }

        /// The parser refuses a map that was not read to its end.
        fn visit_map<A: MapAccess<'de>>(self, mut input: A) -> Result<Xattrs, A::Error> {
            std::iter::from_fn(|| input.next_entry().transpose()).take(MAX_XATTRS).collect()
        }
    }
    input.deserialize_map(Few)
}
