use std::fmt;

use serde::{Deserialize, Serialize};

use crate::Sha256Digest;

const NYDUS_BLOB: &str = "application/vnd.oci.image.layer.nydus.blob.v1";
const NYDUS_BOOTSTRAP: &str = "containerd.io/snapshot/nydus-bootstrap";
const ESTARGZ_TOC: &str = "containerd.io/snapshot/stargz/toc.digest";
/// Of containers/storage, and of stargz-snapshotter.
const ZSTD_CHUNKED: [&str; 2] = ["io.github.containers.zstd-chunked", "io.containers.zstd-chunked"];
/// Of an image's manifest.
const SOCI_INDEX: &str = "com.amazon.soci.index-digest";
/// SOCI gives smaller layers no table unless it is told to; as tars they are read at once, and are one task for all images.
const SOCI_FROM_BYTES: u64 = 10 << 20;
const OVERLAYBD: &str = "containerd.io/snapshot/overlaybd/blob-digest";

/// The format of a layer's blob, by its descriptor in the manifest (`docs/reference/formats`).
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Format {
    #[default]
    Tar,
    /// A tar with a table of contents, whose JSON has this digest.
    Estargz { toc: Sha256Digest },
    /// A tar with a table of contents in a zstd frame: its digest, and its place in the blob in bytes.
    ZstdChunked { toc: Sha256Digest, offset: u64, length: u64 },
    /// A tar whose table of contents is a blob of its own, listed in the SOCI index that has this digest.
    Soci { index: Sha256Digest },
    /// Data of a Nydus image. Never a task: the bootstrap above it has the files.
    NydusBlob,
    /// A tar that holds the metadata of a whole Nydus image.
    NydusBootstrap,
    /// An EROFS image.
    Erofs,
    /// A file of an artifact, such as the weights of a model. Only preheats name it so: its task is that of a blob as it is.
    File,
}

impl Format {
    /// From a descriptor's media type and annotations. Malformed annotations leave a tar.
    pub fn of<'a>(
        media_type: &str,
        annotation: impl Fn(&str) -> Option<&'a String>,
    ) -> Result<(Self, Compression), MediaTypeError> {
        let compression = match media_type {
            NYDUS_BLOB => return Ok((Self::NydusBlob, Compression::None)),
            "application/vnd.erofs.layer.v1" => return Ok((Self::Erofs, Compression::None)),
            "application/vnd.erofs.layer.v1+zstd" => return Ok((Self::Erofs, Compression::Zstd)),
            _ if media_type.ends_with("+encrypted") => return Err(MediaTypeError::Encrypted),
            _ if annotation(OVERLAYBD).is_some() => return Err(MediaTypeError::Overlaybd),
            tar => Compression::from_media_type(tar)?,
        };
        let chunked = |prefix: &&str| {
            let toc = annotation(&format!("{prefix}.manifest-checksum"))?.parse().ok()?;
            let mut numbers = annotation(&format!("{prefix}.manifest-position"))?.split(':');
            let (offset, length) = (numbers.next()?.parse().ok()?, numbers.next()?.parse().ok()?);
            Some(Self::ZstdChunked { toc, offset, length })
        };
        let format = match compression {
            _ if annotation(NYDUS_BOOTSTRAP).is_some_and(|value| value == "true") => {
                Some(Self::NydusBootstrap)
            }
            Compression::Zstd => ZSTD_CHUNKED.iter().find_map(chunked),
            Compression::Gzip => {
                annotation(ESTARGZ_TOC).and_then(|toc| Some(Self::Estargz { toc: toc.parse().ok()? }))
            }
            Compression::None => None,
        };
        Ok((format.unwrap_or_default(), compression))
    }

    /// A manifest may list other blobs among its layers. They have no diff id: containerd downloads them, and tells no snapshotter.
    pub fn is_layer(media_type: &str) -> bool {
        [
            "application/vnd.oci.image.layer.",
            "application/vnd.docker.image.rootfs.",
            "application/vnd.erofs.layer.",
        ]
        .iter()
        .any(|family| media_type.starts_with(family))
    }

    /// The format of a layer of so many bytes, once the annotations of its image's manifest are looked at too.
    pub fn in_image<'a>(
        self,
        compression: Compression,
        size: u64,
        annotation: impl Fn(&str) -> Option<&'a String>,
    ) -> Self {
        match (self, compression, annotation(SOCI_INDEX).map(|index| index.parse())) {
            (Self::Tar, Compression::Gzip, Some(Ok(index))) if size >= SOCI_FROM_BYTES => {
                Self::Soci { index }
            }
            _ => self,
        }
    }

    pub fn is_tar(&self) -> bool {
        *self == Self::Tar
    }

    /// True for a tar that is read by its table of contents. Nothing ties that table to the diff id.
    pub fn has_toc(self) -> bool {
        matches!(self, Self::Estargz { .. } | Self::ZstdChunked { .. } | Self::Soci { .. })
    }

    /// True where the image says in which bytes of its blobs each file lies.
    pub fn is_seekable(self) -> bool {
        self.has_toc() || self == Self::NydusBootstrap
    }

    /// True where containerd can unpack the layer by itself.
    pub fn unpacks(self) -> bool {
        self.is_tar() || self.has_toc()
    }

    /// True where an index of the layer is proof of its diff id.
    pub fn proves_diff_id(self) -> bool {
        !self.has_toc() && !matches!(self, Self::NydusBlob | Self::File)
    }
}

impl fmt::Display for Format {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Tar => "tar",
            Self::Estargz { .. } => "estargz",
            Self::ZstdChunked { .. } => "zstd:chunked",
            Self::Soci { .. } => "soci",
            Self::NydusBlob => "nydus blob",
            Self::NydusBootstrap => "nydus",
            Self::Erofs => "erofs",
            Self::File => "file",
        })
    }
}

/// What a layer blob's bytes are wrapped in.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Compression {
    None,
    Gzip,
    Zstd,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum MediaTypeError {
    #[error("media type {0:?} is not a layer that d7y can mount")]
    Unknown(String),
    #[error("a layer is encrypted, and only containerd has the keys")]
    Encrypted,
    #[error(
        "a layer is a block device of overlaybd, which d7y does not read; run the image that it was converted from"
    )]
    Overlaybd,
}

impl Compression {
    /// From a layer's media type (OCI image specification, media-types.md; Docker image manifest v2, schema 2).
    pub fn from_media_type(media_type: &str) -> Result<Self, MediaTypeError> {
        match media_type {
            "application/vnd.oci.image.layer.v1.tar"
            | "application/vnd.oci.image.layer.nondistributable.v1.tar"
            | "application/vnd.docker.image.rootfs.diff.tar" => Ok(Self::None),
            "application/vnd.oci.image.layer.v1.tar+gzip"
            | "application/vnd.oci.image.layer.nondistributable.v1.tar+gzip"
            | "application/vnd.docker.image.rootfs.diff.tar.gzip"
            | "application/vnd.docker.image.rootfs.foreign.diff.tar.gzip" => Ok(Self::Gzip),
            "application/vnd.oci.image.layer.v1.tar+zstd"
            | "application/vnd.oci.image.layer.nondistributable.v1.tar+zstd"
            | "application/vnd.docker.image.rootfs.diff.tar.zstd" => Ok(Self::Zstd),
            other => Err(MediaTypeError::Unknown(other.chars().take(128).collect())),
        }
    }
}
