//! Keeps a rollback from restoring a program that can no longer open its data.
//!
//! A new peer or snapshotter raises the `format` marker of its directory, and the earlier release then refuses to start. Lowering the
//! marker is safe only if no container reads data of the newer format, which setup cannot check, so such a daemon keeps its new files.

use std::fs;
use std::path::PathBuf;

use super::files::Journal;
use super::plan::Plan;

/// Each marker that existed before the setup: its daemon, path and content.
pub struct Markers(Vec<(&'static str, PathBuf, Vec<u8>)>);

impl Markers {
    pub fn read(plan: &Plan) -> Self {
        let directories =
            [("d7y-peer", &plan.peer.store.directory), ("d7y-snapshotter", &plan.snapshotter.root_directory)];
        let found = directories.into_iter().filter_map(|(daemon, directory)| {
            let path = directory.join("format");
            let content = fs::read(&path).ok()?;
            Some((daemon, path, content))
        });
        Self(found.collect())
    }

    /// Returns the daemons whose marker has risen, and takes their files and the shared ones out of the journal.
    pub fn keep_raised(&self, plan: &Plan, journal: &mut Journal) -> Vec<&'static str> {
        let raised = self.0.iter().filter(|(_, path, old)| fs::read(path).is_ok_and(|new| new != *old));
        let daemons: Vec<&'static str> = raised.map(|(daemon, _, _)| *daemon).collect();
        for edit in &plan.edits {
            if daemons.iter().any(|daemon| edit.service.as_deref().is_none_or(|service| service == *daemon)) {
                journal.keep(&edit.path);
            }
        }
        daemons
    }
}
