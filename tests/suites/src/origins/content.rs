//! The image or the file of a case, on disk.

use std::fs;
use std::path::PathBuf;

use anyhow::Result;
use d7y_rig::image::{self, assemble, busybox, noise};
use d7y_rig::lab::Lab;
use d7y_rig::places::make_dir;

use super::case::{Case, Kind};

/// The name of a case's file.
pub const FILE: &str = "data";

#[derive(Clone, Debug)]
pub struct Content {
    /// Holds each blob under its name: the hex digits of its digest, or [`FILE`].
    pub dir: PathBuf,
    /// The name of the image's manifest.
    pub manifest: Option<String>,
    /// The name and the bytes of each layer, or of the file.
    pub blobs: Vec<(String, u64)>,
}

impl Content {
    /// The image's command prints a checksum of all its layers' files.
    pub fn write(lab: &Lab, case: &Case) -> Result<Self> {
        let mut trees = Vec::new();
        for (number, bytes) in (1..).zip(&case.sizes) {
            let tree = lab.dir().join(format!("trees/{number}"));
            let name = if case.kind == Kind::File { FILE.to_owned() } else { format!("{FILE}{number}") };
            make_dir(&tree)?;
            fs::write(tree.join(name), noise(number, usize::try_from(*bytes)?))?;
            trees.push(tree);
        }
        if case.kind == Kind::File {
            let blobs = vec![(FILE.to_owned(), case.sizes[0])];
            return Ok(Self { dir: trees.remove(0), manifest: None, blobs });
        }
        let shell = busybox(lab, "shell")?;
        let layers = trees.iter().map(|tree| image::Content::StoredTree(tree));
        let layers = Vec::from_iter([image::Content::Tree(&shell)].into_iter().chain(layers));
        let image = assemble(lab, "v1", &["sh", "-c", &format!("cat /{FILE}* | md5sum")], &layers)?;
        trees.iter().try_for_each(fs::remove_dir_all)?;
        let name = |digest: &str| digest.trim_start_matches("sha256:").to_owned();
        Ok(Self {
            dir: image.layout.join("blobs/sha256"),
            manifest: Some(name(&image.digest)),
            blobs: image.layers.iter().map(|(digest, bytes)| (name(digest), *bytes)).collect(),
        })
    }
}
