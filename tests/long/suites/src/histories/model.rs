//! What the nodes hold after each step, which steps are possible, and what d7y has promised for each.
//!
//! The model does not predict bytes: the plain node does. It is pure, so a seed always gives the same history.

use std::collections::{BTreeMap, BTreeSet};

use super::step::{Fill, Health, Name, Process, Slot, Step, Tool};

#[derive(Clone, Debug, Default)]
pub struct Model {
    pub faults: Faults,
    /// Tags that name their second version.
    moved: BTreeSet<Name>,
    pub deleted: BTreeSet<Name>,
    pub images: BTreeMap<(Namespace, Name), Held>,
    pub containers: BTreeMap<Slot, Container>,
    /// True while the CRI plugin of the d7y node uses overlayfs.
    pub is_switched: bool,
    pending_restart: Option<Process>,
    /// True after a fault, until the next `Settle`.
    is_disturbed: bool,
    has_settled: bool,
}

/// The faults that last until a step ends them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Faults {
    pub registry: Health,
    pub disk: Fill,
    pub is_seed_stopped: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Namespace {
    User,
    Kubernetes,
}

/// One of the two images that a published tag can name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Version {
    pub name: Name,
    pub is_second: bool,
}

/// An image on the nodes.
#[derive(Clone, Copy, Debug)]
pub struct Held {
    pub version: Version,
    /// Tells the commits on top of that version apart. It is 0 for the published image.
    commit: usize,
    /// True once the download has had the chance to finish.
    is_complete: bool,
}

#[derive(Clone, Copy, Debug)]
pub struct Container {
    pub tool: Tool,
    pub name: Name,
    pub image: Held,
    pub state: State,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum State {
    Running,
    Paused,
    Stopped,
}

/// What a step must do on the d7y node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Promise {
    /// It fails, as on the plain node.
    Fails,
    /// It succeeds, whatever faults there are.
    Works,
    /// It may wait until the faults end.
    MayWait,
    /// It may also fail with a message that names the cause, and then works after the download.
    MayFail,
}

/// The model's answer to a possible step.
#[derive(Clone, Copy, Debug)]
pub struct Expected {
    pub promise: Promise,
    /// The daemon to restart during the step.
    pub restart: Option<Process>,
    /// The published image that the step is about.
    pub subject: Option<Name>,
}

impl Tool {
    pub fn namespace(self) -> Namespace {
        if self == Self::Cri { Namespace::Kubernetes } else { Namespace::User }
    }
}

impl Model {
    /// Takes a step. An impossible step returns `None` and changes nothing.
    pub fn take(&mut self, step: Step) -> Option<Expected> {
        let mut next = self.clone();
        let (mut promise, subject) = match next.event(step) {
            Some(true) => (Promise::Works, None),
            Some(false) => return None,
            // containerd itself cannot work on a full disk.
            None if self.faults.disk == Fill::Full && !matches!(step, Step::Read(..)) => return None,
            None => next.on_container(step).or_else(|| next.on_image(step))?,
        };
        let is_target =
            promise != Promise::Fails && matches!(step, Step::Pull(..) | Step::Run(..) | Step::Read(..));
        let restart = next.pending_restart.take_if(|_| is_target && self.faults.disk != Fill::Full);
        next.is_disturbed |= restart.is_some();
        // A running container must survive any restart.
        if restart.is_some() && !(promise == Promise::Works && matches!(step, Step::Read(..))) {
            promise = Promise::MayFail;
        }
        let subject = match step {
            Step::MoveTag(name) | Step::DeleteTag(name) => Some(name),
            _ => subject,
        };
        *self = next;
        Some(Expected { promise, restart, subject })
    }

    /// The version that the registry's tag names, or named before it was deleted.
    pub fn published(&self, name: Name) -> Version {
        Version { name, is_second: self.moved.contains(&name) }
    }

    /// The version in the archive that `Load` reads.
    pub fn archived(&self, tool: Tool, name: Name) -> Version {
        self.image(tool, name).map_or(self.published(name), |image| image.version)
    }

    pub fn image(&self, tool: Tool, name: Name) -> Option<Held> {
        self.images.get(&(tool.namespace(), name)).copied()
    }

    /// The model for checking d7y's claim that an image is complete.
    pub fn with_claim(&self, tool: Tool, name: Name) -> Self {
        let faults = Faults { registry: Health::Down, is_seed_stopped: true, ..self.faults };
        let mut model = Self { faults, pending_restart: None, ..self.clone() };
        model.images.entry((tool.namespace(), name)).and_modify(|image| image.is_complete = true);
        model
    }

