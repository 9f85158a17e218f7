//! Carries out operations on one node with nerdctl, ctr and the CRI, and returns what they show.
//!
//! An operation that has failed can be repeated.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};

use super::model::{Container, Model, Namespace, State};
use super::site::LOGINS;
use super::step::{Health, Name, Slot, Step, Tool};
use super::stock::{LOG, Stock, TAG, list_files};
use d7y_rig::client::{CRI_NAMESPACE, Client, Cri, Nerdctl, PAUSE, Reference, Started, Wanted};
use d7y_rig::command::{command, output_within};
use d7y_rig::lab::Lab;
use d7y_rig::node::{Node, Snapshotter};
use d7y_rig::registry::Second;

/// Most polls start a process.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// What the operators of both nodes use.
pub struct Shared<'a> {
    pub lab: &'a Lab,
    pub stock: &'a Stock,
    pub nerdctl: Nerdctl,
    pub registry: String,
    pub second: Second,
    /// The limit for one command.
    pub deadline: Duration,
}

pub struct Operator<'a> {
    shared: &'a Shared<'a>,
    node: Node,
    snapshotter: Snapshotter,
    /// containerd's ids of the containers.
    ids: BTreeMap<Slot, String>,
    pods: BTreeMap<Slot, Started>,
}

impl<'a> Operator<'a> {
    /// Pulls the pause image, as a node does when it joins a cluster.
    pub fn new(shared: &'a Shared<'a>, node: &Node, snapshotter: Snapshotter) -> Result<Self> {
        let reference = format!("{}/{}:{}", shared.registry, PAUSE.0, PAUSE.1).parse()?;
        Cri::default().pull(node, &Wanted { reference, snapshotter })?;
        Ok(Self { shared, node: node.clone(), snapshotter, ids: BTreeMap::new(), pods: BTreeMap::new() })
    }

    /// `model` is the state before the step.
    pub fn perform(&mut self, step: Step, model: &Model) -> Result<String> {
        match step {
            Step::Run(tool, name, slot) => self.run(tool, name, slot, model)?,
            Step::Read(slot, extent) => return self.finish(&list_files(&self.rootfs(slot, model), extent)),
            Step::Write(slot) => {
                let file = self.rootfs(slot, model).join(LOG);
                self.finish(command("sh", ["-c", "echo written >> \"$0\""]).arg(file))?;
            }
            Step::Stop(slot)
            | Step::Start(slot)
            | Step::Pause(slot)
            | Step::Resume(slot)
            | Step::Remove(slot) => {
                self.control(step, slot, model)?;
            }
            Step::Save(tool, name) => return self.save(tool, name),
            Step::Push(tool, name) => return self.push(tool, name),
            Step::Clear => self.clear(model)?,
            _ => self.change_images(step, model)?,
        }
        Ok(String::new())
    }

    /// Lists the tags with their images, and the states of the tasks.
    pub fn inventory(&self) -> Result<String> {
        let mut lines = Vec::new();
        for namespace in [Namespace::User, Namespace::Kubernetes] {
            for row in self.ctr(namespace, &["images", "ls"])?.lines() {
                if let [name, _, digest, ..] = row.split_whitespace().collect::<Vec<_>>()[..]
                    && name.ends_with(TAG)
                {
                    let name = name.rsplit('/').next().unwrap_or(name);
                    lines.push(format!("{namespace:?} {name} is {}", self.shared.stock.label(digest)));
                }
            }
            let tasks = self.ctr(namespace, &["tasks", "ls"])?;
            for (slot, id) in &self.ids {
                let row = tasks.lines().find(|row| row.starts_with(id.as_str()) && !row.contains("STOPPED"));
                let state = row.and_then(|row| row.split_whitespace().last());
                lines.extend(state.map(|state| format!("container {slot} is {state}")));
            }
        }
        Ok(lines.join("\n"))
    }

    pub fn ctr(&self, namespace: Namespace, words: &[&str]) -> Result<String> {
        self.finish(&self.node.ctr(&[&["--namespace", self.namespace(namespace)], words].concat()))
    }

    /// Runs a command of d7y that reads the daemons' configuration.
    pub fn d7y(&self, words: &[&str]) -> Result<String> {
        let (mut d7y, dir) =
            (self.node.host.command(self.shared.lab.places.daemon("d7y")?), &self.node.host.dir);
        d7y.args(words).arg("--peer").arg(dir.join("d7y-peer.yaml"));
        self.finish(d7y.arg("--snapshotter").arg(dir.join("d7y-snapshotter.yaml")))
    }

