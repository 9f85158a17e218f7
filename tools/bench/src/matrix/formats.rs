//! The rows of the matrix: the tool that makes each format, and the programs that judge it.

use std::fmt;

use anyhow::{Result, ensure};
use clap::ValueEnum;

use crate::rig::client::Reference;
use crate::rig::cluster::Peer;
use crate::rig::command::run;
use crate::rig::convert::{Converter, d7y_image};
use crate::rig::lab::Lab;
use crate::rig::metrics::Samples;

/// A format, as one tool writes it with one set of options.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum ImageFormat {
    Gzip,
    Zstd,
    Tar,
    NydusLz4,
    NydusZstd,
    Estargz,
    /// Chunks that share gzip members and end within blocks
    EstargzShared,
    /// The table of contents is in another image
    EstargzExternal,
    /// zstd:chunked of stargz-snapshotter
    Chunked,
    /// zstd:chunked of containers/storage
    Podman,
    Erofs,
}

/// A program that is not ours and makes a tree of an image.
#[derive(Clone, Copy, Debug)]
pub enum Oracle {
    /// Unpacks the image as it was before its conversion.
    Umoci,
    /// Unpacks the converted image for its overlayfs snapshotter.
    Containerd,
}

impl ImageFormat {
    /// Pushes the image in this format, into a repository of that name.
    pub(super) fn make(self, lab: &Lab, converter: &Converter, plain: &Reference) -> Result<Reference> {
        let how = match self {
            Self::Gzip => return Ok(plain.clone()),
            Self::Zstd => "--zstd",
            Self::Tar => "--uncompress",
            Self::NydusLz4 => "--nydus",
            Self::NydusZstd => "--nydus --nydus-compressor=zstd",
            Self::Estargz => "--estargz --estargz-compression-level=1",
            Self::EstargzShared => {
                "--estargz --estargz-compression-level=1 --estargz-chunk-size=50001 --estargz-min-chunk-size=200000"
            }
            Self::EstargzExternal => "--estargz --estargz-compression-level=1 --estargz-external-toc",
            Self::Chunked => "--zstdchunked",
            Self::Podman => "skopeo",
            Self::Erofs => {
                let converted = Reference { repository: self.to_string(), ..plain.clone() };
                run(d7y_image(lab, "convert", plain)?.args([&converted.to_string(), "--format", "erofs"]))?;
                return Ok(converted);
            }
        };
        converter.convert(plain, &self.to_string(), how)
    }

    pub(super) fn oracles(self) -> &'static [Oracle] {
        match self {
            Self::NydusLz4 | Self::NydusZstd | Self::Erofs => &[Oracle::Umoci],
            _ => &[Oracle::Umoci, Oracle::Containerd],
        }
    }

    /// Files that the converter puts into the tars. Whoever unpacks those has them, and whoever reads the table of contents does not.
    pub(super) fn adds(self) -> &'static [&'static str] {
        match self {
            Self::Estargz | Self::EstargzShared | Self::EstargzExternal | Self::Chunked => {
                &[".no.prefetch.landmark", "stargz.index.json"]
            }
            _ => &[],
        }
    }

    /// A layer whose table of contents is of no use is read as a tar, and shows the right tree as well.
    pub(super) fn was_read_as_itself(self, seed: &Peer) -> Result<()> {
        let samples = Samples::of(seed.service.address())?;
        let as_tars = samples.sum("d7y_peer_layers_opened_total", &[("outcome", "without_toc")]);
        ensure!(
            (as_tars > 0.0) == (self == Self::EstargzExternal),
            "{as_tars} tables of contents were of no use"
        );
        Ok(())
    }
}

impl fmt::Display for ImageFormat {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.to_possible_value().ok_or(fmt::Error)?.get_name())
    }
}
