//! What containerd must be told about d7y, by the version of containerd and of its configuration file.

use std::path::Path;

use anyhow::{Context, Result, bail, ensure};
use toml_edit::{Array, Item, Value};

use super::document::Document;
use super::pulls::{self, ANNOTATIONS_EXPORT, DISABLE_ANNOTATIONS};
use super::version::Version;

/// containerd's name for d7y.
pub const NAME: &str = "d7y";
pub const CRI_1: &str = "io.containerd.grpc.v1.cri";
pub const CRI_2: &str = "io.containerd.cri.v1.images";
const TRANSFER: &str = "io.containerd.transfer.v1.local";
const UNPACK: &[&str] = &["plugins", TRANSFER, "unpack_config"];
pub const PROXY: &[&str] = &["proxy_plugins", NAME];
/// The tables in which the CRI plugin of 1.x and that of 2.x are told their snapshotter.
const IMAGES: [&[&str]; 2] = [&["plugins", CRI_1, "containerd"], &["plugins", CRI_2]];
/// The oldest containerd whose proxy snapshotters d7y is tested with.
const OLDEST: Version = Version { major: 1, minor: 6, patch: 0 };

/// The capability of a snapshotter whose mounts may be idmapped. Without it containerd copies an image for each range of
/// users that a container with a user namespace has.
const REMAP_IDS: &str = "remap-ids";

/// A containerd that starts kills each container whose shim does not answer within these timeouts, by default 5 s and 2 s.
/// That happens on an overloaded node, so d7y raises them before it restarts containerd.
const SHIM_TIMEOUTS: [[&str; 2]; 2] =
    [["timeouts", "io.containerd.timeout.shim.load"], ["timeouts", "io.containerd.timeout.task.state"]];
const SHIM_TIMEOUT: &str = "1m0s";

/// What containerd is told of containers with user namespaces.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UserNamespaces {
    /// Their layers can be mounted with other owners.
    Lazy,
    /// containerd makes copies for them.
    Copied,
    /// Nobody could find out: it stays as it is.
    Unknown,
}

pub struct Stanza {
    containerd: Version,
    user_namespaces: UserNamespaces,
    /// None leaves the setting as it is.
    disable_annotations: Option<bool>,
    /// Whether pods' pulls go through the transfer service once the stanza is applied.
    uses_transfer_service: bool,
    /// False for a containerd that uses d7y already without [`SHIM_TIMEOUTS`]. They are not worth another restart.
    raises_timeouts: bool,
    socket: String,
    root: String,
    platform: String,
}

/// Where containerd's CRI plugin finds mirrors, authorities and the like.
#[derive(Debug, Default)]
pub struct Registries<'a> {
    /// In the form of certs.d.
    pub directories: Vec<&'a Path>,
    /// In tables of containerd's own file, as before there was certs.d.
    pub in_the_file: bool,
}

impl<'a> Registries<'a> {
    /// What the CRI plugin is told.
    pub fn of(document: &'a Document) -> Self {
        let tables =
            [CRI_1, CRI_2].into_iter().filter_map(|plugin| document.get(&["plugins", plugin, "registry"]));
        let mut found = Self::default();
        for table in tables {
            let directories = table.get("config_path").and_then(Item::as_str).unwrap_or_default();
            found.directories.extend(directories.split(':').filter(|path| !path.is_empty()).map(Path::new));
            let is_filled =
                |key| table.get(key).and_then(Item::as_table_like).is_some_and(|table| !table.is_empty());
            found.in_the_file |= is_filled("mirrors") || is_filled("configs");
        }
        found
    }

    /// The same, with all directories of a `config_path` that d7y has reduced to its first.
    pub fn of_user(document: &'a Document) -> Self {
        let found = Self::of(document);
        let Some(own) = super::config_path::replaced(document) else { return found };
        Self { directories: own.split(':').filter(|path| !path.is_empty()).map(Path::new).collect(), ..found }
    }
}

/// What containerd's CRI plugin uses for images.
#[derive(Debug, Clone, Default)]
pub struct CriSettings {
    pub snapshotter: String,
    pub sandbox_image: String,
    /// Other snapshotters that runtime handlers name.
    pub of_runtimes: Vec<String>,
}

