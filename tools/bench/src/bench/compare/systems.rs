//! The systems of `bench compare`, and the names of their rows.

use clap::ValueEnum;

use super::releases::Form;

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum System {
    /// containerd on a node that has run the image before. It is measured with any other system that starts an image
    Warm,
    /// containerd as it ships, from the registry
    ContainerdDefault,
    /// The same with ten parallel ranges, and four layers unpacked at once
    Containerd,
    /// containerd through Dragonfly
    Dragonfly,
    /// nydusd through Dragonfly, both with prefetch, on the converted image
    Nydus,
    /// The same without prefetch
    NydusOnDemand,
    /// The same with a prefetch list of the files that the start reads
    NydusListedShared,
    /// nydusd with prefetch, from the registry, as it ships
    NydusAloneWithPrefetch,
    /// The same without prefetch
    NydusAlone,
    /// The same with the prefetch list
    NydusListed,
    /// d7y on the original image
    D7y,
    /// The same after `d7y image index`
    D7yIndexed,
    /// The same with the trace of a run in CI
    D7yTraced,
    /// d7y on the image that was converted for Nydus
    D7yConverted,
    /// aria2 downloads the model from the origin, with 16 connections for each shard
    Aria2,
    /// One dfget for each shard
    Dfget,
    /// `d7y get` of the model
    D7yGet,
    /// aria2 downloads the model into memory
    Aria2Memory,
    /// `d7y mount` of the model
    D7yMount,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Seed {
    /// No peer has the content
    Cold,
    /// The seed has just downloaded the content
    Preheated,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Work {
    Image,
    /// On the nodes that have started the image.
    NextRelease,
    /// The image on nodes that join afterwards.
    NewNode,
    Model,
}

impl System {
    /// `None` for a system that reads the model.
    pub fn form(self) -> Option<Form> {
        match self {
            Self::Warm | Self::ContainerdDefault | Self::Containerd => Some(Form::Original),
            Self::Dragonfly | Self::D7y => Some(Form::Original),
            Self::Nydus | Self::NydusOnDemand | Self::NydusAloneWithPrefetch => Some(Form::Nydus),
            Self::NydusAlone | Self::D7yConverted => Some(Form::Nydus),
            Self::NydusListed | Self::NydusListedShared => Some(Form::NydusListed),
            Self::D7yIndexed => Some(Form::Indexed),
            Self::D7yTraced => Some(Form::Traced),
            Self::Aria2 | Self::Dfget | Self::D7yGet | Self::Aria2Memory | Self::D7yMount => None,
        }
    }

    /// The work that the system does in one lab, in order. Without a seed, a new node would only repeat the first start.
    pub fn works(self, is_real: bool) -> &'static [Work] {
        match self.form() {
            None => &[Work::Model],
            Some(_) if self == Self::Warm => &[Work::Image],
            Some(_) if !is_real => &[Work::Image, Work::NextRelease],
            Some(_) if self.has_seed() => &[Work::Image, Work::NewNode],
            Some(_) => &[Work::Image],
        }
    }

    pub fn has_seed(self) -> bool {
        self.is_d7y()
            || matches!(
                self,
                Self::Dragonfly | Self::Nydus | Self::NydusOnDemand | Self::NydusListedShared | Self::Dfget
            )
    }

    pub fn is_d7y(self) -> bool {
        matches!(
            self,
            Self::D7y
                | Self::D7yIndexed
                | Self::D7yTraced
                | Self::D7yConverted
                | Self::D7yGet
                | Self::D7yMount
        )
    }

    /// The name of a row of the samples. A system without a seed has the same row for both states.
    pub fn row(self, work: Work, seed: Seed) -> String {
        let name = self.to_possible_value().map(|value| value.get_name().to_owned()).unwrap_or_default();
        if self.has_seed() { format!("{work:?}: {name}, {seed:?} seed") } else { format!("{work:?}: {name}") }
    }
}

/// The row with the time that the image's preparation takes, and the bytes that it adds to the registry.
pub fn preparation(form: Form) -> String {
    format!("Preparation: {form:?}")
}
