//! `d7y containerd config`: what it makes of users' files, and that real containerds take the result.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use crate::program::{Ended, d7y};

/// A directory with a configuration file in it, and the version of the containerd that reads it.
struct Node {
    directory: tempfile::TempDir,
    version: &'static str,
}

impl Node {
    fn new(version: &'static str, text: &str) -> Self {
        let node = Self { directory: tempfile::tempdir().unwrap(), version };
        // containerd 1.x measures its images' file system below its root.
        let root = node.directory.path().join("root");
        fs::write(node.config(), text.replace("ROOT", root.to_str().unwrap())).unwrap();
        node
    }

    fn config(&self) -> PathBuf {
        self.directory.path().join("config.toml")
    }

    fn text(&self) -> String {
        fs::read_to_string(self.config()).unwrap()
    }

    /// The flags are separated by spaces.
    fn d7y(&self, flags: &str) -> Ended {
        self.d7y_on(&self.config(), flags)
    }

    fn d7y_on(&self, config: &Path, flags: &str) -> Ended {
        let words = ["containerd", "config", "--containerd-version", self.version, "--config"];
        d7y(words.into_iter().chain(config.to_str()).chain(flags.split(' ')))
    }

    fn backups(&self) -> Vec<PathBuf> {
        let mut found: Vec<_> = fs::read_dir(self.directory.path())
            .unwrap()
            .map(|entry| entry.unwrap().path())
            .filter(|path| path.to_string_lossy().contains(".before-d7y"))
            .collect();
        found.sort();
        found
    }
}

const DEBIAN_12: &str = r#"version = 2
root = "ROOT"

[plugins]
  [plugins."io.containerd.grpc.v1.cri"]
    [plugins."io.containerd.grpc.v1.cri".cni]
      bin_dir = "/usr/lib/cni" # Debian's
      conf_dir = "/etc/cni/net.d"
"#;
/// As Docker's package writes it: no version, and the CRI plugin switched off by its old name.
const DOCKER: &str =
    "#   Copyright\ndisabled_plugins = [\"cri\"]\n#root = \"/var/lib/containerd\"\nroot = \"ROOT\"\n";
const OURS_ALREADY: &str = r#"version = 2
root = "ROOT"
[plugins."io.containerd.grpc.v1.cri".containerd]
  snapshotter = "overlayfs" # fast enough
  default_runtime_name = "runc"
[proxy_plugins.other]
  type = "snapshot"
  address = "/run/other.sock"
"#;
const INLINE: &str = r#"version = 3
plugins = { "io.containerd.cri.v1.images" = { snapshotter = "overlayfs" }, "io.containerd.transfer.v1.local" = { unpack_config = [{ platform = "linux/amd64", snapshotter = "erofs", differ = "erofs" }] } }
"#;

#[test]
fn the_rest_of_a_file_stays_as_it_is() {
    let table: [(&str, &str, &[&str]); 6] = [
        ("1.6", DEBIAN_12, &["bin_dir = \"/usr/lib/cni\" # Debian's", "containerd]\nsnapshotter = \"d7y\""]),
        ("1.7", DOCKER, &["#   Copyright", "version = 2", "[\"io.containerd.grpc.v1.cri\"]"]),
        ("2.2", DOCKER, &["#   Copyright", "version = 3", "[\"io.containerd.grpc.v1.cri\"]"]),
        ("1.7", OURS_ALREADY, &["snapshotter = \"d7y\" # fast enough", "runc", "[proxy_plugins.other]"]),
        (
            "2.2",
            OURS_ALREADY,
            &["version = 2", "snapshotter = \"d7y\" # fast", "enable_remote_snapshot", "unpack_config"],
        ),
        ("2.4", INLINE, &["differ = \"erofs\" }, { platform", "snapshotter = \"d7y\""]),
    ];
    for (version, before, parts) in table {
        let node = Node::new(version, before);
        node.d7y("--write").check(0, &[]);
        let after = node.text();
        for part in parts {
            assert!(after.contains(part), "{version}: {part:?} is not in\n{after}");
        }
        assert!(after.contains("/run/d7y/snapshotter.sock"), "{after}");
    }
}

#[test]
fn a_second_time_changes_nothing() {
    for (version, text) in
        [("1.6", DEBIAN_12), ("2.2", DOCKER), ("2.2", DEBIAN_12), ("2.4", INLINE), ("1.7", "")]
    {
        // The empty file of 1.x would have us make a directory below /var/lib.
        let text = if text.is_empty() { "root = \"ROOT\"" } else { text };
        let node = Node::new(version, text);
        node.d7y("--write");
        let once = node.text();
        let again = node.d7y("--write");
        assert!(again.stdout.contains("already have the settings"), "{again:?}");
        assert_eq!(node.text(), once);
        assert_eq!(node.backups().len(), 1);
    }
}