impl CriSettings {
    /// `effective` is the output of `containerd config dump`.
    pub fn of(effective: &Document) -> Self {
        let text = |path: &[&str]| effective.get(path)?.as_str().filter(|text| !text.is_empty());
        let sandbox_image = text(&["plugins", CRI_2, "pinned_images", "sandbox"]).or(text(&[
            "plugins",
            CRI_1,
            "sandbox_image",
        ]));
        let snapshotter = snapshotters(effective).into_iter().rfind(|name| !name.is_empty());
        let snapshotter = snapshotter.unwrap_or_else(|| "overlayfs".into());
        let runtimes = [CRI_1, "io.containerd.cri.v1.runtime"]
            .into_iter()
            .filter_map(|plugin| {
                effective.get(&["plugins", plugin, "containerd", "runtimes"])?.as_table_like()
            })
            .flat_map(|runtimes| runtimes.iter())
            .filter_map(|(_, runtime)| runtime.get("snapshotter")?.as_str());
        let of_runtimes = runtimes.filter(|name| !["", "overlayfs", NAME].contains(name));
        Self {
            snapshotter,
            sandbox_image: sandbox_image.unwrap_or_default().to_owned(),
            of_runtimes: of_runtimes.map(str::to_owned).collect(),
        }
    }
}

impl Stanza {
    pub fn new(containerd: Version, socket: &Path, root: &Path) -> Result<Self> {
        ensure!(containerd >= OLDEST, "containerd {containerd} is too old: d7y needs {OLDEST} or newer");
        let stanza = Self {
            containerd,
            user_namespaces: UserNamespaces::Unknown,
            disable_annotations: None,
            uses_transfer_service: false,
            raises_timeouts: true,
            socket: absolute(socket)?,
            root: absolute(root)?,
            platform: format!("linux/{}", architecture()?),
        };
        Ok(stanza.beside(&Document::empty()))
    }

    /// Adapts the stanza to the way in which a containerd with these settings pulls.
    pub fn beside(self, effective: &Document) -> Self {
        let disable_annotations = pulls::disable_annotations(self.containerd, effective);
        let uses_transfer_service = disable_annotations.unwrap_or(pulls::bypass(effective).is_none());
        Self { disable_annotations, uses_transfer_service, ..self }
    }

    /// For a file that d7y generates in each run. `active` has the settings with which containerd runs.
    pub fn with_timeouts_for(self, active: &Document) -> Self {
        let is_raised = |key: &[&str; 2]| active.get(key).and_then(Item::as_str) == Some(SHIM_TIMEOUT);
        let is_new = active.get(PROXY).is_none();
        let raises_timeouts =
            SHIM_TIMEOUTS.iter().all(|key| is_raised(key) || (is_new && is_short(active, key)));
        Self { raises_timeouts, ..self }
    }

    pub fn version(&self) -> Version {
        self.containerd
    }

    pub fn uses_transfer_service(&self) -> bool {
        self.uses_transfer_service
    }

    pub fn with(self, user_namespaces: UserNamespaces) -> Self {
        Self { user_namespaces, ..self }
    }

    /// The stanza as the whole of a file.
    pub fn alone(&self) -> String {
        let mut document = Document::empty();
        match self.apply(&mut document) {
            Ok(()) => document.to_string(),
            Err(error) => unreachable!("an empty document has nothing in the way: {error:#}"),
        }
    }

    /// The stanza as a file that adds the plugin and leaves the choice of snapshotter alone.
    pub fn plugin_alone(&self) -> Result<String> {
        let mut document = Document::parse(&self.alone())?;
        deselect(&mut document, &Document::empty())?;
        Ok(document.to_string())
    }

    /// Changes what has to be changed for containerd to use d7y.
    pub fn apply(&self, document: &mut Document) -> Result<()> {
        self.state_version(document)?;
        if self.raises_timeouts && document.get(PROXY).is_none() {
            for key in &SHIM_TIMEOUTS {
                if is_short(document, key) {
                    document.set(key, SHIM_TIMEOUT)?;
                }
            }
        }
        let proxy = |key| ["proxy_plugins", NAME, key];
        document.set(&proxy("type"), "snapshot")?;
        document.set(&proxy("address"), self.socket.as_str())?;
        self.capabilities(document, &proxy("capabilities"))?;
        if self.is_2() {
            document.set(&["proxy_plugins", NAME, "exports", "root"], self.root.as_str())?;
            document.set(&["proxy_plugins", NAME, "exports", ANNOTATIONS_EXPORT], "true")?;
        }
        self.select(document)?;
        if self.is_2() {
            self.unpack(document)?;
        }
        Ok(())
    }

