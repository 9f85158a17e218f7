//! Adds the pod's peer to containerd's registry settings, and removes it.
//!
//! The pod sees only containerd's configuration directory and the directories of `--mirror-certs`, each at its path on the host.

use std::cell::RefCell;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};
use d7y_chassis::durable::{self, Readers};
use serde_json::Value;
use toml_edit::{Array, DocumentMut, Item, TableLike};

use super::AT;
use crate::containerd::{Document, Registries, Version, imports, read, replace};
use crate::mirror::certs;

pub struct Entry {
    /// Not empty.
    writable: Vec<PathBuf>,
    /// The peer's `origin.certsDirectory`.
    of_peer: PathBuf,
    /// containerd's [`imports::default_pattern`]. It depends on the version, which the pod learns only from its Node.
    default_imports: RefCell<Option<PathBuf>>,
}

/// What is known about containerd once the entry is written.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Findings {
    /// `None` if containerd's configuration cannot be read.
    pub config: Option<Registries>,
    /// Registries for which containerd does not read the entry.
    pub bypassing: Vec<String>,
}

/// The wanted content of one `hosts.toml`.
struct Plan {
    file: PathBuf,
    text: String,
    findings: Findings,
}

impl Entry {
    /// Returns `None` if there is no directory to write to.
    pub fn new(writable: Vec<PathBuf>, of_peer: PathBuf) -> Option<Self> {
        (!writable.is_empty()).then_some(Self { writable, of_peer, default_imports: RefCell::default() })
    }

    /// Notes containerd's version. `root` is `/` except in tests.
    pub fn note_node(&self, node: &Value, root: &Path) {
        let runtime = node["status"]["nodeInfo"]["containerRuntimeVersion"].as_str().unwrap_or_default();
        let version = runtime.strip_prefix("containerd://").and_then(|text| text.parse::<Version>().ok());
        *self.default_imports.borrow_mut() = version.and_then(|it| imports::default_pattern(it, root));
    }

    /// Writes the entry where it belongs now, and removes it elsewhere. After an error there is no entry.
    pub fn add(&self) -> Result<Findings> {
        let added = self.prepare().and_then(|Plan { file, text, findings }| {
            self.remove_except(Some(&file))?;
            write(&file, &text)?;
            Ok(findings)
        });
        added.or_else(|error| self.remove().and(Err(error)))
    }

    pub fn remove(&self) -> Result<()> {
        self.remove_except(None)
    }

    /// Gives the peer the node's settings before it starts. An error is left for [`Self::add`] to report.
    pub fn configure_peer(&self) {
        drop(self.prepare());
    }

    fn prepare(&self) -> Result<Plan> {
        let main = self.writable.first().map(|first| first.with_file_name("config.toml"));
        let config = main.and_then(|main| read_config(&main, self.default_imports.borrow().clone()));
        let configured =
            config.as_ref().map(|config| &config.directories[..]).filter(|path| !path.is_empty());
        let directories = configured.unwrap_or_else(|| certs::assumed(&self.writable));
        let place = certs::place(directories, AT).context("no directory to write to")?;
        let earlier = directories.iter().map(PathBuf::as_path).take_while(|directory| *directory != place);
        earlier.chain([place]).try_for_each(ensure_visible)?;
        if !self.writable.iter().any(|directory| directory == place) {
            let wanted = std::env::join_paths(directories)?;
            bail!(
                "containerd's config_path is {wanted:?}; set the chart's value mirror.certsDirectory to that"
            );
        }
        let file = certs::file(place);
        let text = read(&file).and_then(|old| certs::with(&old.unwrap_or_default(), &file, AT));
        let text = text.and_then(|text| self.copy_to_peer(&file, &text).map(|()| text));
        let text = text.with_context(|| file.display().to_string())?;
        let bypassing = certs::bypassing(directories, place, AT);
        Ok(Plan { file, text, findings: Findings { config, bypassing } })
    }

    fn remove_except(&self, kept: Option<&Path>) -> Result<()> {
        let files = self.writable.iter().map(|directory| certs::file(directory));
        let remove = |file: PathBuf| match read(&file) {
            Ok(Some(text)) => write(&file, &certs::without(&text, AT)),
            // The entry is never added to a file that cannot be read.
            Ok(None) | Err(_) => Ok(()),
        };
        // One failure must not leave the entry in the other directories.
        let results: Vec<_> = files.filter(|file| Some(&**file) != kept).map(remove).collect();
        results.into_iter().collect()
    }

