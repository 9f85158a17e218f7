//! The steps of which a history is made, and their text form.

use anyhow::{Context, Result};

/// The number of a container. The last one is reserved for [`Step::Status`] and for the end of a history.
pub type Slot = u8;
pub const PROBE: Slot = 3;

/// An operation that both nodes carry out, or an event around them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    Pull(Tool, Name),
    /// Interrupts a pull after this many milliseconds, and pulls again.
    Cancel(Tool, Name, u16),
    Run(Tool, Name, Slot),
    Read(Slot, Extent),
    /// Appends to a file of the image, which overlayfs must copy first.
    Write(Slot),
    Stop(Slot),
    /// Starts a stopped container. A pod gets a new container from the image that its tag names on the node.
    Start(Slot),
    Pause(Slot),
    Resume(Slot),
    Remove(Slot),
    RemoveImage(Tool, Name),
    /// Removes the images that no container uses, as `nerdctl image prune` or the kubelet does.
    Prune(Tool),
    Tag(Tool, Name, Name),
    Commit(Slot, Name),
    Save(Tool, Name),
    /// Loads an archive of the version that the node has, or else of the registry's version.
    Load(Tool, Name),
    Push(Tool, Name),
    /// Switches the CRI plugin of the d7y node to overlayfs, or back to d7y.
    Switch,
    /// If `d7y image status` calls the image complete, runs and reads it without registry and seed.
    Status(Tool, Name),
    /// Ends all faults, and waits until d7y has downloaded everything.
    Settle,
    /// Removes all containers and images, and compares what stays on the nodes.
    Clear,
    MoveTag(Name),
    DeleteTag(Name),
    Registry(Health),
    Disk(Fill),
    StopSeed,
    StartSeed,
    WipeSeed,
    /// Kills a daemon and starts it again.
    Restart(Process),
    /// As `Restart`, during the next pull, run or read.
    RestartDuring(Process),
    /// Lets background work and timers run.
    Idle,
}

/// nerdctl and ctr share a containerd namespace. The CRI plugin has its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Tool {
    Nerdctl,
    Ctr,
    Cri,
}

/// The registry has the first three. Copies are made on the node and pushed to a second registry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Name {
    Small,
    Large,
    Private,
    CopyA,
    CopyB,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Extent {
    OneFile,
    All,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Health {
    #[default]
    Up,
    Slow,
    /// Answers 503.
    Down,
    /// Answers 404, for blobs too.
    Emptied,
    /// Accepts only a new password, which the kubelet uses from now on.
    LoginEnded,
}

/// How much of the nodes' disks is used. The number is the percentage.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Fill {
    #[default]
    Empty = 0,
    /// Between the cache's floor and the kubelet's image collection.
    Crowded = 84,
    NearlyFull = 94,
    Full = 100,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Process {
    Peer,
    Snapshotter,
    Seed,
    Scheduler,
    Containerd,
}

impl Name {
    pub const PUBLISHED: [Self; 3] = [Self::Small, Self::Large, Self::Private];
    pub const COPIES: [Self; 2] = [Self::CopyA, Self::CopyB];

    pub fn is_copy(self) -> bool {
        Self::COPIES.contains(&self)
    }

    pub fn repository(self) -> String {
        format!("{self:?}").to_lowercase()
    }
}

impl Step {
    /// Every step that a history can have.
    pub fn all() -> Vec<Self> {
        let mut all = vec![Self::Switch, Self::Settle, Self::Clear, Self::Idle];
        all.extend([Self::StopSeed, Self::StartSeed, Self::WipeSeed]);
        for tool in [Tool::Nerdctl, Tool::Ctr, Tool::Cri] {
            all.push(Self::Prune(tool));
            for name in Name::PUBLISHED.into_iter().chain(Name::COPIES) {
                let steps = [Self::Pull, Self::RemoveImage, Self::Save, Self::Load, Self::Push, Self::Status];
                all.extend(steps.map(|step| step(tool, name)));
                all.extend([50, 150, 600].map(|after| Self::Cancel(tool, name, after)));
                all.extend((0..=PROBE).map(|slot| Self::Run(tool, name, slot)));
                all.extend(Name::COPIES.map(|copy| Self::Tag(tool, name, copy)));
            }
        }
        for slot in 0..=PROBE {
            let steps = [Self::Write, Self::Stop, Self::Start, Self::Pause, Self::Resume, Self::Remove];
            all.extend(steps.map(|step| step(slot)));
            all.extend([Extent::OneFile, Extent::All].map(|extent| Self::Read(slot, extent)));
            all.extend(Name::COPIES.map(|copy| Self::Commit(slot, copy)));
        }
        all.extend(Name::PUBLISHED.into_iter().flat_map(|name| [Self::MoveTag(name), Self::DeleteTag(name)]));
        let states = [Health::Up, Health::Slow, Health::Down, Health::Emptied, Health::LoginEnded];
        all.extend(states.map(Self::Registry));
        all.extend([Fill::Empty, Fill::Crowded, Fill::NearlyFull, Fill::Full].map(Self::Disk));
        for process in [Process::Peer, Process::Snapshotter, Process::Seed, Process::Scheduler] {
            all.extend([Self::Restart(process), Self::RestartDuring(process)]);
        }
        all.push(Self::Restart(Process::Containerd));
        all
    }

    /// The name of the variant.
    pub fn verb(self) -> String {
        self.to_string().split('(').next().unwrap_or_default().to_owned()
    }
}

impl std::fmt::Display for Step {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.pad(&format!("{self:?}").replace(' ', ""))
    }
}

/// The text that [`parse`] reads.
pub fn text(history: &[Step]) -> String {
    history.iter().map(Step::to_string).collect::<Vec<_>>().join(" ")
}

pub fn parse(text: &str) -> Result<Vec<Step>> {
    let all = Step::all();
    let find = |word| all.iter().copied().find(|step| step.to_string() == word);
    text.split_whitespace().map(|word| find(word).with_context(|| format!("{word} is not a step"))).collect()
}