#[test]
fn undo_brings_back_what_was_replaced_and_keeps_what_was_added_since() {
    let erofs = "snapshotter = \"erofs\"";
    for (version, text, kept) in [
        ("1.6", DEBIAN_12, "# Debian's"),
        ("2.2", DOCKER, "#   Copyright"),
        ("1.7", OURS_ALREADY, "snapshotter = \"overlayfs\" # fast enough"),
        ("2.2", OURS_ALREADY, "[proxy_plugins.other]"),
        ("2.4", INLINE, erofs),
    ] {
        let node = Node::new(version, text);
        node.d7y("--write");
        fs::write(node.config(), node.text() + "[debug]\nlevel = \"warn\"\n").unwrap();
        let ended = node.d7y("--undo");
        let after = node.text();
        assert!(
            ended.code == Some(0) && after.contains(kept) && after.contains("warn"),
            "{ended:?}\n{after}"
        );
        for word in ["d7y\"", ".d7y", "d7y =", "annotations", "unpack_config", "overlayfs"] {
            assert_eq!(after.contains(word), text.contains(word), "{version}, {word}:\n{after}");
        }
        assert!(node.d7y("--undo").stdout.contains("has no d7y settings"));
        assert_eq!((node.text(), node.backups().len()), (after, 2));
    }
}

#[test]
fn a_dry_run_says_what_would_change_and_changes_nothing() {
    let node = Node::new("1.7", OURS_ALREADY);
    let before = node.text();
    let ended = node.d7y("--dry-run");
    assert_eq!(node.text(), before);
    assert!(node.backups().is_empty());
    for part in ["snapshotter = \"d7y\" (was \"overlayfs\")", "+ proxy_plugins.d7y.address"] {
        assert!(ended.stdout.contains(part), "{part:?} is not in {}", ended.stdout);
    }
}

/// A containerd whose dump has what the file imports.
#[test]
fn what_is_imported_is_not_written_again() {
    let node = Node::new("2.2", "version = 3\nimports = [\"conf.d/*.toml\"]\n");
    let place = node.directory.path().to_str().unwrap();
    let program = format!("{place}/containerd");
    let says = "echo containerd containerd.io v2.2.0 abc";
    let script = format!("#!/bin/sh\nif [ $1 = --version ]; then {says}; else cat $2 {place}/imported; fi\n");
    fs::write(&program, script).unwrap();
    fs::set_permissions(&program, fs::Permissions::from_mode(0o755)).unwrap();
    let config = node.config();
    let options =
        ["--config", config.to_str().unwrap(), "--containerd", &program, "--user-namespaces", "lazy"];
    let run = |flags: &[&str]| d7y([&["containerd", "config"][..], flags, &options].concat());
    let stanza = run(&[]).stdout.replace("version = 3\n", "");
    let before = node.text();
    for (imported, expected) in [("", "+ proxy_plugins.d7y.address"), (&stanza, "already have the settings")]
    {
        fs::write(format!("{place}/imported"), imported).unwrap();
        let ended = run(&["--dry-run"]);
        assert!(ended.stdout.contains(expected), "{expected:?} is not in {ended:?}");
    }
    assert!(run(&["--write"]).stdout.contains("already have the settings"));
    assert_eq!(node.text(), before);
}

#[test]
fn the_old_file_is_kept_with_its_mode() {
    let node = Node::new("1.6", DEBIAN_12);
    fs::set_permissions(node.config(), fs::Permissions::from_mode(0o640)).unwrap();
    let before = node.text();
    node.d7y("--write");
    fs::write(node.config(), &before).unwrap();
    node.d7y("--write");
    let backups = node.backups();
    assert_eq!(backups.len(), 2, "no backup is overwritten: {backups:?}");
    for backup in backups {
        assert_eq!(fs::read_to_string(&backup).unwrap(), before);
        assert_eq!(fs::metadata(&backup).unwrap().permissions().mode() & 0o777, 0o640);
    }
    assert_eq!(fs::metadata(node.config()).unwrap().permissions().mode() & 0o777, 0o640);
    let image_fs = node.directory.path().join("root/io.containerd.snapshotter.v1.d7y");
    assert!(image_fs.is_dir(), "containerd 1.x reports this directory to the kubelet");
}

/// The kubelet removes images by how full the disk is that containerd 1.x names: an empty directory on another one never is.
#[test]
fn the_kubelet_is_led_to_the_disk_that_the_images_are_on() {
    let node = Node::new("1.7", DEBIAN_12);
    let root = node.directory.path().join("d7y").display().to_string();
    let image_fs = node.directory.path().join("root/io.containerd.snapshotter.v1.d7y");
    fs::create_dir(&root).unwrap();
    // Of an earlier version.
    fs::create_dir_all(&image_fs).unwrap();
    for _ in 0..2 {
        node.d7y(&format!("--write --root {root}")).check(0, &[]);
        assert_eq!(fs::read_link(&image_fs).unwrap(), Path::new(&root));
    }
}

