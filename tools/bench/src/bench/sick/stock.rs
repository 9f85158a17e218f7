//! Images of noise, and a name for the sick seed by which it has half of the layers of each.

use std::fs;

use anyhow::{Context, Result};
use d7y_types::rendezvous::NameHash;
use d7y_types::{Compression, Format, LayerRef, Sha256Digest};

use d7y_rig::cluster::SEED;
use d7y_rig::image::{Content, Files, Image, assemble};
use d7y_rig::lab::Lab;
use d7y_rig::places::make_dir;

pub const REPOSITORY: &str = "sick";
const LAYERS: u32 = 6;
/// Of a layer that is read to push others out: it fits into the smallest store, and leaves room for no other.
const FILLER_BYTES: usize = 768 << 10;
/// Far more than are tried.
const NAMES: u32 = 100_000;

pub struct Stock {
    pub images: [Stocked; 2],
    /// Nobody starts it.
    pub filler: Stocked,
    /// The peer id of the seed that falls sick.
    pub sick: String,
}

pub struct Stocked {
    pub image: Image,
    pub layers: Vec<Layer>,
}

/// A layer of one file, which therefore lies at the beginning of its device.
pub struct Layer {
    pub digest: Sha256Digest,
    diff_id: Sha256Digest,
    size: u64,
    pub content: Vec<u8>,
}

impl Stock {
    pub fn make(lab: &Lab, mib: u32) -> Result<Self> {
        let bytes = ((mib as usize) << 20) / LAYERS as usize;
        let make = |series, bytes| Stocked::make(lab, Files { count: LAYERS, bytes, series });
        let (images, filler) = ([make(1, bytes)?, make(2, bytes)?], make(3, FILLER_BYTES)?);
        let has_half = |name: &String| {
            let own = |image: &Stocked| image.layers.iter().filter(|layer| layer.belongs_to(name)).count();
            images.iter().chain([&filler]).all(|image| own(image) == image.layers.len() / 2)
        };
        let sick = (0..NAMES).map(|number| format!("sick{number}")).find(has_half);
        Ok(Self { sick: sick.context("no name wins half of the layers")?, images, filler })
    }
}

impl Stocked {
    pub fn make(lab: &Lab, files: Files) -> Result<Self> {
        let tag = format!("v{}", files.series);
        let contents: Vec<_> = (0..files.count).map(|number| files.content(number)).collect();
        let mut trees = Vec::new();
        for (number, content) in contents.iter().enumerate() {
            let tree = lab.dir().join("trees").join(format!("{tag}-{number}"));
            make_dir(&tree)?;
            fs::write(tree.join(format!("noise-{number}")), content)?;
            trees.push(tree);
        }
        let trees: Vec<_> = trees.iter().map(|tree| Content::Tree(tree)).collect();
        let image = assemble(lab, &tag, &["true"], &trees)?;
        let mut layers = Vec::new();
        for (((digest, size), diff_id), content) in image.layers.iter().zip(image.diff_ids()?).zip(contents) {
            layers.push(Layer { digest: digest.parse()?, diff_id: diff_id.parse()?, size: *size, content });
        }
        Ok(Self { image, layers })
    }

    /// Of all files.
    pub fn bytes(&self) -> u64 {
        self.layers.iter().map(|layer| layer.content.len() as u64).sum()
    }

    /// Of the file of one layer.
    pub fn layer_bytes(&self) -> usize {
        self.layers.first().map_or(0, |layer| layer.content.len())
    }
}

impl Layer {
    /// True when a second seed of this name wins the rendezvous against the cluster's own.
    pub fn belongs_to(&self, seed: &str) -> bool {
        NameHash::of(seed).score(&self.digest) > NameHash::of(SEED).score(&self.digest)
    }

    pub fn at(&self, registry: &str) -> LayerRef {
        LayerRef {
            registry: registry.to_owned(),
            repository: REPOSITORY.to_owned(),
            digest: self.digest,
            diff_id: self.diff_id,
            size: self.size,
            compression: Compression::Gzip,
            format: Format::Tar,
        }
    }
}