    /// The part of [`Stanza::apply`] that is in the CRI plugin's table.
    pub fn select(&self, document: &mut Document) -> Result<()> {
        for images in self.images(document) {
            document.set(&[images, &["snapshotter"]].concat(), NAME)?;
            if let Some(disable) = self.disable_annotations {
                document.set(&[images, &[DISABLE_ANNOTATIONS]].concat(), disable)?;
            }
        }
        Ok(())
    }

    /// containerd 1.7 knows the capability, and not the mount options that it leads to.
    fn capabilities(&self, document: &mut Document, key: &[&str]) -> Result<()> {
        let listed = document.get(key).and_then(Item::as_array).into_iter().flatten();
        let listed: Vec<String> = listed.filter_map(|name| Some(name.as_str()?.to_owned())).collect();
        let mut wanted = listed.clone();
        match self.user_namespaces {
            UserNamespaces::Unknown if self.is_2() => {}
            UserNamespaces::Lazy if self.is_2() && listed.iter().any(|name| name == REMAP_IDS) => {}
            UserNamespaces::Lazy if self.is_2() => wanted.push(REMAP_IDS.to_owned()),
            _ => wanted.retain(|name| name != REMAP_IDS),
        }
        match wanted == listed {
            true => Ok(()),
            false => document.set(key, wanted.into_iter().collect::<Array>()),
        }
    }

    /// Where the snapshotter keeps what it has.
    pub fn root(&self) -> &Path {
        Path::new(&self.root)
    }

    /// Where containerd 1.x measures the images' file system, whether or not anything lies there: without the
    /// directory the kubelet reports a node without room for images.
    pub fn image_fs_directory(&self, document: &Document) -> Option<std::path::PathBuf> {
        let root = document.get(&["root"]).and_then(Item::as_str).unwrap_or("/var/lib/containerd");
        (!self.is_2()).then(|| Path::new(root).join(format!("io.containerd.snapshotter.v1.{NAME}")))
    }

    /// Where the CRI plugin is switched off: what else is.
    pub fn without_cri(&self, document: &Document) -> Option<Vec<String>> {
        let disabled = document.get(&["disabled_plugins"]).and_then(Item::as_array).into_iter().flatten();
        let names: Vec<&str> = disabled.filter_map(Value::as_str).collect();
        let others = names.iter().filter(|name| ![CRI_1, CRI_2].contains(name));
        let others: Vec<String> = others.map(|name| (*name).to_owned()).collect();
        (others.len() < names.len()).then_some(others)
    }

    pub fn is_2(&self) -> bool {
        self.containerd.major >= 2
    }

    /// The tables that say which snapshotter the CRI plugin uses. containerd 2.x moves the old table's values to the
    /// new one, and forgets them when the file names no runtimes (2.4.2): the new one is always written there.
    fn images(&self, document: &Document) -> Vec<&'static [&'static str]> {
        let [old, new] = IMAGES;
        match (self.is_2(), document.get(old).is_some()) {
            (false, _) => vec![old],
            (true, true) => vec![old, new],
            (true, false) => vec![new],
        }
    }

    /// A file that says no version and nothing about plugins gets the newest version that fits.
    fn state_version(&self, document: &mut Document) -> Result<()> {
        match document.get(&["version"]).map(Item::as_integer) {
            Some(Some(2..=4)) => return Ok(()),
            Some(Some(1)) | None => {}
            _ => {
                bail!("the version of containerd's configuration is not supported; d7y knows versions 1 to 4")
            }
        }
        let plugins = document.get(&["plugins"]).and_then(Item::as_table_like);
        ensure!(
            plugins.is_none_or(|plugins| plugins.is_empty()),
            "the file uses version 1 of containerd's configuration, which is no longer supported; convert it \
             with `containerd config migrate` of containerd 2.x, or start from `containerd config default`"
        );
        for key in ["disabled_plugins", "required_plugins"] {
            full_names(document, key)?;
        }
        document.set(&["version"], if self.is_2() { 3 } else { 2 })
    }

    /// A list of one's own replaces containerd's, so overlayfs must be named beside d7y.
    fn unpack(&self, document: &mut Document) -> Result<()> {
        if document.get(UNPACK).is_none() {
            document.push(UNPACK, &[("platform", &self.platform), ("snapshotter", "overlayfs")])?;
        }
        if !unpacked_for(document).contains(&NAME) {
            document.push(UNPACK, &[("platform", &self.platform), ("snapshotter", NAME)])?;
        }
        Ok(())
    }
}

