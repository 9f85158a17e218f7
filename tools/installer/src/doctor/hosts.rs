//! Whether the pulls of pods find the mirrors and CAs in containerd's `config_path`.

use std::path::{Path, PathBuf};

use super::check::{Check, Fix};
use crate::containerd::{self, Document, Layout, PROXY, Version, config_path, links, pulls};

const HOSTS: &str = "containerd.hosts";
/// The check of the links in containerd's `config_path`, which the node agent updates.
const REGISTRY_LINKS: &str = "containerd.links";

pub struct Hosts<'a> {
    pub version: Version,
    pub config: &'a Path,
    /// The output of `containerd config dump`.
    pub effective: &'a Document,
    pub layout: Option<&'a Layout>,
    /// The command that updates d7y's settings.
    pub install: Fix,
    /// The command that restarts containerd, if `config` has changed since its start.
    pub due_restart: Option<Fix>,
}

impl Hosts<'_> {
    /// Nothing unless the user's `config_path` has several directories.
    pub fn check(&self) -> Vec<Check> {
        let replaced = config_path::replaced(self.effective);
        let value = replaced.unwrap_or(config_path::in_effect(self.version, self.effective));
        let directories = config_path::directories(Path::new("/"), value);
        let has_settings = directories.iter().any(|directory| links::has_settings(directory));
        match replaced {
            Some(_) => self
                .links(&directories)
                .into_iter()
                .chain(has_settings.then(|| self.replaced(value)))
                .collect(),
            None => Vec::from_iter(self.ignored(value).filter(|_| has_settings)),
        }
    }

    fn ignored(&self, value: &str) -> Option<Check> {
        let uses_transfer = self.version >= pulls::TRANSFER_SINCE && pulls::bypass(self.effective).is_none();
        let first = config_path::first(value).filter(|first| uses_transfer && *first != value)?;
        let detail = format!(
            "pods' pulls ignore the mirrors and CAs in {value}, because containerd's transfer service needs a config_path with one directory"
        );
        let fix = self.file_for_the_user(value).map_or(self.install.clone(), |file| {
            let then = format!("move the other directories' settings there; {}", self.install);
            Fix::set(format!("config_path = {first:?}"), &file, then)
        });
        Some(Check::failed(HOSTS, detail, fix))
    }

    /// The file in which the user must change the value, because d7y cannot.
    fn file_for_the_user(&self, value: &str) -> Option<PathBuf> {
        let with_own_file = self.layout.filter(|layout| layout.drop_in.is_some() || layout.copy.is_some());
        let (config, drop_in, is_needed) = match with_own_file {
            // A later file overrides d7y's.
            Some(layout) => (
                &*layout.config,
                layout.drop_in.as_deref(),
                config_path::recorded(self.effective) == Some(value),
            ),
            // The user keeps d7y's settings in an import.
            None => {
                let main = Document::parse(&containerd::read(self.config).ok()??).ok()?;
                (self.config, None, main.get(PROXY).is_none() && self.effective.get(PROXY).is_some())
            }
        };
        is_needed.then(|| {
            config_path::beside(self.version, Path::new("/"), config, drop_in).1.unwrap_or(config.to_owned())
        })
    }

    fn replaced(&self, value: &str) -> Check {
        let Some(restart) = &self.due_restart else {
            return Check::ok(
                HOSTS,
                format!("containerd reads the first directory of {value}, where d7y links the others"),
            );
        };
        let detail = format!(
            "{} has changed since containerd started, so pods' pulls may still ignore the registry settings in {value}",
            self.config.display()
        );
        Check::warning(HOSTS, detail, restart.clone())
    }

    fn links(&self, directories: &[PathBuf]) -> Option<Check> {
        let changes = links::needed(directories, &[]);
        if let Some((path, target)) =
            changes.iter().find_map(|link| Some((&link.path, link.target.as_ref()?)))
        {
            let detail = format!(
                "pods' pulls ignore the registry settings in {}, because the link {} is missing",
                target.components().collect::<PathBuf>().display(),
                path.display()
            );
            return Some(Check::failed(REGISTRY_LINKS, detail, self.install.clone()));
        }
        let detail = format!("the link {} is out of date", changes.first()?.path.display());
        Some(Check::warning(REGISTRY_LINKS, detail, self.install.clone()))
    }
}
