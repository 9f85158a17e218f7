//! The images of a history, and a description of an image's files that can be compared between nodes.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use super::model::Version;
use super::step::{Extent, Name};
use d7y_rig::client::PAUSE;
use d7y_rig::command::{command, output, run};
use d7y_rig::image::{Content, Image, assemble, busybox, noise};
use d7y_rig::lab::Lab;
use d7y_rig::places::make_dir;

pub const TAG: &str = "latest";
/// The file that `Write` appends to.
pub const LOG: &str = "data/log";
const FILE_BYTES: usize = 384 << 10;

/// Two versions of each published image. All share their lowest layer, and the versions also share their second one.
pub struct Stock {
    pub pause: Image,
    images: BTreeMap<Version, Image>,
}

impl Stock {
    pub fn build(lab: &Lab) -> Result<Self> {
        let (base, stay) = (busybox(lab, "base")?, ["sleep", "86400"]);
        let pause = assemble(lab, PAUSE.1, &stay, &[Content::StoredTree(&base)])?;
        let mut series = 0;
        let mut tree = |files: u64| {
            series += 1;
            let root = lab.dir().join(format!("trees/{series}"));
            make_dir(root.join("data"))?;
            fs::write(root.join(LOG), format!("layer {series}\n"))?;
            for file in 0..files {
                fs::write(
                    root.join(format!("data/{series}-{file}")),
                    noise(series << 32 | file, FILE_BYTES),
                )?;
            }
            anyhow::Ok(root)
        };
        let mut images = BTreeMap::new();
        // The large image exceeds the part of a disk that the peer uses however full the disk is.
        for (name, files) in [(Name::Small, 1), (Name::Large, 36), (Name::Private, 4)] {
            let shared = tree(files)?;
            for is_second in [false, true] {
                let own = tree(3)?;
                let layers = [Content::StoredTree(&base), Content::StoredTree(&shared), Content::Tree(&own)];
                let tag = format!("{}-{}", name.repository(), 1 + u8::from(is_second));
                images.insert(Version { name, is_second }, assemble(lab, &tag, &stay, &layers)?);
            }
        }
        Ok(Self { pause, images })
    }

    pub fn image(&self, version: Version) -> &Image {
        &self.images[&version]
    }

    /// Names an image by its manifest's digest. Commits have other digests on each node, because they hold times.
    pub fn label(&self, digest: &str) -> &str {
        self.images.values().find(|image| image.digest == digest).map_or("a commit", |image| &image.tag)
    }

    /// Writes an OCI archive.
    pub fn archive(&self, version: Version, reference: &str, dir: &Path) -> Result<PathBuf> {
        let (image, file) = (self.image(version), dir.join("loaded.tar"));
        let mut index = json_of(&image.layout.join("index.json"))?;
        index["manifests"][0]["annotations"] = json!({"io.containerd.image.name": reference});
        fs::write(dir.join("index.json"), index.to_string())?;
        let mut tar = command("tar", ["-cf"]);
        tar.arg(&file).arg("-C").arg(dir).args(["index.json", "-C"]).arg(&image.layout);
        run(tar.args(["oci-layout", "blobs"])).map(|()| file)
    }

    /// Describes the image in an OCI archive.
    pub fn describe_archive(&self, file: &Path, dir: &Path) -> Result<String> {
        run(command("tar", ["-xf"]).arg(file).arg("-C").arg(dir))?;
        let index = json_of(&dir.join("index.json"))?;
        let digest = index["manifests"][0]["digest"].as_str().context("the archive has no image")?;
        self.describe(digest, &|digest| dir.join("blobs").join(digest.replace(':', "/")), dir)
    }

    /// Verifies the blobs of an image, unpacks them below `dir`, and lists the files.
    pub fn describe(&self, digest: &str, blob: &dyn Fn(&str) -> PathBuf, dir: &Path) -> Result<String> {
        let verified = |descriptor: &Value| {
            let digest = descriptor["digest"].as_str().context("a descriptor has no digest")?;
            let sum = output(&mut command("sha256sum", [blob(digest)]))?;
            ensure!(sum.starts_with(digest.trim_start_matches("sha256:")), "{digest} has other bytes");
            Ok(blob(digest))
        };
        let (manifest, root) = (json_of(&blob(digest))?, dir.join("root"));
        make_dir(&root)?;
        verified(&manifest["config"])?;
        for layer in manifest["layers"].as_array().context("the manifest has no layers")? {
            run(command("tar", ["-xf"]).arg(verified(layer)?).arg("-C").arg(&root))?;
        }
        Ok(format!("{}\n{}", self.label(digest), output(&mut list_files(&root, Extent::All))?))
    }
}

/// A command that prints metadata and checksums of files. It first drops them from the page cache.
pub fn list_files(root: &Path, extent: Extent) -> Command {
    let files = if extent == Extent::All { "bin/busybox data/*" } else { LOG };
    let script = format!(
        "set -e; cd \"$0\"; for file in {files}; do dd if=$file iflag=nocache count=0 status=none; done
         stat -c '%n %s %a %u:%g' {files}; sha256sum {files}"
    );
    command("sh", ["-c".as_ref(), script.as_ref(), root.as_os_str()])
}

fn json_of(file: &Path) -> Result<Value> {
    let bytes = fs::read(file).with_context(|| format!("failed to read {}", file.display()))?;
    serde_json::from_slice(&bytes).with_context(|| format!("failed to parse {}", file.display()))
}
