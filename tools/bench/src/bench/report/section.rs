//! The sections of `bench report`: the benchmarks that each runs, and the file that keeps their results.

use std::path::Path;

use anyhow::{Context, Result};
use clap::ValueEnum;
use serde::{Deserialize, Serialize};

use crate::bench::figures::Samples;

/// Stands for the directory of `--cuda` in the commands that are kept and shown.
pub const LAYOUT: &str = "LAYOUT";
/// The links of [`Section::SlowLinks`], in Mbit/s.
pub const RATES: [u32; 2] = [100, 500];
/// The clusters of [`Section::ManyNodes`]: their nodes, and each link's Mbit/s. Together they need the same CPU time.
pub const CLUSTERS: [(u32, u32); 2] = [(8, 100), (16, 50)];

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Section {
    // It runs first, because memory that other sections leave in this process would count in its peak.
    /// The CPU time and memory for indexing the CUDA image's largest layer
    Indexing,
    /// Eight nodes, beside Dragonfly and Nydus
    Comparison,
    /// A model on the cloud network, beside aria2
    CloudFiles,
    /// The same on eight nodes at once
    CloudNodes,
    /// An image whose weights are all read, on the cloud network
    CloudImage,
    /// Pods that load a model on the cloud network
    Volume,
    /// The CPU time of each stage of a file's path
    Stages,
    /// All rollouts of the CUDA image
    LargeImage,
    /// Starts of the CUDA image with a 2 ms round trip
    RoundTrip,
    /// Starts of a JVM job
    Jvm,
    /// A pod that waits for a new Kubernetes node
    Boot,
    /// Rollouts of a Node.js image
    SmallLayers,
    /// Starts of the demo's image at 100 and 500 Mbit/s
    SlowLinks,
    /// A large file, beside curl
    Files,
    /// Images and files on 8 and 16 nodes at once
    ManyNodes,
    /// The memory of idle daemons
    Memory,
}

/// The amount of work in each section.
#[derive(clap::Args, Debug)]
pub struct Sizes {
    /// Number of rounds of each benchmark
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..))]
    pub rounds: u32,
    /// Size in MiB of each of the model's eight shards on the cloud network. Eight nodes fetch a quarter as much
    #[arg(long, default_value_t = 128, value_parser = clap::value_parser!(u32).range(5..))]
    pub shard_mib: u32,
    /// Size in MiB of the image's weights on the cloud network
    #[arg(long, default_value_t = 768, value_parser = clap::value_parser!(u32).range(1..))]
    pub image_mib: u32,
    /// Size of the file in MiB
    #[arg(long, default_value_t = 512, value_parser = clap::value_parser!(u32).range(1..))]
    pub file_mib: u32,
    /// Size in MiB of the images and files that eight nodes fetch. Sixteen nodes fetch half as much
    #[arg(long, default_value_t = 200, value_parser = clap::value_parser!(u32).range(2..))]
    pub spread_mib: u32,
}

/// The results of one section.
#[derive(Debug, Serialize, Deserialize)]
pub struct Measured {
    pub section: Section,
    /// The versions of the programs, and the machine.
    pub conditions: String,
    /// In the order of [`Section::commands`].
    pub runs: Vec<Run>,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct Run {
    /// The arguments of `cargo xtask bench`.
    pub command: String,
    pub samples: Samples,
}

impl Section {
    pub fn name(self) -> String {
        self.to_possible_value().map(|value| value.get_name().to_owned()).unwrap_or_default()
    }

    /// The arguments of `cargo xtask bench`. `cuda` names the large image.
    pub fn commands(self, cuda: &str, sizes: &Sizes) -> Vec<String> {
        let Sizes { rounds, shard_mib, image_mib, file_mib, spread_mib } = sizes;
        let models = "get-new,get-seeded,get-file,mount-new,mount-seeded";
        let slow = |rate| format!("rollout --image service --rows first,new-node --rate {rate} --nydus");
        let spread =
            |(nodes, rate)| format!("spread --nodes {nodes} --rate {rate} --mib {}", spread_mib * 8 / nodes);
        let commands = match self {
            Self::Indexing => vec![format!("indexing --image {cuda}")],
            Self::Comparison => vec!["compare".into()],
            Self::CloudFiles => vec![format!("cloud --rows aria2,{models} --shard-mib {shard_mib}")],
            Self::CloudNodes => {
                vec![format!(
                    "cloud --rows {models} --nodes 8 --slowdown 200 --shards 4 --shard-mib {}",
                    shard_mib / 2
                )]
            }
            Self::CloudImage => {
                let rows = "containerd,first-start,new-node,plain-containerd,plain-first-start";
                vec![format!("cloud --rows {rows} --image-mib {image_mib}")]
            }
            Self::Stages => vec!["stages".into()],
            Self::LargeImage => vec![format!("rollout --image {cuda} --nydus")],
            Self::RoundTrip => vec![format!("rollout --image {cuda} --rows first,new-node --round-trip 2")],
            Self::Jvm => vec!["rollout --image jvm --rows first,new-node,estargz,published".into()],
            Self::Volume => vec!["volume".into()],
            Self::Boot => vec!["boot".into()],
            Self::SmallLayers => {
                vec![
                    "rollout --image node --rows first,tuned,warm,new-node,fuse,new-tag,rebuilt --nydus"
                        .into(),
                ]
            }
            Self::SlowLinks => RATES.map(slow).into(),
            Self::Files => vec![format!("fast --mib {file_mib} --networks tls,tls-2ms")],
            Self::ManyNodes => CLUSTERS.map(spread).into(),
            Self::Memory => vec!["idle --settle 10".into()],
        };
        commands.into_iter().map(|command| format!("{command} --rounds {rounds}")).collect()
    }

    /// The results that `directory` has from an earlier run.
    pub fn load(self, directory: &Path) -> Result<Option<Measured>> {
        let path = directory.join(self.file_name());
        let read = || anyhow::Ok(serde_json::from_slice(&std::fs::read(&path)?)?);
        let measured = path.exists().then(read).transpose();
        measured.with_context(|| format!("failed to read {}; run this section again", path.display()))
    }

    fn file_name(self) -> String {
        format!("{}.json", self.name())
    }
}

impl Measured {
    /// Replaces the earlier results of the section.
    pub fn save(&self, directory: &Path) -> Result<()> {
        let path = directory.join(self.section.file_name());
        let unfinished = path.with_extension("new");
        std::fs::write(&unfinished, serde_json::to_string_pretty(self)?)
            .and_then(|()| std::fs::rename(&unfinished, &path))
            .with_context(|| format!("failed to write {}", path.display()))
    }
}
