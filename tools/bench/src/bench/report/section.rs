//! The sections of `bench report`: the benchmark that each runs, and the file that keeps its results.

use std::path::Path;

use anyhow::{Context, Result};
use clap::ValueEnum;
use serde::{Deserialize, Serialize};

use crate::bench::figures::Samples;

/// d7y's rows, and the rows that are the fastest rival of one of them in the full tables.
const FASTEST: &str =
    "containerd,nydus-alone-with-prefetch,nydus-listed,d7y,d7y-indexed,d7y-traced,d7y-converted";

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Section {
    // It runs first, because memory that other sections leave in this process would count in its peak.
    /// The CPU time and memory for indexing the JVM image's largest layer
    Indexing,
    /// The Python service, beside its rivals
    Service,
    /// The JVM job, beside its rivals
    Jvm,
    /// PyTorch with CUDA, beside its rivals
    Cuda,
    /// The Python service from a private registry
    ServicePrivate,
    /// The Python service, with the node on cores of its own
    ServiceSplit,
    /// The same for the JVM job
    JvmSplit,
    /// The same for PyTorch with CUDA
    CudaSplit,
    /// The synthetic image on eight nodes
    ManyNodes,
    /// A synthetic image that stands for 24 GB of files
    LargeImage,
    /// A model on eight nodes
    Model,
    /// The Python service with fast disks and a distant registry
    RoundTrip,
    /// A model on one node with fast disks
    OneNode,
    /// A large file, beside curl
    Files,
    /// 10,000 small files, beside curl
    SmallFiles,
    /// The memory of idle daemons
    Memory,
}

/// The results of one section.
#[derive(Debug, Serialize, Deserialize)]
pub struct Measured {
    /// The arguments of `cargo xtask bench`.
    pub command: String,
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
        let variant = |options| format!("compare --image {options} --systems {FASTEST}");
        let command = match self {
            Self::ServicePrivate => &variant("service --private"),
            Self::ServiceSplit => &variant("service --split-cores"),
            Self::JvmSplit => &variant("jvm --split-cores"),
            Self::CudaSplit => &variant("cuda --split-cores"),
            Self::Indexing => "indexing --image jvm",
            Self::Service => "compare --image service",
            Self::Jvm => {
                "compare --image jvm --systems containerd-default,containerd,nydus,nydus-on-demand,\
                 nydus-listed-shared,nydus-alone-with-prefetch,nydus-alone,nydus-listed,d7y,d7y-indexed,d7y-traced"
            }
            Self::Cuda => {
                "compare --image cuda --systems containerd-default,containerd,nydus,nydus-on-demand,\
                 nydus-listed-shared,nydus-alone-with-prefetch,nydus-alone,nydus-listed,d7y,d7y-indexed,d7y-traced"
            }
            Self::ManyNodes => {
                "compare --seed cold --systems containerd,nydus,nydus-listed-shared,nydus-alone-with-prefetch,\
                 nydus-listed,d7y,d7y-converted"
            }
            Self::LargeImage => "compare --seed cold --nodes 1 --image-mib 600 --systems d7y",
            Self::Model => "compare --seed cold --systems aria2,dfget,d7y-get,aria2-memory,d7y-mount",
            Self::RoundTrip => {
                "rollout --image service --rows first,new-node,published,nydus-image --nydus --registry-round-trip 30"
            }
            Self::OneNode => "cloud --rows aria2,get-new,get-seeded,mount-new,mount-seeded --shard-mib 128",
            Self::Files => "fast --mib 512 --networks tls",
            Self::SmallFiles => {
                "fast --mib 0 --files 10000 --ways get,mount,proxy,mirror,hub,s3 --networks tls"
            }
            Self::Memory => "idle --settle 10",
        };
        command.to_owned()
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
