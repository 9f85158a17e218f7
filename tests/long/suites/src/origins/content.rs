//! The images or the file of a case, on disk.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;

use anyhow::Result;
use d7y_rig::image::{self, assemble, busybox, noise};
use d7y_rig::lab::Lab;
use d7y_rig::places::make_dir;

use super::case::{Behaviour, Case, Kind};

/// The name of a case's file.
pub const FILE: &str = "data";
/// The tag of the image with the case's layers.
pub const MAIN: &str = "v1";
/// The tag of the image that corrects it. It has one new layer of [`FIX_BYTES`].
pub const FIXED: &str = "v2";
/// The tag of the image with only the shell.
pub const BASE: &str = "base";
const FIX_BYTES: usize = 8 << 10;

#[derive(Clone, Debug)]
pub struct Content {
    /// Holds each blob under its name: the hex digits of its digest, or [`FILE`].
    pub dir: PathBuf,
    /// The name of each tag's manifest.
    pub manifests: BTreeMap<&'static str, String>,
    /// The name and the bytes of each layer, or of the file.
    pub blobs: Vec<(String, u64)>,
    /// The names of the blobs whose sizes the case has drawn, the lowest first.
    pub drawn: Vec<String>,
}

impl Content {
    /// Each image's command prints a checksum of all its layers' files.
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
            let (blobs, drawn) = (vec![(FILE.to_owned(), case.sizes[0])], vec![FILE.to_owned()]);
            return Ok(Self { dir: trees.remove(0), manifests: BTreeMap::new(), blobs, drawn });
        }
        let (shell, fix) = (busybox(lab, "shell")?, lab.dir().join("trees/fix"));
        make_dir(&fix)?;
        fs::write(fix.join(format!("{FILE}0")), noise(0, FIX_BYTES))?;
        let layers = trees.iter().map(|tree| image::Content::StoredTree(tree));
        let layers = Vec::from_iter([image::Content::Tree(&shell)].into_iter().chain(layers));
        let fixed = |kept: usize| [&layers[..kept], &[image::Content::StoredTree(&fix)]].concat();
        let mut images = vec![(MAIN, layers.clone())];
        match case.behaviour {
            Some(Behaviour::Lost | Behaviour::Emptied) => images.push((FIXED, fixed(layers.len() - 1))),
            Some(Behaviour::TwoImages) => images.extend([(FIXED, fixed(1)), (BASE, layers[..1].to_vec())]),
            _ => {}
        }
        let dir = lab.dir().join("blobs");
        make_dir(&dir)?;
        let mut content = Self { dir, manifests: BTreeMap::new(), blobs: Vec::new(), drawn: Vec::new() };
        images.iter().try_for_each(|(tag, layers)| content.add_image(lab, tag, layers))?;
        content.drawn.extend(content.blobs[1..layers.len()].iter().map(|(name, _)| name.clone()));
        trees.iter().try_for_each(fs::remove_dir_all)?;
        Ok(content)
    }

    /// The name of the main image's top layer, or of the file.
    pub fn top(&self) -> &str {
        self.drawn.last().expect("every case draws a size")
    }

    fn add_image(&mut self, lab: &Lab, tag: &'static str, layers: &[image::Content<'_>]) -> Result<()> {
        let image = assemble(lab, tag, &["sh", "-c", &format!("cat /{FILE}* | md5sum")], layers)?;
        for blob in fs::read_dir(image.layout.join("blobs/sha256"))? {
            let blob = blob?;
            fs::rename(blob.path(), self.dir.join(blob.file_name()))?;
        }
        let name = |digest: &str| digest.trim_start_matches("sha256:").to_owned();
        self.manifests.insert(tag, name(&image.digest));
        for blob in image.layers.iter().map(|(digest, bytes)| (name(digest), *bytes)) {
            if !self.blobs.contains(&blob) {
                self.blobs.push(blob);
            }
        }
        Ok(())
    }
}