/// False for a timeout of at least [`SHIM_TIMEOUT`], and for one that cannot be parsed.
fn is_short(document: &Document, key: &[&str]) -> bool {
    let parse = |text| humantime::parse_duration(text).ok();
    document
        .get(key)
        .and_then(Item::as_str)
        .is_none_or(|text| parse(text).is_some() && parse(text) < parse(SHIM_TIMEOUT))
}

/// The snapshotters that the CRI plugin uses by this configuration.
pub fn snapshotters(document: &Document) -> Vec<String> {
    IMAGES.iter().filter_map(|images| snapshotter(document, images).map(str::to_owned)).collect()
}

fn snapshotter<'a>(document: &'a Document, images: &[&str]) -> Option<&'a str> {
    document.get(images)?.get("snapshotter")?.as_str()
}

/// Selects the snapshotter of `before` again for new pods, and keeps the plugin.
pub fn deselect(document: &mut Document, before: &Document) -> Result<()> {
    for images in IMAGES {
        if snapshotter(document, images) == Some(NAME) {
            document.restore(&[images, &["snapshotter"]].concat(), before)?;
            document.restore(&[images, &[DISABLE_ANNOTATIONS]].concat(), before)?;
        }
    }
    Ok(())
}

/// The reverse of [`Stanza::apply`], but for the file's version. What d7y has replaced is as in `before` again.
pub fn take_out(document: &mut Document, before: &Document) -> Result<()> {
    deselect(document, before)?;
    let is_ours = unpacked_for(document) == ["overlayfs", NAME] && before.get(UNPACK).is_none();
    match is_ours {
        true => document.remove(UNPACK),
        false => document.remove_tables(UNPACK, "snapshotter", NAME),
    }
    for key in &SHIM_TIMEOUTS {
        if document.get(PROXY).is_some() && document.get(key).and_then(Item::as_str) == Some(SHIM_TIMEOUT) {
            document.restore(key, before)?;
        }
    }
    document.remove(PROXY);
    Ok(())
}

/// The snapshotter of each entry, however the array is written.
fn unpacked_for(document: &Document) -> Vec<&str> {
    let entries = (0_usize..).map_while(|at| document.get(UNPACK)?.get(at));
    entries.filter_map(|entry| entry.get("snapshotter")?.as_str()).collect()
}

/// Version 1 calls plugins `cri`, later ones by their whole name.
fn full_names(document: &mut Document, key: &str) -> Result<()> {
    let Some(names) = document.get(&[key]).and_then(Item::as_array) else { return Ok(()) };
    let mut changed = Array::new();
    for name in names.iter().filter_map(Value::as_str) {
        match name {
            "cri" => changed.push(CRI_1),
            whole if whole.starts_with("io.containerd.") => changed.push(whole),
            other => bail!(
                "{key} lists {other:?} by its short name from version 1; use the plugin's full name (see `ctr plugins ls`)"
            ),
        }
    }
    document.set(&[key], changed)
}

fn absolute(path: &Path) -> Result<String> {
    ensure!(path.is_absolute(), "{} is not an absolute path", path.display());
    Ok(path.to_str().with_context(|| format!("{} is not UTF-8", path.display()))?.to_owned())
}

/// This machine's architecture, as images name it.
pub fn architecture() -> Result<&'static str> {
    Ok(match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        "arm" => "arm/v7",
        same @ ("riscv64" | "s390x") => same,
        "powerpc64" => "ppc64le",
        other => bail!("d7y does not know the OCI name of the architecture {other}"),
    })
}
