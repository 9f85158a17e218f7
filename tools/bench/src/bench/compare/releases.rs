//! The image of `bench compare`: two releases, each also converted for Nydus.
//!
//! Three layers of libraries lie on a shell, and the program reads every tenth file. The files compress to about half of their size.
//! The next release rebuilds the highest layer, in which one file in eight has changed.

use std::fs;
use std::time::Instant;

use anyhow::{Result, ensure};
use d7y_rig::command::{command, run};
use d7y_rig::convert::Converter;
use d7y_rig::image::{Content, Image, assemble, busybox, noise};
use d7y_rig::lab::Lab;
use d7y_rig::places::make_dir;
use d7y_rig::registry::Registry;
use sha2::{Digest, Sha256};

use crate::bench::cloud::site::{REPOSITORY, publish};
use crate::bench::nydus;

const LAYERS: u32 = 3;
const FILE_BYTES: usize = 256 << 10;
const CHANGED_ONE_IN: u32 = 8;
/// The pattern matches the files whose number ends with a zero.
const PROGRAM: &str = "cat /lib*/*0 | sha256sum && exec sleep 3600";

pub struct Releases {
    pub original: [Release; 2],
    pub converted: [Release; 2],
    /// The time to pull, convert and push the first release, on a host without limits.
    pub conversion_seconds: f64,
}

pub struct Release {
    pub image: Image,
    /// The line that the program prints if it has read the right bytes.
    pub output: String,
}

impl Releases {
    /// Builds the images, and publishes them in the stock.
    pub fn make(stock: &Lab, mib: u32) -> Result<Self> {
        let files = (mib << 20) / FILE_BYTES as u32 / LAYERS;
        let original = build(stock, files)?;
        let (registry, converter) = (Registry::start(stock)?, Converter::start(stock)?);
        let convert = |Release { image, output }: &Release| {
            let (reference, how) = (registry.offer(image, REPOSITORY)?.reference, nydus::conversion(stock)?);
            let began = Instant::now();
            let converted = converter.convert(&reference, "converted", &how)?;
            let seconds = began.elapsed().as_secs_f64();
            let (tag, layout) = (format!("{}-nydus", image.tag), stock.dir().join("converted"));
            let (archive, layout) = (layout.with_extension("tar"), layout.join(&tag));
            make_dir(&layout)?;
            run(converter.node().ctr(&["images", "export"]).arg(&archive).arg(converted.to_string()))?;
            run(command("tar", ["--extract", "--file"]).arg(archive).current_dir(&layout))?;
            let image = Image { tag, ..Image::open(&layout, &image.tag)? };
            anyhow::Ok((Release { image, output: output.clone() }, seconds))
        };
        let ((first, conversion_seconds), (next, _)) = (convert(&original[0])?, convert(&original[1])?);
        let converted = [first, next];
        original.iter().chain(&converted).try_for_each(|release| publish(stock, &release.image))?;
        Ok(Self { original, converted, conversion_seconds })
    }
}

fn build(stock: &Lab, files: u32) -> Result<[Release; 2]> {
    let shell = busybox(stock, "shell")?;
    let trees: Vec<_> = (0..LAYERS).map(|layer| stock.dir().join(format!("trees/{layer}"))).collect();
    let release = |tag: &str, is_next: bool| {
        let mut read = Sha256::new();
        for (layer, tree) in (0..).zip(&trees) {
            let (directory, is_rebuilt) = (tree.join(format!("lib{layer}")), is_next && layer == LAYERS - 1);
            make_dir(&directory)?;
            for number in 0..files {
                let has_changed = is_rebuilt && number % CHANGED_ONE_IN == 0;
                let seed = u64::from(layer * files + number) << 1 | u64::from(has_changed);
                let content = hex::encode(noise(seed, FILE_BYTES / 2));
                if !is_next || is_rebuilt {
                    fs::write(directory.join(format!("{number:06}")), &content)?;
                }
                if number % 10 == 0 {
                    read.update(&content);
                }
            }
        }
        let layers: Vec<_> =
            [&shell].into_iter().chain(&trees).map(|tree| Content::CompressedTree(tree)).collect();
        let image = assemble(stock, tag, &["sh", "-c", PROGRAM], &layers)?;
        anyhow::Ok(Release { image, output: format!("{}  -", hex::encode(read.finalize())) })
    };
    let (first, next) = (release("v1", false)?, release("v2", true)?);
    let shared = first.image.layers.iter().filter(|layer| next.image.layers.contains(layer)).count();
    ensure!(shared == LAYERS as usize, "the releases share {shared} layers instead of all but one");
    Ok([first, next])
}
