//! A container that runs the probe.

use std::fs::{self, File};
use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};
use std::sync::mpsc::{Receiver, channel};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde::de::DeserializeOwned;

use d7y_rig::client::Wanted;
use d7y_rig::command::{run, tail};
use d7y_rig::node::Node;
use d7y_rig::places::make_dir;

/// The limit for one step.
const DEADLINE: Duration = Duration::from_secs(120);

/// The container has the machine's `/usr`, and a directory of the node at `/mnt`. It is created and started when it is first needed.
pub struct Container {
    node: Node,
    image: Wanted,
    id: String,
    exists: bool,
    task: Option<Task>,
}

struct Task {
    ctr: Child,
    lines: Receiver<String>,
    templates: Vec<String>,
}

impl Container {
    pub fn new(node: &Node, image: Wanted) -> Result<Self> {
        // The lab ends the containers whose control group has its name.
        let id = format!("{}-{}", node.namespace, node.host.name);
        let container = Self { node: node.of_pods(), image, id, exists: false, task: None };
        make_dir(container.shared())?;
        fs::write(container.shared().join("probe.py"), include_str!("probe.py"))?;
        Ok(container)
    }

    pub fn node(&self) -> &Node {
        &self.node
    }

    pub fn image(&self) -> &Wanted {
        &self.image
    }

    /// The directory that the container has at `/mnt`.
    pub fn shared(&self) -> PathBuf {
        self.node.host.dir.join("shared")
    }

    pub fn templates(&mut self) -> Result<Vec<String>> {
        Ok(self.task()?.templates.clone())
    }

    /// Has the probe perform one step.
    pub fn ask<T: DeserializeOwned>(&mut self, line: &str) -> Result<T> {
        let log = self.log();
        let task = self.task()?;
        task.send(line)?;
        task.receive(&log)
    }

    /// Reclaims all memory of the container's control group, which leaves the rest of the machine's caches alone.
    pub fn reclaim(&self) -> Result<()> {
        if self.task.is_none() {
            return Ok(());
        }
        let group = Path::new(&self.node.namespace).join(&self.id);
        let version_1 = Path::new("/sys/fs/cgroup/memory").join(&group).join("memory.force_empty");
        let written = match version_1.exists() {
            true => fs::write(version_1, "1"),
            false => fs::write(Path::new("/sys/fs/cgroup").join(group).join("memory.reclaim"), "1G"),
        };
        match written {
            // There was less to reclaim than was requested.
            Err(error) if error.kind() == std::io::ErrorKind::WouldBlock => Ok(()),
            written => written.context("failed to reclaim the container's memory"),
        }
    }

    pub fn stop(&mut self) -> Result<()> {
        let Some(mut task) = self.task.take() else { return Ok(()) };
        task.send("exit")?;
        ensure!(task.ctr.wait()?.success(), "ctr failed: {}", tail(&fs::read_to_string(self.log())?));
        Ok(())
    }

    pub fn remove(&mut self) -> Result<()> {
        self.stop()?;
        if std::mem::take(&mut self.exists) {
            run(&mut self.node.ctr(&["containers", "delete", &self.id]))?;
        }
        Ok(())
    }

    fn task(&mut self) -> Result<&mut Task> {
        let task = match self.task.take() {
            Some(task) => task,
            None => self.start()?,
        };
        Ok(self.task.insert(task))
    }

    fn start(&mut self) -> Result<Task> {
        if !std::mem::replace(&mut self.exists, true) {
            let mut create = self.node.ctr(&["containers", "create", "--snapshotter"]);
            create.arg(self.image.snapshotter.name());
            create.arg("--mount=type=bind,src=/usr,dst=/usr,options=rbind:ro");
            create.arg(format!("--mount=type=bind,src={},dst=/mnt,options=rbind", self.shared().display()));
            let reference = self.image.reference.to_string();
            run(create.args([reference.as_str(), &self.id, "/usr/bin/python3", "-I", "/mnt/probe.py"]))?;
        }
        let mut start = self.node.ctr(&["tasks", "start", "--fifo-dir"]);
        start.arg(self.node.host.dir.join("fifos")).arg(&self.id);
        let mut ctr =
            start.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(File::create(self.log())?).spawn()?;
        let (output, (sender, lines)) = (ctr.stdout.take().context("ctr has no output")?, channel());
        std::thread::spawn(move || {
            BufReader::new(output).lines().map_while(Result::ok).try_for_each(|line| sender.send(line))
        });
        let mut task = Task { ctr, lines, templates: Vec::new() };
        task.templates = task.receive(&self.log())?;
        Ok(task)
    }

    fn log(&self) -> PathBuf {
        self.node.host.dir.join("probe.log")
    }
}

impl Drop for Container {
    fn drop(&mut self) {
        let _ = run(&mut self.node.ctr(&["--timeout=60s", "tasks", "delete", "--force", &self.id]));
    }
}

impl Task {
    fn send(&mut self, line: &str) -> Result<()> {
        let input = self.ctr.stdin.as_mut().context("ctr has no input")?;
        Ok(input.write_all(format!("{line}\n").as_bytes())?)
    }

    fn receive<T: DeserializeOwned>(&self, log: &Path) -> Result<T> {
        let line = self.lines.recv_timeout(DEADLINE).with_context(|| {
            format!("the probe did not answer: {}", tail(&fs::read_to_string(log).unwrap_or_default()))
        })?;
        serde_json::from_str(&line).with_context(|| format!("the probe answered {line:?}"))
    }
}

impl Drop for Task {
    fn drop(&mut self) {
        let _ = (self.ctr.kill(), self.ctr.wait());
    }
}