    /// Returns whether the event is possible, and `None` for an operation.
    fn event(&mut self, step: Step) -> Option<bool> {
        let before = self.faults;
        let is_possible = match step {
            Step::MoveTag(name) => {
                self.deleted.remove(&name);
                return Some(self.moved.remove(&name) || self.moved.insert(name));
            }
            Step::Idle => return Some(true),
            Step::Settle => {
                let containers = self.containers.values_mut().map(|container| &mut container.image);
                self.images.values_mut().chain(containers).for_each(|image| image.is_complete = true);
                (self.faults, self.pending_restart) = (Faults::default(), None);
                (self.is_disturbed, self.has_settled) = (false, true);
                return Some(true);
            }
            Step::DeleteTag(name) => self.deleted.insert(name),
            Step::Registry(health) => std::mem::replace(&mut self.faults.registry, health) != health,
            Step::Disk(fill) => std::mem::replace(&mut self.faults.disk, fill) != fill,
            Step::StopSeed => !std::mem::replace(&mut self.faults.is_seed_stopped, true),
            Step::StartSeed => std::mem::replace(&mut self.faults.is_seed_stopped, false),
            Step::WipeSeed => true,
            Step::Restart(_) => before.disk != Fill::Full,
            Step::RestartDuring(process) => self.pending_restart.replace(process).is_none(),
            _ => return None,
        };
        self.is_disturbed = true;
        Some(is_possible)
    }

    fn on_container(&mut self, step: Step) -> Option<(Promise, Option<Name>)> {
        use State::{Paused, Running, Stopped};
        let (slot, from, to): (_, &[State], _) = match step {
            Step::Run(tool, name, slot) if !self.containers.contains_key(&slot) => {
                let image = self.image(tool, name)?;
                self.containers.insert(slot, Container { tool, name, image, state: Running });
                (slot, &[Running], None)
            }
            Step::Read(slot, _) => (slot, &[Running, Paused], None),
            Step::Write(slot) | Step::Commit(slot, _) => (slot, &[Running], None),
            Step::Stop(slot) => (slot, &[Running], Some(Stopped)),
            Step::Start(slot) => (slot, &[Stopped], Some(Running)),
            Step::Pause(slot) => (slot, &[Running], Some(Paused)),
            Step::Resume(slot) => (slot, &[Paused], Some(Running)),
            Step::Remove(slot) => (slot, &[Running, Stopped], None),
            _ => return None,
        };
        let mut container =
            *self.containers.get(&slot).filter(|container| from.contains(&container.state))?;
        let named = self.image(container.tool, container.name);
        if container.tool == Tool::Cri && step == Step::Start(slot) {
            container.image = named?;
        }
        container.state = to.unwrap_or(container.state);
        self.containers.insert(slot, container);
        let promise = match step {
            Step::Remove(_) => self.containers.remove(&slot).map(|_| Promise::Works)?,
            Step::Stop(_) | Step::Resume(_) => Promise::Works,
            Step::Commit(_, copy) => {
                // nerdctl takes the lower layers from the image that has the container's image name now.
                let own = (container.image.version, container.image.commit);
                let base = named.filter(|base| (base.version, base.commit) == own)?;
                (container.tool == Tool::Nerdctl && copy != container.name).then_some(())?;
                let held = self.images.values().chain(self.containers.values().map(|other| &other.image));
                let commit = held.map(|image| image.commit).max()? + 1;
                self.images.insert((Namespace::User, copy), Held { commit, ..base });
                self.needs_blobs(Tool::Nerdctl, base)
            }
            _ => self.needs_data(container.image.is_complete),
        };
        Some((promise, Some(container.image.version.name)))
    }

