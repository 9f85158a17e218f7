//! Converted layers have the files of their tars, for our readers. Those of the formats' own are asked in `tests/e2e`.
#![allow(clippy::unwrap_used, reason = "a test may stop where it stands")]

use crate::fixture::{Built, Item, build, gunzip, layer_ref, listing, sha256, tar, unpacked};
use d7y_image::{
    BuildOptions, Codec, ConvertError, NodeId, NodeKind, RafsImage, decode_span, decode_span_in, layer_tree,
    read_index, write_estargz,
};
use d7y_types::{ByteRange, Compression, Format, LayerRef, Sha256Digest};

/// Parts of 1 MiB that differ, or not, and one that does not compress.
fn large() -> Vec<u8> {
    let mut noise = vec![0; (1 << 20) + 5];
    blake3::Hasher::new().finalize_xof().fill(&mut noise);
    [vec![1; 2 << 20], vec![0; 1 << 20], noise].concat()
}

fn varied() -> Vec<Item> {
    let long = "n".repeat(255);
    vec![
        Item::dir("./").mode(0o750),
        Item::dir("etc").owner(u64::from(u32::MAX) - 1, 3_000_000).xattr("user.k", b"\0\n=\xff"),
        Item::file("etc/one", "1").mode(0o6755).mtime("-7.25").xattr("security.capability", "c"),
        Item::hardlink("a-link", "etc/one").mode(0o6755).mtime("-7.25").xattr("security.capability", "c"),
        Item::file("etc/same", "1").mtime("1700000000.000000001").xattr("trusted.overlay.x", ""),
        Item::file("etc/empty", "").mtime("0"),
        Item::file(format!("implied/{long}"), large()),
        Item::symlink("far", format!("implied/{long}")),
        Item::new(b'3', "null").device(1, 3),
        Item::new(b'4', "disk").device(4095, (1 << 20) - 1),
        Item::new(b'6', "fifo"),
        Item::file("holes", "abcde")
            .pax("GNU.sparse.size", "3000000")
            .pax("GNU.sparse.numblocks", "1")
            .pax("GNU.sparse.map", "2000000,5"),
    ]
}

/// The listing, with all attributes.
fn described(built: &Built) -> Vec<String> {
    let (tree, mut lines, mut open) = (layer_tree(&built.index).unwrap(), listing(built), vec![NodeId::ROOT]);
    while let Some(node) = open.pop().map(|id| tree.node(id)) {
        if let NodeKind::Directory { children, .. } = &node.kind {
            open.extend(children.values());
        }
        if !node.is_whiteout() {
            lines
                .push(format!("{:?}", (node.mode, node.uid, node.gid, node.mtime, node.nlink, &node.xattrs)));
        }
    }
    lines
}

/// As a node reads a layer on demand.
fn on_demand(spec: &LayerRef, blob: &[u8], blobs: &[&[u8]]) -> Built {
    let read = &mut |_, range: ByteRange| Ok(blob[range.offset as usize..range.end() as usize].to_vec());
    unpacked(&read_index(spec, read, &BuildOptions::default()).unwrap(), blobs).unwrap()
}

fn estargz(of: &Built) -> Result<(Vec<u8>, LayerRef), ConvertError> {
    let mut blob = Vec::new();
    let layer = write_estargz(&layer_tree(&of.index).unwrap(), &of.store.device, &mut blob)?;
    let tar = gunzip(&blob);
    assert_eq!((layer.diff_id, layer.tar_bytes), (sha256(&tar), tar.len() as u64));
    let format = Format::Estargz { toc: layer.toc };
    let spec = LayerRef { format, ..layer_ref(&blob, &tar, Compression::Gzip) };
    Ok((blob, spec))
}

/// Large members are hashed on another thread than small ones.
#[test]
fn estargz_chunks_overwrite_used_buffers_and_refuse_other_content() {
    for bytes in [5, 100_001, 700_001] {
        // Noise is stored, so the blobs differ only in content and checksums.
        let [right, other] = [0, 1].map(|change| {
            let mut noise = large().split_off(3 << 20);
            noise.truncate(bytes);
            noise[0] ^= change;
            estargz(&build(&tar(&[Item::file("a", noise)])).unwrap()).unwrap()
        });
        let read =
            &mut |_, range: ByteRange| Ok(right.0[range.offset as usize..range.end() as usize].to_vec());
        let index = read_index(&right.1, read, &BuildOptions::default()).unwrap();
        let (mut device, mut refused, used) = (Vec::new(), 0, |length| vec![0xa5; length]);
        for (number, chunk) in (0..).zip(&index.chunks).filter(|(_, chunk)| chunk.codec == Codec::Span) {
            let frame = index.spans.frame(number, 0, &right.0).unwrap();
            let data = decode_span_in(chunk, &frame, used).unwrap();
            assert!(decode_span(chunk, &frame).unwrap() == data, "{bytes}");
            assert!(decode_span(chunk, &frame[..frame.len() / 4]).is_none(), "{bytes}");
            // The tables of contents may differ in length.
            let other = index.spans.frame(number, 0, &[&other.0[..], &[0; 100]].concat()).unwrap();
            refused += usize::from(decode_span(chunk, &other).is_none());
            device.extend(data);
        }
        let content = &large()[3 << 20..][..bytes];
        assert!((0..device.len()).step_by(4096).any(|at| device[at..].starts_with(content)), "{bytes}");
        assert_eq!(refused, 1, "{bytes}");
    }
}