    /// Ends the leases of interrupted pulls, as a day would, and runs containerd's garbage collector.
    pub fn collect_garbage(&self) -> Result<()> {
        for namespace in [Namespace::User, Namespace::Kubernetes] {
            self.ctr(namespace, &["leases", "create", "--id", "collect"])?;
            let leases = self.ctr(namespace, &["leases", "ls", "-q"])?;
            let of_clients: Vec<_> = leases.lines().filter(|lease| !lease.starts_with("d7y")).collect();
            self.ctr(namespace, &[&["leases", "rm", "--sync"], &of_clients[..]].concat())?;
        }
        Ok(())
    }

    fn change_images(&self, step: Step, model: &Model) -> Result<()> {
        let reference = |name| self.reference(name).to_string();
        match step {
            Step::Pull(tool, name) => self.pull(tool, name, model, self.shared.deadline),
            Step::Cancel(tool, name, after) => {
                // It may also finish first.
                let _ = self.pull(tool, name, model, Duration::from_millis(after.into()));
                self.pull(tool, name, model, self.shared.deadline)
            }
            Step::RemoveImage(Tool::Nerdctl, name) => self.nerdctl(&["rmi", &reference(name)]).map(drop),
            Step::RemoveImage(Tool::Ctr, name) => {
                self.ctr(Namespace::User, &["images", "rm", "--sync", &reference(name)]).map(drop)
            }
            Step::RemoveImage(Tool::Cri, name) => self.cri(model).remove_image(&self.node, &reference(name)),
            Step::Prune(Tool::Cri) => self.prune_for_kubelet(model),
            Step::Prune(_) => self.nerdctl(&["image", "prune", "--all", "--force"]).map(drop),
            Step::Tag(Tool::Nerdctl, from, to) => {
                self.nerdctl(&["tag", &reference(from), &reference(to)]).map(drop)
            }
            Step::Tag(_, from, to) => self
                .ctr(Namespace::User, &["images", "tag", "--force", &reference(from), &reference(to)])
                .map(drop),
            Step::Commit(slot, copy) => {
                self.nerdctl(&["commit", &self.ids[&slot], &reference(copy)]).map(drop)
            }
            Step::Load(tool, name) => self.load(tool, name, model),
            Step::Switch if self.snapshotter == Snapshotter::D7y => {
                let mut d7y = self.node.host.command(self.shared.lab.places.daemon("d7y")?);
                d7y.args(["containerd", "repair", "--config"]).arg(self.node.config_file());
                d7y.arg("--containerd").arg(self.node.program()).arg("--address").arg(self.node.socket());
                self.finish(&d7y).map(drop)
            }
            Step::Switch => Ok(()),
            _ => bail!("{step} is not an operation"),
        }
    }

    fn pull(&self, tool: Tool, name: Name, model: &Model, limit: Duration) -> Result<()> {
        let (wanted, snapshotter) = (self.wanted(name), self.snapshotter.name());
        let reference = wanted.reference.to_string();
        let pull = match tool {
            Tool::Cri => return Cri { deadline: Some(limit), ..self.cri(model) }.pull(&self.node, &wanted),
            Tool::Nerdctl => self.nerdctl_command(&["pull", "--quiet", &reference]),
            Tool::Ctr => {
                self.node.ctr(&["images", "pull", "--plain-http", "--snapshotter", snapshotter, &reference])
            }
        };
        output_within(&pull, limit).map(drop)
    }

    /// Writes a blob into containerd's content store.
    pub fn add_blob(&self, namespace: Namespace, digest: &str, file: &Path) -> Result<()> {
        let words = [
            "--namespace",
            self.namespace(namespace),
            "content",
            "ingest",
            "--expected-digest",
            digest,
            digest,
        ];
        let (ingest, mut shell) = (self.node.ctr(&words), command("sh", ["-c", "\"$@\" < \"$0\""]));
        self.finish(shell.arg(file).arg(ingest.get_program()).args(ingest.get_args())).map(drop)
    }

    /// Removes the images of Kubernetes that no pod uses.
    fn prune_for_kubelet(&self, model: &Model) -> Result<()> {
        let (cri, stock) = (self.cri(model), self.shared.stock);
        let used = model.versions_of_pods().into_iter().map(|version| stock.image(version));
        let used = used.chain([&stock.pause]).map(|image| image.id()).collect::<Result<Vec<_>>>()?;
        let mut unused = cri.images(&self.node)?.into_iter().filter(|image| !used.contains(&image.id));
        unused.try_for_each(|image| cri.remove_image(&self.node, &image.id))
    }

