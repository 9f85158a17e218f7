//! The sections of `bench report`: the benchmark that each runs, and the file that keeps its results.

use std::path::Path;

use anyhow::{Context, Result};
use clap::ValueEnum;
use serde::{Deserialize, Serialize};

use crate::bench::figures::Samples;

/// In the order of their importance, which is the order in which they run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Section {
    /// PyTorch with CUDA
    Cuda,
    /// A model on eight nodes
    Model,
    /// The Python service
    Service,
    /// The synthetic image on eight nodes
    ManyNodes,
    /// The Spark job on the JVM
    Jvm,
    /// 10,000 small files, beside curl
    SmallFiles,
    /// A model on one node with fast disks
    OneNode,
    /// A large file, beside curl
    Files,
    /// The memory of idle daemons
    Memory,
}

/// The results of one section.
#[derive(Debug, Serialize, Deserialize)]
pub struct Measured {
    /// The arguments of `cargo xtask bench`.
    pub command: String,
    /// The digest of d7y's programs.
    #[serde(default)]
    pub programs: String,
    /// The version of the programs, and the machine.
    pub conditions: String,
    pub samples: Samples,
}

impl Section {
    pub fn name(self) -> String {
        self.to_possible_value().map(|value| value.get_name().to_owned()).unwrap_or_default()
    }

    /// The arguments of `cargo xtask bench`, without the number of rounds.
    pub fn command(self) -> String {
        // Each image has the variants of Nydus that are fastest for it, alone and through Dragonfly.
        let image = |options: &str, systems: &str| {
            format!("compare {options} --no-warm-start --systems containerd-default,containerd,{systems}")
        };
        match self {
            Self::Cuda => image("--image cuda", "nydus-listed-shared,nydus-listed,d7y,d7y-traced"),
            Self::Model => "compare --seed cold --systems aria2,dfget,d7y-get,aria2-memory,d7y-mount".into(),
            Self::Service => image(
                "--image service",
                "nydus,nydus-alone-with-prefetch,nydus-listed,d7y,d7y-indexed,d7y-traced,d7y-converted",
            ),
            Self::ManyNodes => image("--seed cold", "nydus-listed-shared,nydus-listed,d7y,d7y-converted"),
            Self::Jvm => image("--image jvm", "nydus-listed-shared,nydus-alone-with-prefetch,d7y,d7y-traced"),
            Self::SmallFiles => {
                "fast --mib 0 --files 10000 --ways get,mount,proxy,mirror,hub,s3 --networks tls".into()
            }
            Self::OneNode => {
                "cloud --rows aria2,get-new,get-seeded,mount-new,mount-seeded --shard-mib 128".into()
            }
            Self::Files => "fast --mib 512 --networks tls".into(),
            Self::Memory => "idle --settle 10".into(),
        }
    }

    /// Whether `directory` has readable results of this command with these programs.
    pub fn is_measured(self, directory: &Path, command: &str, programs: &str) -> bool {
        matches!(self.load(directory), Ok(Some(kept)) if kept.command == command && kept.programs == programs)
    }

    /// The results that `directory` has from an earlier run.
    pub fn load(self, directory: &Path) -> Result<Option<Measured>> {
        let path = directory.join(self.name()).with_extension("json");
        let read = || anyhow::Ok(serde_json::from_slice(&std::fs::read(&path)?)?);
        let measured = path.exists().then(read).transpose();
        measured.with_context(|| format!("failed to read {}; run this section again", path.display()))
    }

    /// Replaces the earlier results.
    pub fn save(self, directory: &Path, measured: &Measured) -> Result<()> {
        let path = directory.join(self.name()).with_extension("json");
        let unfinished = path.with_extension("new");
        std::fs::write(&unfinished, serde_json::to_string_pretty(measured)?)
            .and_then(|()| std::fs::rename(&unfinished, &path))
            .with_context(|| format!("failed to write {}", path.display()))
    }
}