    /// The peer must use the hosts that containerd would have used, such as a company's own mirror, and it cannot see the node's files.
    fn copy_to_peer(&self, file: &Path, text: &str) -> Result<()> {
        let copy = certs::file(&self.of_peer);
        let mut document: DocumentMut = text.parse()?;
        let mut authorities = Vec::new();
        take_authorities(document.as_table_mut(), &mut authorities)?;
        let hosts = document.get_mut("host").and_then(Item::as_table_like_mut);
        for host in
            hosts.into_iter().flat_map(|hosts| hosts.iter_mut()).filter_map(|host| host.1.as_table_like_mut())
        {
            take_authorities(host, &mut authorities)?;
        }
        for (number, name) in authorities.iter().enumerate() {
            let source = file.with_file_name("").join(name);
            let pem = std::fs::read(&source).with_context(|| {
                format!("the pod cannot read the CA {}; move it beside this file", source.display())
            })?;
            share(&copy.with_file_name(authority_name(number)), &pem)?;
        }
        share(&copy, document.to_string().as_bytes())
    }
}

/// The registry settings in containerd's configuration file and its imports.
fn read_config(file: &Path, default_imports: Option<PathBuf>) -> Option<Registries> {
    let text = read(file).ok()?;
    let main = Document::parse(text.as_deref().unwrap_or_default()).ok()?;
    let imports = imports::list(file, &main, default_imports);
    let mut config = Registries::of(&main);
    for imported in imports.iter().map(|import| Registries::of(&import.document)) {
        config.in_the_file |= imported.in_the_file;
        if !imported.directories.is_empty() {
            config.directories = imported.directories;
        }
    }
    (text.is_some() || !imports.is_empty()).then_some(config)
}

/// A link that leads out of the pod's mounts looks like a missing file here, but containerd reads the settings behind it.
fn ensure_visible(directory: &Path) -> Result<()> {
    for link in certs::file(directory).ancestors().take(2).filter(|path| !path.exists()) {
        if let Ok(target) = std::fs::read_link(link) {
            bail!(
                "{} is a symbolic link to {}, which the pod cannot see; replace the link with a copy of its target",
                link.display(),
                target.display()
            );
        }
    }
    Ok(())
}

/// Appends a host's CA files to `authorities`, and gives the host the names of their copies.
fn take_authorities(host: &mut dyn TableLike, authorities: &mut Vec<String>) -> Result<()> {
    ensure!(
        !host.contains_key("client") && !host.contains_key("header"),
        "it has a client certificate or headers, which the pod's peer does not get; move them to their registry's own directory"
    );
    let Some(files) = host.get_mut("ca") else { return Ok(()) };
    let several = files.as_array().into_iter().flatten().filter_map(toml_edit::Value::as_str);
    let first = authorities.len();
    authorities.extend(files.as_str().into_iter().chain(several).map(str::to_owned));
    *files = toml_edit::value((first..authorities.len()).map(authority_name).collect::<Array>());
    Ok(())
}

fn authority_name(number: usize) -> String {
    format!("ca-{number}.crt")
}

/// Writes a file for the peer, which runs as another user.
fn share(file: &Path, content: &[u8]) -> Result<()> {
    if std::fs::read(file).is_ok_and(|old| old == content) {
        return Ok(());
    }
    let written = std::fs::create_dir_all(file.with_file_name(""));
    let written = written.and_then(|()| durable::replace(file, content, Readers::All));
    written.with_context(|| format!("cannot write {}", file.display()))
}

