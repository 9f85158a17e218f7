//! The stanza in containerd's file: everything else kept, the old file kept beside it, tried before it counts.

use std::fs::{self, File, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail, ensure};

use super::config_path::{self, Files};
use super::document::{Change, Document};
use super::imports::{self, Import};
use super::links::{self, Link};
use super::mounts::is_read_only;
use super::stanza::{self, NAME, Stanza};

pub const DEFAULT_CONFIG: &str = "/etc/containerd/config.toml";
/// The largest file that is taken for a configuration, in bytes.
const MAX_FILE_BYTES: u64 = 1 << 20;
/// Mode of a file that was not there before.
const NEW_FILE_MODE: u32 = 0o644;
/// The backups of imported files are beside the main file, where no pattern of imports matches them.
const IMPORT_BACKUP: &str = "import-";
const BACKUP: &str = ".before-d7y";

pub struct Installation {
    pub stanza: Stanza,
    /// The directories of `config_path` are below it. It is `/` except in tests.
    pub root: PathBuf,
    pub path: PathBuf,
    /// The containerd that must accept the new file before it replaces the old one.
    pub checked_by: Option<PathBuf>,
    /// A file for another host must not change the links in this host's default directories.
    pub is_for_this_host: bool,
}

pub enum Outcome {
    AlreadyThere,
    Would(Vec<Change>),
    Written { changes: Vec<Change>, backup: Option<PathBuf> },
}

/// A new file that containerd has accepted, not yet in place.
pub struct Prepared {
    path: PathBuf,
    old: Option<String>,
    document: Document,
    /// The imported files that change too.
    imports: Vec<Import>,
    links: Vec<Link>,
    /// The directory that containerd measures, and what lies on the disk that is to be measured.
    image_fs: Option<(PathBuf, PathBuf)>,
}

impl Installation {
    pub fn prepare(mut self) -> Result<Prepared> {
        let path = file_to_replace(&self.path)?;
        let old = read(&path)?;
        let mut document = Document::parse(old.as_deref().unwrap_or_default())
            .context("containerd's configuration is not valid TOML")?;
        let effective = self.checked_by.as_ref().and_then(|program| dump(program, &path).ok());
        self.stanza = self.stanza.beside(effective.as_ref().unwrap_or(&document));
        let is_complete = old.is_some() && effective.as_ref().is_some_and(|effective| self.is_in(effective));
        if !is_complete {
            self.stanza.apply(&mut document)?;
        }
        let mut imports = self.imports(&document);
        // A user who keeps d7y's settings in an import also sets `config_path` by hand.
        let narrow = self.stanza.uses_transfer_service() && document.get(stanza::PROXY).is_some();
        let links =
            self.edit_config_path((&mut document, &mut imports), &path, effective.as_ref(), narrow)?;
        if !is_complete && let Some(mut import) = overriding(&self.stanza, &self.path, &document) {
            self.stanza.select(&mut import.document)?;
            imports.push(import);
        }
        imports.retain(|import| !import.document.changes().is_empty());
        let needs_check = !is_complete || !document.changes().is_empty();
        if needs_check && let Some(program) = &self.checked_by {
            let effective = check(program, &path, &document.to_string())?;
            // containerd has read the import as it is now.
            if imports.is_empty() || self.stanza.is_2() {
                in_effect(&effective, &self.imports(&document))?;
            }
        }
        let image_fs = self.stanza.image_fs_directory(&document).zip(Some(self.stanza.root().to_owned()));
        Ok(Prepared { path, old, document, imports, links, image_fs })
    }

    /// The same for the file without the stanza. With `keep_plugin`, existing containers can still use d7y.
    pub fn prepare_undo(self, keep_plugin: bool) -> Result<Prepared> {
        let path = fs::canonicalize(&self.path).unwrap_or_else(|_| self.path.clone());
        let old = read(&path)?;
        let mut document = Document::parse(old.as_deref().unwrap_or_default())
            .context("containerd's configuration is not valid TOML")?;
        let mut imports = self.imports(&document);
        let links = self.edit_config_path((&mut document, &mut imports), &path, None, false)?;
        match (keep_plugin, document.get(stanza::PROXY).is_some()) {
            (false, _) => stanza::take_out(&mut document, &last_without_stanza(&path))?,
            (true, true) => stanza::deselect(&mut document, &last_without_stanza(&path))?,
            // The distribution has rewritten the file.
            (true, false) => {
                self.stanza.apply(&mut document)?;
                stanza::deselect(&mut document, &Document::parse(old.as_deref().unwrap_or_default())?)?;
            }
        }
        let is_selected_by_import = imports.iter().any(|import| selects_d7y(&import.document));
        for import in imports.iter_mut().filter(|import| selects_d7y(&import.document)) {
            // A file that was written after d7y's installation has copied the setting from the main file.
            let backup = import_backup(&path, import);
            let before = if existing_backups(&backup).is_empty() { &path } else { &backup };
            stanza::deselect(&mut import.document, &last_without_stanza(before))?;
        }
        imports.retain(|import| !import.document.changes().is_empty());
        if let Some(program) = &self.checked_by {
            let effective = check(program, &path, &document.to_string())?;
            ensure!(
                is_selected_by_import || !selects_d7y(&effective),
                "a file that containerd's configuration imports sets the snapshotter to {NAME:?}; remove the setting from that file"
            );
        }
        Ok(Prepared { path, old, document, imports, links, image_fs: None })
    }

