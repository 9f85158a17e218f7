//! containerd's transfer service reads only a `config_path` with one directory.

use std::fs;

use super::{CONFIG, Host, NODE};
use crate::containerd::{Document, Registries, Stage};
use crate::setup::files::Journal;

const FIRST: &str = "/etc/containerd/certs.d";
const BOTH: &str = "/etc/containerd/certs.d:/etc/docker/certs.d";
const IMAGES: &str = "version = 3\n[plugins.\"io.containerd.cri.v1.images\"]\nsnapshotter = \"zfs\"\n";
const NEW: &str = "[plugins.\"io.containerd.cri.v1.images\".registry]\n";
const OLD: &str = "[plugins.\"io.containerd.grpc.v1.cri\".registry]\n";
const CA: &str = "etc/docker/certs.d/r.example/ca.crt";
const LINKED_CA: &str = "etc/containerd/certs.d/r.example/ca.crt";

fn node(version: &str, config: &str) -> Host {
    let host = Host::new();
    host.install_containerd(version);
    host.write(CONFIG, config);
    host.write(CA, "CA");
    host
}

fn table(value: &str) -> String {
    format!("{NEW}config_path = '{value}'\n")
}

/// The distinct directories that a file names.
fn named(host: &Host, file: &str) -> String {
    let document = Document::parse(&host.read(file)).unwrap();
    let mut directories = Registries::of(&document).directories;
    directories.dedup();
    std::env::join_paths(directories).unwrap().into_string().unwrap()
}

fn assert_settled(host: &Host) {
    let plan = host.plan_from(NODE, "staging").unwrap();
    assert!(plan.edits.is_empty() && plan.runtime_edits.is_empty(), "{:?}", (plan.edits, plan.runtime_edits));
}

#[test]
fn several_directories_become_one_until_the_uninstall() {
    for (version, settings, expected, is_linked) in [
        ("2.4.2", String::new(), FIRST, true),
        ("2.2.2", table(""), FIRST, true),
        ("2.1.0", table(BOTH), FIRST, true),
        ("2.4.2", format!("{OLD}config_path = '{BOTH}' # both\n"), FIRST, true),
        ("2.4.2", format!("{OLD}headers.a = ['b']\n"), FIRST, true),
        ("2.4.2", table("/a:/b"), "/a", false),
        ("2.4.2", table("/a:"), "/a", false),
        ("2.4.2", table(FIRST), FIRST, false),
        ("2.1.0", String::new(), "", false),
        ("2.0.5", table(BOTH), BOTH, false),
        ("2.4.2", format!("discard_unpacked_layers = true\n{}", table(BOTH)), BOTH, false),
        ("2.4.2", format!("{NEW}mirrors.a.endpoint = ['b']\n"), "", false),
    ] {
        let original = format!("{IMAGES}{settings}");
        let host = node(version, &original);
        host.set_up(NODE, &mut Journal::default());
        assert_eq!(named(&host, CONFIG), expected, "{version}: {settings}");
        assert_eq!(host.at(LINKED_CA).exists(), is_linked, "{version}: {settings}");
        assert!(!is_linked || host.read(CONFIG).contains("disable_snapshot_annotations = true"));
        assert_settled(&host);
        for stage in [Stage::Draining, Stage::Removed] {
            host.go_to(stage);
            assert!(!host.read(CONFIG).contains("replaced") && !host.at(LINKED_CA).exists(), "{settings}");
        }
        assert_eq!(host.read(CONFIG), original);
        assert_eq!(host.read(CA), "CA");
    }
}

#[test]
fn later_changes_by_the_user_are_followed() {
    let host = node("2.4.2", &format!("{IMAGES}{}", table(FIRST)));
    let change = |from: &str, to: &str| {
        host.write(CONFIG, &host.read(CONFIG).replacen(from, to, 1));
        host.set_up(NODE, &mut Journal::default())
    };
    host.set_up(NODE, &mut Journal::default());
    // The file now has d7y's settings and two directories, as the previous release left it.
    assert_eq!(change(FIRST, BOTH), ["containerd"]);
    assert!(named(&host, CONFIG) == FIRST && host.at(LINKED_CA).exists());

    host.write("etc/docker/certs.d/new.example/ca.crt", "new");
    assert_eq!(host.go_to(Stage::Selected), [""; 0]);
    assert_eq!(host.read("etc/containerd/certs.d/new.example/ca.crt"), "new");

    let local = "use_local_image_pull = true\ndisable_snapshot";
    change("disable_snapshot", local);
    assert!(named(&host, CONFIG) == BOTH && !host.at(LINKED_CA).exists());
    change(local, "disable_snapshot");
    assert!(named(&host, CONFIG) == FIRST && host.at(LINKED_CA).exists());

    host.write(CONFIG, &host.read(CONFIG).replacen(&format!("\"{FIRST}\""), "'/own'", 1));
    host.go_to(Stage::Removed);
    assert!(named(&host, CONFIG) == "/own" && !host.at(LINKED_CA).exists());
}