    fn load(&self, tool: Tool, name: Name, model: &Model) -> Result<()> {
        let (dir, reference) = (self.scratch()?, self.reference(name).to_string());
        let (stock, version) = (self.shared.stock, model.archived(tool, name));
        let file = stock.archive(version, &reference, dir.path())?.display().to_string();
        if tool == Tool::Nerdctl {
            return self.nerdctl(&["load", "--quiet", "--input", &file]).map(drop);
        }
        let is_switched = tool == Tool::Cri && model.is_switched;
        let snapshotter = if is_switched { Snapshotter::Overlayfs } else { self.snapshotter };
        self.ctr(tool.namespace(), &["images", "import", "--snapshotter", snapshotter.name(), &file])?;
        // The CRI plugin learns of the image from an event.
        poll(self.shared.deadline, || {
            let images = self.cri(model).images(&self.node)?;
            let is_listed = images.iter().any(|image| image.repo_tags.contains(&reference));
            ensure!(tool != Tool::Cri || is_listed, "the CRI plugin does not list {reference}");
            Ok(())
        })
    }

    fn save(&self, tool: Tool, name: Name) -> Result<String> {
        let (dir, reference) = (self.scratch()?, self.reference(name).to_string());
        let file = dir.path().join("saved.tar");
        if tool == Tool::Cri && self.snapshotter == Snapshotter::D7y {
            self.d7y(&["image", "fetch", "-n", CRI_NAMESPACE, &reference])?;
        }
        match tool {
            Tool::Nerdctl => self.nerdctl(&["save", "--output", &file.to_string_lossy(), &reference]),
            // As the manual recommends. Without `--local`, ctr can exit with 0 before it has written all of the archive, on any node.
            _ if self.node.has_containerd_2() => self
                .ctr(tool.namespace(), &["images", "export", "--local", &file.to_string_lossy(), &reference]),
            _ => self.ctr(tool.namespace(), &["images", "export", &file.to_string_lossy(), &reference]),
        }?;
        // The command has exited with 0, so a damaged archive is a result and not a failure.
        Ok(self.shared.stock.describe_archive(&file, dir.path()).unwrap_or_else(|error| format!("{error:#}")))
    }

    fn push(&self, tool: Tool, name: Name) -> Result<String> {
        let (dir, reference, second) = (self.scratch()?, self.reference(name), &self.shared.second);
        match tool {
            Tool::Nerdctl => self.nerdctl(&["push", "--quiet", &reference.to_string()]),
            _ => self.ctr(Namespace::User, &["images", "push", "--plain-http", &reference.to_string()]),
        }?;
        let described = second.tagged(&reference.repository, TAG).and_then(|digest| {
            self.shared.stock.describe(&digest, &|blob| second.blob_file(blob), dir.path())
        });
        Ok(described.unwrap_or_else(|error| format!("{error:#}")))
    }

    fn run(&mut self, tool: Tool, name: Name, slot: Slot, model: &Model) -> Result<()> {
        // runc's state and the control groups of both nodes are on one machine.
        let (label, wanted) = (format!("{}-{slot}", self.node.host.name), self.wanted(name));
        let (reference, snapshotter) = (wanted.reference.to_string(), self.snapshotter.name());
        let started = match tool {
            Tool::Cri => {
                self.pods.remove(&slot);
                let pod =
                    Cri { if_not_present: true, ..self.cri(model) }.start(&self.node, &wanted, &label)?;
                Ok(self.pods.entry(slot).or_insert(pod).id.clone())
            }
            Tool::Nerdctl => {
                self.nerdctl(&["run", "-d", "--pull=never", "--net=host", "--name", &label, &reference])
            }
            Tool::Ctr => {
                let run = ["run", "-d", "--null-io", "--snapshotter", snapshotter, &reference, &label];
                self.ctr(Namespace::User, &run).map(|_| label.clone())
            }
        };
        let id = started.inspect_err(|_| drop(self.remove(tool, &label)))?;
        self.ids.insert(slot, id.trim().to_owned());
        Ok(())
    }