    /// Reduces `config_path` to one directory if `narrow` is set, and otherwise restores the user's value. `path` is the main file.
    fn edit_config_path(
        &self,
        (main, imports): (&mut Document, &mut [Import]),
        path: &Path,
        effective: Option<&Document>,
        narrow: bool,
    ) -> Result<Vec<Link>> {
        let latest_backup = |import: &Import| {
            Some(Import::read(&existing_backups(&import_backup(path, import)).pop()?)?.document)
        };
        let mut files = Files { main, imports, latest_backup: &latest_backup };
        let current = files.in_effect(self.stanza.version(), effective);
        let recorded = config_path::recorded(files.main).unwrap_or_default().to_owned();
        let before = last_without_stanza(path);
        let linked = match narrow {
            true => files.narrow(&current, &before)?.unwrap_or_default(),
            false => files.restore(&before).map(|()| String::new())?,
        };
        if !self.is_for_this_host && [&current, &recorded].iter().any(|value| *value == config_path::DEFAULT)
        {
            return Ok(Vec::new());
        }
        let directories = |value: &str| config_path::directories(&self.root, value);
        Ok(links::needed(&directories(&linked), &[directories(&current), directories(&recorded)].concat()))
    }

    fn imports(&self, main: &Document) -> Vec<Import> {
        let default = imports::default_pattern(self.stanza.version(), &self.root);
        imports::list(&self.path, main, default.filter(|_| self.is_for_this_host))
    }

    /// Whether containerd has all of it already, from the file or from what that imports.
    fn is_in(&self, effective: &Document) -> bool {
        let mut effective = effective.clone();
        self.stanza.apply(&mut effective).is_ok() && effective.changes().is_empty()
    }
}

impl Prepared {
    /// The files to write, in order. A backup precedes each file that knows no d7y and has none yet.
    pub fn files(&self) -> Vec<(PathBuf, String)> {
        let mut files = Vec::new();
        if !self.document.changes().is_empty() {
            let is_original =
                |old: &&str| Document::parse(old).is_ok_and(|old| old.get(stanza::PROXY).is_none());
            files.extend(self.old.as_deref().filter(is_original).and_then(|old| new_backup(&self.path, old)));
            files.push((self.path.clone(), self.text()));
        }
        for import in &self.imports {
            let is_original = Document::parse(&import.text).is_ok_and(|old| !selects_d7y(&old));
            let backup = new_backup(&import_backup(&self.path, import), &import.text);
            let has_new_path =
                import.document.changes().iter().any(|change| change.key.ends_with("config_path"));
            files.extend(backup.filter(|_| is_original || has_new_path));
            files.push((import.path.clone(), import.document.to_string()));
        }
        files
    }

    /// The changes to the links in `config_path`, which containerd follows without a restart.
    pub fn links(&self) -> &[Link] {
        &self.links
    }

    /// The new main file.
    pub fn text(&self) -> String {
        self.document.to_string()
    }

    pub fn pretend(self) -> Outcome {
        match self.changes() {
            changes if changes.is_empty() => Outcome::AlreadyThere,
            changes => Outcome::Would(changes),
        }
    }

    pub fn write(self) -> Result<Outcome> {
        self.files().iter().try_for_each(|(path, _)| file_to_replace(path).map(drop))?;
        if let Some((directory, root)) = &self.image_fs {
            make_image_fs(directory, root)
                .with_context(|| format!("cannot create {}", directory.display()))?;
        }
        let (changes, mut backup) = (self.changes(), None);
        if changes.is_empty() {
            return Ok(Outcome::AlreadyThere);
        }
        if !self.document.changes().is_empty() {
            backup = self.old.as_deref().map(|old| back_up(&self.path, old)).transpose()?;
            replace(&self.path, &self.text()).context("cannot write containerd's new configuration file")?;
        }
        for import in &self.imports {
            let mode = fs::metadata(&import.path)?.mode();
            back_up_with_mode(&import_backup(&self.path, import), &import.text, mode)?;
            replace(&import.path, &import.document.to_string())
                .with_context(|| format!("cannot write {}", import.path.display()))?;
        }
        self.links.iter().try_for_each(Link::write)?;
        Ok(Outcome::Written { changes, backup })
    }