#[test]
fn what_cannot_be_edited_is_refused_with_the_way_out_and_left_alone() {
    let table = [
        ("1.6", "version = \n", "TOML"),
        ("1.6", "[plugins.cri.containerd]\nsnapshotter = \"overlayfs\"\n", "config migrate"),
        ("2.2", "version = 7\n", "1 to 4"),
        ("2.2", "disabled_plugins = [\"restart\"]\n", "restart"),
        ("2.2", "version = 3\nproxy_plugins = 1\n", "proxy_plugins should be a table"),
        ("1.5", "version = 2\n", "too old"),
    ];
    for (version, text, part) in table {
        let node = Node::new(version, text);
        let ended = node.d7y("--write");
        assert_eq!(ended.code, Some(1), "{text:?}: {ended:?}");
        assert!(ended.stderr.contains(part), "{text:?}: {}", ended.stderr);
        assert_eq!(node.text(), text);
        assert!(node.backups().is_empty());
    }
}

/// containerd 1.7 would pass on mount options that it does not know.
#[test]
fn only_containerd_2_is_told_of_idmapped_mounts() {
    let other = "[proxy_plugins.d7y]\ncapabilities = [\"rebase\"]\n";
    let ours = "[proxy_plugins.d7y]\ncapabilities = [\"remap-ids\"]\n";
    let table = [
        ("2.2", "lazy", "", Some("capabilities = [\"remap-ids\"]")),
        ("2.2", "lazy", other, Some("capabilities = [\"rebase\", \"remap-ids\"]")),
        ("2.2", "copied", ours, Some("capabilities = []")),
        ("2.2", "copied", "", None),
        ("1.7", "lazy", "", None),
        ("1.7", "lazy", ours, Some("capabilities = []")),
    ];
    for (version, wanted, text, expected) in table {
        let text = format!("version = 2\nroot = \"ROOT\"\n{text}");
        let node = Node::new(version, &text);
        node.d7y(&format!("--write --user-namespaces {wanted}")).check(0, &[]);
        let after = node.text();
        let found = after.lines().find(|line| line.starts_with("capabilities"));
        assert_eq!(found, expected, "{version} {wanted}:\n{after}");
    }
}

/// `disable_snapshot_annotations = false` keeps pulls away from the transfer service, and so from image verifiers.
#[test]
fn annotations_are_enabled_only_where_pulls_are_local_anyway() {
    let images = "version = 3\n[plugins.\"io.containerd.cri.v1.images\"]\n";
    let old = "version = 2\n[plugins.\"io.containerd.grpc.v1.cri\".containerd]\n";
    let (off, on) = ("disable_snapshot_annotations = true", "disable_snapshot_annotations = false");
    let nydus = format!(
        "{on}\n[plugins.\"io.containerd.cri.v1.runtime\".containerd.runtimes.kata]\nsnapshotter = \"nydus\"\n\
         [proxy_plugins.nydus]\ntype = \"snapshot\""
    );
    let exported = format!("{nydus}\nexports.enable_remote_snapshot_annotations = \"true\"");
    for (version, table, lines, expected) in [
        ("2.0", images, "", on),
        ("2.1", images, "", off),
        ("2.4", images, on, off),
        ("2.4", old, on, off),
        ("2.4", images, "max_concurrent_downloads = 3\nregistry.mirrors = {}", off),
        ("2.4", images, "max_concurrent_downloads = 8", on),
        ("2.4", images, "use_local_image_pull = true", on),
        ("2.4", images, "image_pull_with_sync_fs = true", on),
        ("2.4", images, "registry.configs.\"r.example\".auth.username = \"u\"", on),
        ("2.4", old, "discard_unpacked_layers = true", on),
        ("2.4", images, &nydus, on),
        ("2.4", images, &exported, off),
    ] {
        let node = Node::new(version, &format!("{table}{lines}\n"));
        assert_eq!(node.d7y("--write").code, Some(0));
        let after = node.text();
        let mut found: Vec<_> = after.lines().filter(|line| line.starts_with("disable_snapshot")).collect();
        found.dedup();
        assert_eq!(found, [expected], "{version}:\n{after}");
    }
}

#[test]
fn a_link_to_the_file_stays_a_link() {
    let node = Node::new("2.2", "version = 3\n");
    let link = node.directory.path().join("link.toml");
    std::os::unix::fs::symlink("config.toml", &link).unwrap();
    node.d7y_on(&link, "--write").check(0, &[]);
    assert!(link.is_symlink() && node.text().contains("d7y"));
}