    fn on_image(&mut self, step: Step) -> Option<(Promise, Option<Name>)> {
        let (promise, image) = match step {
            Step::Pull(tool, name) | Step::Cancel(tool, name, _) => return self.pull(tool, name),
            Step::Load(tool, name) if !name.is_copy() => {
                // Images cannot use the last 256 MiB of the disk.
                let is_complete = self.faults.disk != Fill::NearlyFull;
                let image = Held { version: self.archived(tool, name), commit: 0, is_complete };
                self.images.insert((tool.namespace(), name), image);
                (Promise::Works, image)
            }
            Step::RemoveImage(tool, name) if tool != Tool::Nerdctl || !self.is_named_by_container(name) => {
                (Promise::Works, self.images.remove(&(tool.namespace(), name))?)
            }
            Step::Tag(tool, name, copy) if tool != Tool::Cri && name != copy => {
                let image = self.image(tool, name)?;
                self.images.insert((Namespace::User, copy), image);
                (Promise::Works, image)
            }
            Step::Save(tool, name) => self.image(tool, name).map(|it| (self.needs_blobs(tool, it), it))?,
            Step::Push(tool, name) if name.is_copy() => {
                self.image(tool, name).map(|it| (self.needs_blobs(tool, it), it))?
            }
            Step::Status(tool, name) => (Promise::Works, self.image(tool, name)?),
            Step::Prune(tool) if tool != Tool::Ctr => {
                self.prune(tool.namespace());
                return Some((Promise::Works, None));
            }
            Step::Switch => {
                self.is_switched = !self.is_switched;
                let is_complete = self.has_settled && self.images.values().all(|image| image.is_complete);
                return Some((self.needs_data(is_complete), None));
            }
            Step::Clear => {
                self.images.clear();
                self.containers.clear();
                return Some((Promise::Works, None));
            }
            _ => return None,
        };
        Some((promise, Some(image.version.name)))
    }

    fn pull(&mut self, tool: Tool, name: Name) -> Option<(Promise, Option<Name>)> {
        if name.is_copy() || (name == Name::Private && tool != Tool::Cri) {
            return None;
        }
        if self.deleted.contains(&name) || matches!(self.faults.registry, Health::Down | Health::Emptied) {
            return Some((Promise::Fails, Some(name)));
        }
        let version = self.published(name);
        let is_complete =
            self.image(tool, name).is_some_and(|held| held.version == version && held.is_complete);
        self.images.insert((tool.namespace(), name), Held { version, commit: 0, is_complete });
        Some((self.needs_data(false), Some(name)))
    }

    fn prune(&mut self, pruned: Namespace) {
        let before = self.clone();
        self.images.retain(|(namespace, name), image| match namespace {
            _ if *namespace != pruned => true,
            Namespace::User => before.is_named_by_container(*name),
            Namespace::Kubernetes => before.versions_of_pods().contains(&image.version),
        });
    }

    pub fn versions_of_pods(&self) -> Vec<Version> {
        let pods = self.containers.values().filter(|container| container.tool == Tool::Cri);
        pods.map(|pod| pod.image.version).collect()
    }

    fn is_named_by_container(&self, name: Name) -> bool {
        self.containers.values().any(|container| container.tool != Tool::Cri && container.name == name)
    }

    fn needs_data(&self, is_complete: bool) -> Promise {
        match (is_complete, self.is_disturbed) {
            (true, _) => Promise::Works,
            (false, false) => Promise::MayWait,
            (false, true) => Promise::MayFail,
        }
    }

    fn needs_blobs(&self, tool: Tool, image: Held) -> Promise {
        // A node that runs pods keeps no blobs, so it needs a peer or the registry.
        self.needs_data(tool != Tool::Cri && image.is_complete)
    }
}

#[cfg(test)]
mod tests {
    use super::super::step::parse;
    use super::*;

    #[test]
    fn the_promise_of_the_last_step_follows_the_history() {
        use Promise::{Fails, MayFail, MayWait, Works};
        for (after_pull, promise) in [
            ("Run(Ctr,Small,0)", Some(MayWait)),
            ("StopSeed Run(Ctr,Small,0)", Some(MayFail)),
            ("Settle StopSeed Registry(Down) Run(Ctr,Small,0)", Some(Works)),
            ("Registry(Emptied) Load(Ctr,Small) Run(Ctr,Small,0)", Some(Works)),
            ("Settle MoveTag(Small) Pull(Ctr,Small) Run(Ctr,Small,0)", Some(MayWait)),
            ("MoveTag(Small) Save(Nerdctl,Small)", Some(MayWait)),
            ("Settle MoveTag(Small) Save(Nerdctl,Small)", Some(Works)),
            ("DeleteTag(Small) Pull(Cri,Small)", Some(Fails)),
            ("Run(Cri,Small,0)", None),
            ("Prune(Nerdctl) Save(Ctr,Small)", None),
        ] {
            let mut model = Model::default();
            let history = parse(&format!("Pull(Nerdctl,Small) {after_pull}")).unwrap();
            let promises: Vec<_> = history.into_iter().map(|step| model.take(step)).collect();
            assert_eq!(promises.last().unwrap().map(|expected| expected.promise), promise, "{after_pull}");
        }
    }
}
