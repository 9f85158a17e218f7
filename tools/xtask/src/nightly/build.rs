//! The work before a nightly part: installing tools, and compiling.

use anyhow::Result;

use crate::{cgroup_test, conformance, deny, dist, fuzz, hubs, rig, test, upgrade};

/// What a part needs. The part's command would do the same itself, but then within the part's time.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Build {
    Audit,
    Tests,
    /// For this group of conformance tests.
    Conformance(&'static str),
    Upgrade,
    Cgroup,
    Hubs,
    /// For this command of `d7y-bench`. All but the demo use the same programs.
    Rig(&'static str),
    Fuzz,
    /// For this architecture.
    Dist(&'static str),
}

impl Build {
    /// # Errors
    /// A download or a compilation fails.
    pub fn run(&self) -> Result<()> {
        match self {
            Self::Audit => deny::install(),
            Self::Tests => test::prepare_full(),
            Self::Conformance(group) => conformance::prepare_group(group),
            Self::Upgrade => upgrade::prepare(),
            Self::Cgroup => cgroup_test::prepare(),
            Self::Hubs => hubs::prepare(),
            Self::Rig(command) => rig::prepare(command),
            Self::Fuzz => fuzz::prepare().map(drop),
            Self::Dist(architecture) => dist::trial::prepare(architecture),
        }
    }

    pub fn title(&self) -> String {
        match self {
            Self::Audit => "install cargo-deny".to_owned(),
            Self::Tests => "build all tests".to_owned(),
            Self::Conformance(group) => format!("build for the conformance tests of {group}"),
            Self::Upgrade => "build this release and the last one".to_owned(),
            Self::Cgroup => "build for the emulated node".to_owned(),
            Self::Hubs => "build for hubs".to_owned(),
            Self::Rig(command) => format!("build for {command}"),
            Self::Fuzz => "build for fuzzing".to_owned(),
            Self::Dist(architecture) => format!("build the release for {architecture}"),
        }
    }

    pub fn needs_root(&self) -> bool {
        !matches!(self, Self::Audit | Self::Fuzz)
    }
}
