//! What nodes fetch: random bytes as a file or as an image of one layer, or the demo's image.

use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use serde::Serialize;

use d7y_rig::image::{self, Image, recipe};
use d7y_rig::lab::Lab;
use d7y_rig::places::make_dir;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, clap::ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub enum Kind {
    /// An image that only the registry has
    NewImage,
    /// An image that the seed has already. Skipped with --gossip
    SeededImage,
    /// A file that only the origin has
    NewFile,
    /// The demo's image, which skopeo pulls in full through each node's mirror. --mib does not apply
    MirrorPull,
}

impl Kind {
    pub fn name(self) -> &'static str {
        match self {
            Self::NewImage => "new image",
            Self::SeededImage => "seeded image",
            Self::NewFile => "new file",
            Self::MirrorPull => "mirror pull",
        }
    }
}

pub struct Content {
    pub kind: Kind,
    /// The size of the file or of the layer's blob.
    pub bytes: u64,
    pub form: Form,
}

pub enum Form {
    Image(Image),
    File(PathBuf),
}

impl Content {
    pub fn make(lab: &Lab, kind: Kind, mib: u32, number: usize) -> Result<Self> {
        let name = format!("spread-{number}");
        let (path, bytes) = (lab.dir().join(&name), u64::from(mib) << 20);
        if kind == Kind::NewFile {
            write_random(&path, bytes)?;
            return Ok(Self { kind, bytes, form: Form::File(path) });
        }
        if kind == Kind::MirrorPull {
            let image = image::obtain(lab, &recipe::SERVICE)?.into_iter().next().context("no image")?;
            return Ok(Self { kind, bytes: image.blob_bytes(), form: Form::Image(image) });
        }
        make_dir(&path)?;
        (0..mib).try_for_each(|file| write_random(&path.join(format!("{file:04}")), 1 << 20))?;
        // A blob that is longer than its content would make the least time too long, because nodes do not receive the blob.
        let image = image::assemble(lab, &name, &["true"], &[image::Content::StoredTree(&path)])?;
        Ok(Self { kind, bytes: image.blob_bytes(), form: Form::Image(image) })
    }
}

fn write_random(path: &Path, bytes: u64) -> Result<()> {
    std::io::copy(&mut File::open("/dev/urandom")?.take(bytes), &mut File::create(path)?)?;
    Ok(())
}