/// An empty text removes the file. A link stays a link, and keeps its target.
fn write(file: &Path, text: &str) -> Result<()> {
    if read(file)?.unwrap_or_default() == text {
        return Ok(());
    }
    let target = crate::containerd::file_to_replace(file)?;
    let written = match text.is_empty() && !file.is_symlink() {
        true => std::fs::remove_file(&target).map_err(Into::into),
        false => replace(&target, text),
    };
    certs::remove_empty_directory(file);
    written.with_context(|| format!("cannot write {}", file.display()))?;
    eprintln!(
        "d7y: {} the mirror in {}",
        if text.contains(AT) { "listed" } else { "no longer lists" },
        file.display()
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Names and contents.
    type Files<'a> = [(&'a str, &'a str)];

    /// A node with these files, in which `@` is the node's directory and `-> ` begins a link. The pod may write to `a` and `b`.
    fn node(files: &Files<'_>) -> (tempfile::TempDir, Entry) {
        let root = tempfile::tempdir().unwrap();
        for (name, text) in files {
            let (file, text) = (root.path().join(name), text.replace('@', root.path().to_str().unwrap()));
            std::fs::create_dir_all(file.parent().unwrap()).unwrap();
            match text.strip_prefix("-> ") {
                Some(target) => std::os::unix::fs::symlink(target, file).unwrap(),
                None => replace(&file, &text).unwrap(),
            }
        }
        let entry = Entry::new(vec![root.path().join("a"), root.path().join("b")], root.path().join("peer"));
        (root, entry.unwrap())
    }

    fn config(path: &str) -> String {
        format!("[plugins.'io.containerd.grpc.v1.cri'.registry]\nconfig_path = '{path}'\n")
    }

    #[test]
    fn entry_goes_where_it_hides_nothing() {
        let (one, both, unseen) = (config("@/a"), config("@/a:@/b"), config("@/a:@/c"));
        let (own, left) =
            ("server = 'https://s'\n", certs::with("", Path::new("/nonexistent/x"), AT).unwrap());
        let table: [(&Files<'_>, Result<&str, &str>); 18] = [
            (&[], Ok("a")),
            (&[("b/r.example/ca.crt", "")], Ok("b")),
            (&[("config.toml", &one), ("b/r.example/ca.crt", "")], Ok("a")),
            (&[("config.toml", &both)], Ok("b")),
            (&[("config.toml", &both), ("a/_default/hosts.toml", &left)], Ok("b")),
            (&[("config.toml", &both), ("a/_default/hosts.toml", own)], Ok("a")),
            (&[("config.toml", "imports = ['d/*.toml']"), ("d/1.toml", &one), ("d/2.toml", &both)], Ok("b")),
            (&[("config.toml", &unseen), ("a/_default/hosts.toml", &left)], Err("mirror.certsDirectory")),
            (&[("a/_default/hosts.toml", "server = \n")], Err("not valid TOML")),
            (&[("a/_default/hosts.toml", "ca = '/nonexistent/ca.crt'\n")], Err("cannot read the CA")),
            (&[("a/_default/node.cert", ""), ("a/_default/node.key", "")], Err("client certificate")),
            (&[("a/_default/hosts.toml", "-> @/unseen")], Err("symbolic link")),
            (&[("a/_default", "-> @/unseen")], Err("symbolic link")),
            (&[("config.toml", &both), ("a/_default/hosts.toml", "-> @/unseen")], Err("symbolic link")),
            (&[("config.toml", &both), ("a/_default", "-> @/unseen")], Err("symbolic link")),
            (&[("a/_default/hosts.toml", own), ("b/_default", "-> @/unseen")], Ok("a")),
            (&[("a/_default/hosts.toml", "-> ../own"), ("a/own", own)], Ok("a")),
            (&[("a/_default/hosts.toml", "-> ../own"), ("a/own", "")], Ok("a")),
        ];
        for (files, expected) in table {
            let (root, entry) = node(files);
            let listed = || {
                let text =
                    |name: &str| read(&certs::file(&root.path().join(name))).unwrap().unwrap_or_default();
                ["a", "b"].into_iter().filter(|name| text(name).contains(AT)).collect::<String>()
            };
            let error = entry.add().err().map(|error| format!("{error:#}")).unwrap_or_default();
            assert!(error.contains(expected.err().unwrap_or_default()), "{files:?}: {error}");
            assert_eq!(listed(), expected.unwrap_or_default(), "{files:?}: {error}");
            entry.remove().unwrap();
            assert_eq!(listed(), "", "{files:?}");
            assert!(!root.path().join("b/_default").exists());
            for (name, text) in files.iter().filter(|(_, text)| *text != left) {
                let kind = root.path().join(name).symlink_metadata().map(|file| file.is_symlink());
                assert_eq!(kind.ok(), Some(text.starts_with("-> ")), "{files:?}: {name}");
            }
        }
    }

    #[test]
    fn entry_follows_conf_d_where_containerd_loads_it() {
        let (one, other) = (config("@/a"), config("@/b"));
        let closed = format!("imports = []\n{one}");
        for (version, main, expected) in [
            ("2.4.4", Some(&one), "b"),
            ("2.3.9", None, "b"),
            ("2.4.4", Some(&closed), "a"),
            ("2.4.3", Some(&one), "a"),
        ] {
            let mut files = vec![("etc/containerd/conf.d/registries.toml", other.as_str())];
            files.extend(main.map(|text| ("config.toml", text.as_str())));
            let (root, entry) = node(&files);
            let info = serde_json::json!({ "containerRuntimeVersion": format!("containerd://{version}") });
            entry.note_node(&serde_json::json!({ "status": { "nodeInfo": info } }), root.path());
            entry.add().unwrap();
            let listed = ["a", "b"].into_iter().filter(|name| certs::file(&root.path().join(name)).exists());
            assert_eq!(listed.collect::<String>(), expected, "{version}: {main:?}");
        }
    }

    #[test]
    fn peer_gets_the_nodes_default_hosts_with_their_authorities() {
        let own = "ca = 'one.pem'\n[host.'https://company.example']\nca = ['@/two.pem']\n";
        let (root, entry) =
            node(&[("a/_default/hosts.toml", own), ("a/_default/one.pem", "1"), ("two.pem", "2")]);
        entry.configure_peer();
        let copy =
            |name: &str| std::fs::read_to_string(root.path().join("peer/_default").join(name)).unwrap();
        let hosts: DocumentMut = copy("hosts.toml").parse().unwrap();
        let authorities = [&hosts["ca"][0], &hosts["host"]["https://company.example"]["ca"][0]];
        assert_eq!(authorities.map(|name| copy(name.as_str().unwrap())), ["1", "2"]);
    }
}