    fn changes(&self) -> Vec<Change> {
        let mut changes = self.document.changes().to_vec();
        for Import { path, document, .. } in &self.imports {
            let located = |change: &Change| Change {
                key: format!("{}: {}", path.display(), change.key),
                ..change.clone()
            };
            changes.extend(document.changes().iter().map(located));
        }
        changes.extend(self.links.iter().map(|Link { path, target }| Change {
            key: format!("link {}", path.display()),
            old: None,
            new: target.as_ref().map(|target| target.display().to_string()),
        }));
        changes
    }
}

/// The file whose CRI settings count: the import that replaces them, or else `config`.
pub fn cri_file(stanza: &Stanza, config: &Path) -> Result<PathBuf> {
    let document = Document::parse(&read(config)?.unwrap_or_default())?;
    let main = || fs::canonicalize(config).unwrap_or_else(|_| config.to_owned());
    Ok(overriding(stanza, config, &document).map_or_else(main, |import| import.path))
}

/// The import that replaces the CRI plugin's whole table. containerd 2.x merges tables key by key.
fn overriding(stanza: &Stanza, path: &Path, document: &Document) -> Option<Import> {
    imports::list(path, document, None).into_iter().rfind(|import| !stanza.is_2() && import.has_cri_table())
}

fn selects_d7y(document: &Document) -> bool {
    stanza::snapshotters(document).iter().any(|name| name == NAME)
}

/// A link to where the snapshotter's files are: the kubelet removes images by how full that disk is.
pub fn make_image_fs(directory: &Path, root: &Path) -> io::Result<()> {
    // The snapshotter's root has moved.
    if root.is_dir() && fs::read_link(directory).is_ok_and(|target| target != root) {
        fs::remove_file(directory)?;
    }
    // Nothing that has anything in it goes.
    let is_free = fs::symlink_metadata(directory).is_err() || fs::remove_dir(directory).is_ok();
    if !is_free || !root.is_dir() {
        return fs::create_dir_all(directory);
    }
    directory.parent().map_or(Ok(()), fs::create_dir_all)?;
    std::os::unix::fs::symlink(root, directory)
}

pub fn read(path: &Path) -> Result<Option<String>> {
    match fs::metadata(path) {
        Ok(meta) if meta.len() > MAX_FILE_BYTES => {
            bail!("the file is larger than {MAX_FILE_BYTES} bytes, the limit for a configuration file")
        }
        Ok(_) => Ok(Some(fs::read_to_string(path).context("cannot read the configuration file")?)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error).context("cannot read the configuration file"),
    }
}

/// Lets containerd read the file as it would at its start, imports included: it looks for them beside the file, and must not
/// take this one for one of them.
fn check(program: &Path, path: &Path, text: &str) -> Result<Document> {
    let directory = path.parent().filter(|directory| directory.is_dir() && !is_read_only(directory));
    let directory = directory.map_or_else(std::env::temp_dir, Path::to_owned);
    let mut builder = tempfile::Builder::new();
    let file = builder.prefix(".d7y-").suffix(".new").tempfile_in(directory);
    let mut file = file.context("cannot create a temporary file")?;
    file.write_all(text.as_bytes()).context("cannot write a temporary file")?;
    dump(program, file.path()).context("containerd rejects the changed configuration file")
}

/// What the containerd `program` makes of a configuration file, its defaults and imports.
pub fn dump(program: &Path, config: &Path) -> Result<Document> {
    let shown = program.display();
    let mut command = Command::new(program);
    // The default file is optional, but containerd 2.3.9 and 2.4.4 refuse a missing file that the flag names.
    if config != Path::new(DEFAULT_CONFIG) || config.exists() {
        command.arg("--config").arg(config);
    }
    let output = command.args(["config", "dump"]).output().with_context(|| format!("cannot run {shown}"))?;
    if !output.status.success() {
        bail!("{shown} config dump failed: {}", String::from_utf8_lossy(&output.stderr).trim());
    }
    Document::parse(&String::from_utf8_lossy(&output.stdout))
        .with_context(|| format!("{shown} config dump printed no TOML"))
}

/// An import may have the last word.
fn in_effect(effective: &Document, imports: &[Import]) -> Result<()> {
    if let Some(other) = stanza::snapshotters(effective).iter().find(|name| *name != NAME) {
        let import = imports.iter().rfind(|import| stanza::snapshotters(&import.document).contains(other));
        let file = import.map_or("a file".into(), |import| format!("the file {}", import.path.display()));
        bail!(
            "{file} that containerd's configuration imports sets the snapshotter to {other:?}; change the setting in that file"
        );
    }
    Ok(())
}