    fn control(&mut self, step: Step, slot: Slot, model: &Model) -> Result<()> {
        let Container { tool, name, .. } = model.containers[&slot];
        let id = self.ids[&slot].clone();
        let (by_nerdctl, by_ctr): (&[&str], &[&str]) = match step {
            Step::Start(_) if tool == Tool::Cri => return self.run(tool, name, slot, model),
            Step::Stop(_) if tool == Tool::Cri => return self.cri(model).stop(&self.node, &id),
            Step::Stop(_) => (&["stop", "--time=0"], &["tasks", "rm", "--force"]),
            Step::Start(_) => (&["start"], &["tasks", "start", "-d", "--null-io"]),
            Step::Pause(_) => (&["pause"], &["tasks", "pause"]),
            Step::Resume(_) => (&["unpause"], &["tasks", "resume"]),
            _ => {
                self.ids.remove(&slot);
                return self.pods.remove(&slot).map_or_else(|| self.remove(tool, &id), |_ended| Ok(()));
            }
        };
        match tool {
            Tool::Nerdctl => self.nerdctl(&[by_nerdctl, &[&id]].concat()),
            _ => self.ctr(tool.namespace(), &[by_ctr, &[&id]].concat()),
        }
        .map(drop)
    }

    fn remove(&self, tool: Tool, id: &str) -> Result<()> {
        if tool == Tool::Nerdctl {
            return self.nerdctl(&["rm", "--force", id]).map(drop);
        }
        // A stopped container has no task.
        let _ = self.ctr(Namespace::User, &["tasks", "rm", "--force", id]);
        self.ctr(Namespace::User, &["containers", "rm", id]).map(drop)
    }

    fn clear(&mut self, model: &Model) -> Result<()> {
        for (slot, container) in &model.containers {
            if container.state == State::Paused {
                self.control(Step::Resume(*slot), *slot, model)?;
            }
            self.control(Step::Remove(*slot), *slot, model)?;
        }
        for image in self.cri(model).images(&self.node)? {
            self.cri(model).remove_image(&self.node, &image.id)?;
        }
        for namespace in [Namespace::User, Namespace::Kubernetes] {
            for name in self.ctr(namespace, &["images", "ls", "-q"])?.lines() {
                self.ctr(namespace, &["images", "rm", name])?;
            }
        }
        self.collect_garbage()
    }

    fn rootfs(&self, slot: Slot, model: &Model) -> PathBuf {
        self.node.rootfs_in(self.namespace(model.containers[&slot].tool.namespace()), &self.ids[&slot])
    }

    /// Each node pushes to repositories of its own, so that each has to upload every blob.
    fn reference(&self, name: Name) -> Reference {
        let (registry, repository) = match name.is_copy() {
            true => (
                self.shared.second.address.to_string(),
                format!("{}/{}", self.node.host.name, name.repository()),
            ),
            false => (self.shared.registry.clone(), name.repository()),
        };
        Reference { registry, repository, tag: TAG.into() }
    }

    fn wanted(&self, name: Name) -> Wanted {
        Wanted { reference: self.reference(name), snapshotter: self.snapshotter }
    }

    fn cri(&self, model: &Model) -> Cri {
        let (login, _) = LOGINS[usize::from(model.faults.registry == Health::LoginEnded)];
        Cri { secret: Some(login), deadline: Some(self.shared.deadline), ..Cri::default() }
    }

    fn namespace(&self, namespace: Namespace) -> &str {
        if namespace == Namespace::User { &self.node.namespace } else { CRI_NAMESPACE }
    }

    fn nerdctl(&self, words: &[&str]) -> Result<String> {
        self.finish(&self.nerdctl_command(words))
    }

    fn nerdctl_command(&self, words: &[&str]) -> Command {
        let mut nerdctl = self.shared.nerdctl.command(&self.node);
        nerdctl.args(["--snapshotter", self.snapshotter.name()]).args(words);
        nerdctl
    }

    fn finish(&self, command: &Command) -> Result<String> {
        output_within(command, self.shared.deadline)
    }

    /// A directory outside the node's disk, which may be full.
    fn scratch(&self) -> Result<tempfile::TempDir> {
        tempfile::tempdir_in(self.shared.lab.dir()).context("failed to create a directory in the lab")
    }
}

/// Repeats an attempt until it succeeds. After `limit`, returns its last error.
pub fn poll<T>(limit: Duration, mut attempt: impl FnMut() -> Result<T>) -> Result<T> {
    let deadline = Instant::now() + limit;
    loop {
        match attempt() {
            Err(_) if Instant::now() < deadline => std::thread::sleep(POLL_INTERVAL),
            result => return result,
        }
    }
}
