//! The rows of the matrix: the tool that makes each format, and the programs that judge it.

use std::fmt;

use anyhow::{Result, ensure};
use clap::ValueEnum;

use d7y_rig::client::Reference;
use d7y_rig::cluster::Peer;
use d7y_rig::command::run;
use d7y_rig::convert::{Converter, d7y_image};
use d7y_rig::lab::Lab;
use d7y_rig::metrics::Samples;

/// A format, as one tool writes it with one set of options.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum ImageFormat {
    Gzip,
    Zstd,
    Tar,
    /// gzip, and what `d7y image index` has pushed beside it
    Published,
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
    /// This and the next two by `d7y image convert`
    Erofs,
    OwnNydus,
    OwnEstargz,
}

/// A program that is not ours and makes a tree of an image.
#[derive(Clone, Copy, Debug)]
pub enum Oracle {
    /// Unpacks the image as it was before its conversion.
    Umoci,
    /// Unpacks the converted image for its overlayfs snapshotter.
    Containerd,
    /// Mounts the converted image.
    Nydusd,
}

impl ImageFormat {
    /// Pushes the image in this format, into a repository of that name.
    pub(super) fn make(self, lab: &Lab, converter: &Converter, plain: &Reference) -> Result<Reference> {
        let by_d7y = |format| {
            let converted = Reference { repository: self.to_string(), ..plain.clone() };
            run(d7y_image(lab, "convert", plain)?.args([&converted.to_string(), "--format", format]))?;
            Ok(converted)
        };
        let how = match self {
            Self::Gzip => return Ok(plain.clone()),
            Self::Published => {
                run(d7y_image(lab, "index", plain)?.arg("--key").arg(lab.dir().join("index.key")))?;
                return Ok(plain.clone());
            }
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
            Self::Erofs => return by_d7y("erofs"),
            Self::OwnNydus => return by_d7y("nydus"),
            Self::OwnEstargz => return by_d7y("estargz"),
        };
        converter.convert(plain, &self.to_string(), how)
    }

    pub(super) fn oracles(self) -> &'static [Oracle] {
        match self {
            Self::NydusLz4 | Self::NydusZstd | Self::OwnNydus => &[Oracle::Umoci, Oracle::Nydusd],
            Self::Erofs => &[Oracle::Umoci],
            _ => &[Oracle::Umoci, Oracle::Containerd],
        }
    }

    /// True where the converter is known to change some trees: nydus-image 2.2 keeps what an upper layer has hidden.
    pub(super) fn may_be_unfaithful(self) -> bool {
        matches!(self, Self::NydusLz4 | Self::NydusZstd)
    }

    /// Files that the converter puts into the tars. Whoever unpacks those has them, and whoever reads the table of contents does not.
    pub(super) fn adds(self) -> &'static [&'static str] {
        match self {
            Self::Estargz
            | Self::EstargzShared
            | Self::EstargzExternal
            | Self::Chunked
            | Self::OwnEstargz => &[".no.prefetch.landmark", "stargz.index.json"],
            _ => &[],
        }
    }

    /// A layer whose table of contents is of no use is read as a tar, and shows the right tree as well.
    pub(super) fn was_read_as_itself(self, seed: &Peer) -> Result<()> {
        let samples = Samples::of(seed.service.address())?;
        let opened = |outcome| samples.sum("d7y_peer_layers_opened_total", &[("outcome", outcome)]);
        let (as_tars, published) = (opened("without_toc"), opened("published"));
        ensure!((published > 0.0) == (self == Self::Published), "{published} published indexes were taken");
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