/// Beside the file, under a name that is not taken.
pub fn back_up(path: &Path, text: &str) -> Result<PathBuf> {
    back_up_with_mode(path, text, fs::metadata(path).map_or(NEW_FILE_MODE, |meta| meta.mode()))
}

fn back_up_with_mode(path: &Path, text: &str, mode: u32) -> Result<PathBuf> {
    for candidate in backups(path) {
        let mut file = match File::create_new(&candidate) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => continue,
            made => made.with_context(|| format!("cannot create {}", candidate.display()))?,
        };
        file.set_permissions(Permissions::from_mode(mode & 0o7777))
            .context("cannot set the permissions of the configuration file's backup")?;
        file.write_all(text.as_bytes())
            .and_then(|()| file.sync_all())
            .context("cannot write the configuration file's backup")?;
        return Ok(candidate);
    }
    bail!("all backup file names are in use; delete old backups")
}

/// The names of a file's backups, in the order in which they are taken.
fn backups(path: &Path) -> impl Iterator<Item = PathBuf> {
    let numbers = std::iter::once(String::new()).chain((2..u32::MAX).map(|number| format!(".{number}")));
    numbers.map(move |number| {
        let mut name = path.as_os_str().to_owned();
        name.push(format!("{BACKUP}{number}"));
        name.into()
    })
}

/// The name and text of the next backup, unless the latest one has this text.
fn new_backup(path: &Path, text: &str) -> Option<(PathBuf, String)> {
    let latest = existing_backups(path).pop().and_then(|latest| read(&latest).ok()?);
    let name = backups(path).find(|name| !name.exists())?;
    (latest.as_deref() != Some(text)).then(|| (name, text.to_owned()))
}

/// The path from which the names of an import's backups are made.
fn import_backup(main: &Path, import: &Import) -> PathBuf {
    main.with_file_name(format!("{IMPORT_BACKUP}{}", import.path.file_name().unwrap_or_default().display()))
}

/// The backups of the file, and of all that it imports or has imported.
pub fn all_backups(path: &Path) -> Vec<PathBuf> {
    let path = fs::canonicalize(path).unwrap_or_else(|_| path.to_owned());
    let entries = path.parent().and_then(|directory| fs::read_dir(directory).ok()).into_iter().flatten();
    let is_backup = |name: &str| name.starts_with(IMPORT_BACKUP) && name.contains(BACKUP);
    let of_imports = entries.flatten().filter(|entry| entry.file_name().to_str().is_some_and(is_backup));
    existing_backups(&path).into_iter().chain(of_imports.map(|entry| entry.path())).collect()
}

fn existing_backups(path: &Path) -> Vec<PathBuf> {
    let path = fs::canonicalize(path).unwrap_or_else(|_| path.to_owned());
    backups(&path).take_while(|backup| backup.exists()).collect()
}

/// The newest backup that knows no d7y; empty where there is none.
fn last_without_stanza(path: &Path) -> Document {
    let texts = backups(path).map_while(|backup| read(&backup).ok()?);
    let documents = texts.filter_map(|text| Document::parse(&text).ok());
    documents
        .filter(|old| old.get(stanza::PROXY).is_none() && !selects_d7y(old))
        .last()
        .unwrap_or_else(Document::empty)
}

/// The file that a write to `path` replaces. A link stays a link, so its target must be a regular file. A masked systemd unit is a link
/// to `/dev/null`, which a rename would replace.
pub fn file_to_replace(path: &Path) -> Result<PathBuf> {
    let target = fs::canonicalize(path).unwrap_or_else(|_| path.to_owned());
    let shown = path.display();
    match fs::read_link(path) {
        _ if target.is_file() => Ok(target),
        Ok(link) if path.exists() => {
            bail!("{shown} is a link to {}, which is not a regular file; remove the link", link.display())
        }
        Ok(link) => {
            bail!(
                "{shown} is a link to {}, which does not exist; create that file or remove the link",
                link.display()
            )
        }
        Err(_) if path.exists() => bail!("{shown} is not a regular file"),
        Err(_) => Ok(target),
    }
}

/// In one step: a reader sees the old file or the new one.
pub fn replace(path: &Path, text: &str) -> Result<()> {
    let directory = path.parent().context("the configuration file's path has no parent directory")?;
    fs::create_dir_all(directory)?;
    let mode = fs::metadata(path).map_or(NEW_FILE_MODE, |meta| meta.mode());
    let mut file = tempfile::NamedTempFile::new_in(directory)?;
    file.write_all(text.as_bytes())?;
    file.as_file().set_permissions(Permissions::from_mode(mode & 0o7777))?;
    file.as_file().sync_all()?;
    file.persist(path)?;
    File::open(directory)?.sync_all()?;
    Ok(())
}