#[test]
fn estargz_has_the_files_in_its_table_and_in_its_tar() {
    let hiding = ["etc/.wh.gone", "opaque/.wh..wh..opq", ".wh..wh..opq"].map(|name| Item::file(name, ""));
    for items in [vec![], varied(), [varied(), hiding.into()].concat()] {
        let source = build(&tar(&items)).unwrap();
        let (blob, spec) = estargz(&source).unwrap();
        assert_eq!(described(&on_demand(&spec, &blob, &[&blob])), described(&source));
        // The table is made of the tree alone, and it is proven above: so the tar has the same tree.
        assert!(
            estargz(&build(&gunzip(&blob)).unwrap()).unwrap().0 == blob,
            "it is another layer the second time"
        );
    }
}

#[test]
fn estargz_refuses_what_its_table_would_get_wrong() {
    for (item, why) in [
        (Item::file(b"caf\xe9", ""), "cannot store /caf\\xe9: its name"),
        (Item::symlink("a", b"\xff"), "not UTF-8"),
        (Item::file("a", "").mtime("300000000000.5"), "years"),
        (Item::file(".wh.a/b", ""), "whiteout"),
    ] {
        let error = estargz(&build(&tar(&[item])).unwrap()).unwrap_err().to_string();
        assert!(error.contains(why), "{error}");
    }
}

/// The blobs that an image lists, its last layer, and the diff id of that.
type Written = (Vec<Vec<u8>>, Vec<u8>, Sha256Digest);

fn nydus(layers: &[Vec<Item>]) -> Result<Written, ConvertError> {
    let (mut image, mut blobs, mut last) = (RafsImage::default(), Vec::new(), Vec::new());
    for items in layers {
        let (built, mut blob) = (build(&tar(items)).unwrap(), Vec::new());
        if let Some(digest) =
            image.add_layer(layer_tree(&built.index).unwrap(), &built.store.device, &mut blob)?
        {
            assert_eq!(digest, sha256(&blob));
            blobs.push(blob);
        }
    }
    let diff_id = image.finish(&mut last)?;
    Ok((blobs, last, diff_id))
}

/// `flat` has in one layer what the others show. Gives their blobs.
fn check_nydus(layers: &[Vec<Item>], flat: &[Item]) -> Vec<Vec<u8>> {
    let (blobs, last, diff_id) = nydus(layers).unwrap();
    let spec =
        LayerRef { format: Format::NydusBootstrap, diff_id, ..layer_ref(&last, b"", Compression::Gzip) };
    let read = on_demand(&spec, &last, &blobs.iter().map(Vec::as_slice).collect::<Vec<_>>());
    let flat = [&[Item::dir("./").mtime("0")], flat, &[Item::file(".wh..wh..opq", "")]].concat();
    assert_eq!(described(&read), described(&build(&tar(&flat)).unwrap()));
    assert!(nydus(layers).unwrap().1 == last, "it is another image the second time");
    blobs
}

#[test]
fn nydus_has_the_files_that_the_layers_show_together() {
    let gone = ["opaque/old", "gone/old"].map(|name| Item::file(name, name));
    let lowest = [varied(), gone.into(), vec![Item::dir("implied").mode(0o700)]].concat();
    let upper = [Item::file("etc/same", "new"), Item::dir("opaque"), Item::file("implied/new", "new")];
    let hiding = [".wh.gone", "opaque/.wh..wh..opq", ".wh.a-link"].map(|name| Item::file(name, ""));
    let mut flat = [varied(), upper.to_vec(), vec![Item::dir("implied").mode(0o700)]].concat();
    flat.retain(|item| item.path != b"a-link");
    let blobs = check_nydus(&[lowest, hiding.into(), upper.to_vec(), upper.to_vec()], &flat);
    assert_eq!(blobs.len(), 2, "none for a layer without content, and none twice");
    assert!(blobs[0].len() < (1 << 20) + (16 << 10), "{}", blobs[0].len());
    assert_eq!(nydus(&[upper.into()]).unwrap().0[0], blobs[1], "a blob depends on its layer alone");
}

#[test]
fn nydus_takes_from_none_to_254_blobs() {
    let layers: Vec<_> =
        (0..255).map(|number| vec![Item::file(number.to_string(), number.to_string())]).collect();
    for count in [0, 254] {
        assert_eq!(check_nydus(&layers[..count], &layers[..count].concat()).len(), count);
    }
    assert!(matches!(nydus(&layers), Err(ConvertError::TooMany(_))));
}