#[test]
fn a_rollback_removes_the_links() {
    let (host, journal) = (node("2.4.2", IMAGES), &mut Journal::default());
    let before = host.tree();
    host.set_up(NODE, journal);
    assert!(host.at(LINKED_CA).exists());
    journal.roll_back().unwrap();
    assert_eq!(host.tree(), before);
}

#[test]
fn an_import_is_restored_even_after_the_main_file_was_rewritten() {
    const IMPORT: &str = "etc/containerd/conf.d/registries.toml";
    let main = format!("imports = [\"conf.d/*\"]\n{IMAGES}");
    for rewrites in [[false, false], [true, false], [false, true]] {
        let host = node("2.4.2", &main);
        host.write(IMPORT, &table(BOTH));
        for (is_rewritten, stage) in rewrites.into_iter().zip([Stage::Selected, Stage::Draining]) {
            host.set_up(NODE, &mut Journal::default());
            assert!(named(&host, IMPORT) == FIRST && host.at(LINKED_CA).exists());
            if is_rewritten {
                host.write(CONFIG, &main);
            }
            host.go_to(stage);
        }
        assert!(host.read(IMPORT) == table(BOTH) && !host.at(LINKED_CA).exists(), "{rewrites:?}");
        host.go_to(Stage::Removed);
        assert_eq!(host.read(CONFIG), main);
    }
}

#[test]
fn conf_d_is_edited_only_where_containerd_loads_it() {
    const IMPORT: &str = "etc/containerd/conf.d/registries.toml";
    for (version, imports, expected) in
        [("2.4.4", "", "/a"), ("2.4.4", "imports = []\n", "/a:/b"), ("2.4.3", "", "/a:/b")]
    {
        let main = format!("{imports}{IMAGES}");
        let host = node(version, &main);
        host.write(IMPORT, &table("/a:/b"));
        host.set_up(NODE, &mut Journal::default());
        assert_eq!(named(&host, IMPORT), expected, "{version}: {imports}");
        assert_eq!(host.read(CONFIG).contains("imports"), !imports.is_empty(), "{version}: {imports}");
        assert_eq!(fs::read_dir(host.at("etc/containerd/conf.d")).unwrap().count(), 1);
        assert_settled(&host);
        for stage in [Stage::Draining, Stage::Removed] {
            host.go_to(stage);
        }
        assert_eq!((host.read(CONFIG), host.read(IMPORT)), (main, table("/a:/b")));
    }
}

#[test]
fn flatcars_copy_names_one_directory() {
    const SHIPPED: &str = "usr/share/containerd/config.toml";
    let host = node("2.4.2", "");
    host.write("usr/lib/systemd/system/containerd.service", "ExecStart=containerd -c ${CONTAINERD_CONFIG}");
    host.write(SHIPPED, IMAGES);
    host.run_containerd(SHIPPED);
    host.set_up(NODE, &mut Journal::default());
    assert!(named(&host, "etc/d7y/containerd.toml") == FIRST && host.at(LINKED_CA).exists());
    host.go_to(Stage::Draining);
    assert!(named(&host, "etc/d7y/containerd.toml").is_empty() && !host.at(LINKED_CA).exists());
}

#[test]
fn a_drop_in_does_not_hide_the_users_later_value() {
    const OURS: &str = "etc/k0s/containerd.d/d7y.toml";
    let host = node("2.4.2", "");
    fs::create_dir_all(host.at("var/lib/k0s")).unwrap();
    std::os::unix::fs::symlink(host.at("usr/bin"), host.at("var/lib/k0s/bin")).unwrap();
    host.write("etc/systemd/system/k0sworker.service", "");
    host.write("etc/k0s/containerd.toml", "# k0s_managed=true\n");
    host.set_up(NODE, &mut Journal::default());
    assert!(named(&host, OURS) == FIRST && host.at(LINKED_CA).exists());
    assert_settled(&host);
    host.write("etc/k0s/containerd.d/certs.toml", &table("/own"));
    host.go_to(Stage::Selected);
    assert!(named(&host, OURS).is_empty() && !host.at(LINKED_CA).exists());
}
