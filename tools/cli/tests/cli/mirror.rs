//! `d7y mirror config`: what it makes of users' files.

use std::fs;
use std::path::Path;
use std::sync::LazyLock;

use tokio::net::TcpSocket;

use crate::program::{Ended, d7y};

/// A port that refuses connections for as long as the tests run. `--write` probes the address that it is given.
static CLOSED: LazyLock<(TcpSocket, String)> = LazyLock::new(|| {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let at = socket.local_addr().unwrap().to_string();
    (socket, at)
});

fn config(etc: &Path, words: &[&str]) -> Ended {
    let probed = if words.contains(&"--at") { &[][..] } else { &["--at", &CLOSED.1] };
    d7y([&["mirror", "config", "--etc", etc.to_str().unwrap()], probed, words].concat())
}

#[test]
fn what_is_written_can_be_taken_out_again_and_nothing_else_changes() {
    let directory = tempfile::tempdir().unwrap();
    let etc = directory.path();
    let files = [
        (
            "containerd/certs.d/_default/hosts.toml",
            "server = \"https://mirror.example\"\n\n[host.\"https://other.example\"]\n  capabilities = [\"pull\"]\n",
            format!("http://{}", CLOSED.1),
        ),
        (
            "docker/daemon.json",
            "{\n  \"debug\": true,\n  \"registry-mirrors\": [\n    \"https://other.example\"\n  ]\n}\n",
            format!("http://{}", CLOSED.1),
        ),
        ("containers/registries.conf.d/50-d7y.conf", "", format!("{}/ghcr.io", CLOSED.1)),
    ];
    for (file, before, _) in &files {
        fs::create_dir_all(etc.join(file).parent().unwrap()).unwrap();
        if !before.is_empty() {
            fs::write(etc.join(file), before).unwrap();
        }
    }
    let shown = d7y(["mirror", "config", "docker", "--etc", etc.to_str().unwrap()]);
    assert!(shown.code == Some(0) && shown.stdout.contains("http://127.0.0.1:4001"), "{shown:?}");
    for _ in 0..2 {
        config(etc, &["--write", "--registry", "ghcr.io", "--registry", "docker.io"]).check(0, &[]);
        for (file, before, peer) in &files {
            let now = fs::read_to_string(etc.join(file)).unwrap();
            assert_eq!(now.matches(peer).count(), 1, "{file}: {now}");
            // Before others: they are asked in their order.
            let other = now.find("other.example").unwrap_or(now.len());
            assert!(now.find(peer).unwrap() < other, "{file}: {now}");
            assert!(before.is_empty() || other < now.len(), "{file}: {now}");
        }
    }
    config(etc, &["--undo"]).check(0, &[]);
    for (file, before, _) in &files {
        assert_eq!(fs::read_to_string(etc.join(file)).unwrap_or_default(), *before, "{file}");
    }
}

#[test]
fn daemon_json_may_have_a_byte_order_mark() {
    let etc = tempfile::tempdir().unwrap();
    fs::create_dir(etc.path().join("docker")).unwrap();
    fs::write(etc.path().join("docker/daemon.json"), "\u{feff}{\"debug\": true}\r\n").unwrap();
    let shown = config(etc.path(), &["docker"]);
    assert!(shown.code == Some(0) && shown.stdout.contains("\"debug\": true"), "{shown:?}");
}

#[test]
fn who_installs_it_is_told_that_no_peer_listens_there() {
    let directory = tempfile::tempdir().unwrap();
    let written = config(directory.path(), &["--write", "docker"]);
    let told = written.stderr.contains(&format!("mirror.listen: {}", CLOSED.1))
        && written.stderr.contains("peer.yaml");
    assert!(written.code == Some(0) && told, "{written:?}");
}

#[test]
fn files_that_are_not_what_they_should_be_stay() {
    let directory = tempfile::tempdir().unwrap();
    let etc = directory.path();
    config(etc, &["--write"]).fails(1, "name the program");
    for (client, file, text) in [
        ("docker", "docker/daemon.json", "[1]"),
        ("docker", "docker/daemon.json", "{\"registry-mirrors\": 1}"),
        ("containerd", "containerd/certs.d/_default/hosts.toml", "server = \n"),
    ] {
        fs::create_dir_all(etc.join(file).parent().unwrap()).unwrap();
        fs::write(etc.join(file), text).unwrap();
        config(etc, &["--write", client]).fails(1, "was not changed");
        assert_eq!(fs::read_to_string(etc.join(file)).unwrap(), text);
    }
}

#[test]
fn each_client_has_its_command_with_a_dry_run_and_a_backup() {
    for (client, file, before, then) in [
        ("docker", "docker/daemon.json", Some("{\n  \"debug\": true\n}\n"), "reload docker"),
        ("podman", "containers/registries.conf.d/50-d7y.conf", None, "next pull"),
        ("crio", "containers/registries.conf.d/50-d7y.conf", None, "reload crio"),
    ] {
        let etc = tempfile::tempdir().unwrap();
        let path = etc.path().join(file);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        before.inspect(|text| fs::write(&path, text).unwrap());
        // The flags, a part of what is said, and whether the file names the peer then.
        for (flags, said, is_installed) in [
            ("--undo", "needs no change", false),
            ("--dry-run", &CLOSED.1, false),
            ("--write", then, true),
            ("--write", "needs no change", true),
            ("--undo --dry-run", "would change:\n  - ", true),
            ("--undo", "has changed", false),
        ] {
            let words = [client, "config", "--at", &CLOSED.1, "--etc", etc.path().to_str().unwrap()];
            let ended = d7y(words.into_iter().chain(flags.split(' ')));
            assert!(ended.code == Some(0) && ended.stdout.contains(said), "{client} {flags}: {ended:?}");
            let now = fs::read_to_string(&path).ok();
            assert_eq!(now.as_deref() != before, is_installed, "{client} {flags}: {now:?}");
        }
        assert_eq!(fs::read_to_string(format!("{}.before-d7y", path.display())).ok().as_deref(), before);
    }
}

#[test]
fn what_the_owner_has_added_to_our_file_is_kept_when_it_goes() {
    let etc = tempfile::tempdir().unwrap();
    let path = etc.path().join("containers/registries.conf.d/50-d7y.conf");
    fs::create_dir(etc.path().join("containers")).unwrap();
    config(etc.path(), &["--write"]);
    let text = fs::read_to_string(&path).unwrap() + "\n[[registry.mirror]]\nlocation = 'own.example'\n";
    fs::write(&path, &text).unwrap();
    config(etc.path(), &["--undo"]);
    assert_eq!(fs::read_to_string(format!("{}.before-d7y", path.display())).unwrap(), text);
}

#[test]
fn dockers_file_stays_a_link_and_is_not_rewritten_for_nothing() {
    let directory = tempfile::tempdir().unwrap();
    let (etc, text) = (directory.path(), r#"{"z": 1, "debug": true}"#);
    fs::create_dir(etc.join("docker")).unwrap();
    fs::write(etc.join("kept.json"), text).unwrap();
    std::os::unix::fs::symlink("../kept.json", etc.join("docker/daemon.json")).unwrap();
    config(etc, &["--undo"]);
    assert_eq!(fs::read_to_string(etc.join("docker/daemon.json")).unwrap(), text);
    config(etc, &["--write"]);
    assert!(fs::read_to_string(etc.join("kept.json")).unwrap().contains(&CLOSED.1));
}

#[test]
fn a_link_and_its_target_are_never_lost() {
    let directory = tempfile::tempdir().unwrap();
    let etc = directory.path();
    let (link, target) = (etc.join("docker/daemon.json"), etc.join("kept.json"));
    fs::create_dir(etc.join("docker")).unwrap();
    std::os::unix::fs::symlink("../kept.json", &link).unwrap();
    config(etc, &["--write", "docker"]).fails(1, "a link to ../kept.json, which does not exist");
    fs::write(&target, "").unwrap();
    config(etc, &["--write", "docker"]).check(0, &[]);
    config(etc, &["--undo", "docker"]).check(0, &[]);
    assert!(link.is_symlink() && fs::read_to_string(&target).unwrap().is_empty());
}

#[test]
fn the_owners_entry_for_a_registry_is_not_replaced() {
    for (file, text, expected) in [
        ("registries.conf", "[[registry]]\nlocation = 'docker.io'\nblocked = true", 1),
        ("registries.conf", "[registries.block]\nregistries = ['docker.io']", 1),
        ("registries.conf.d/99.conf", "[[registry]]\nprefix = 'docker.io'\nlocation = 'own.example'", 1),
        ("registries.conf", "[[registry]]\nprefix = '*.io'\nblocked = true", 1),
        ("registries.conf.d/99.conf.old", "[[registry]]\nlocation = 'docker.io'", 0),
        ("registries.conf", "[[registry]]\nprefix = 'own.example'\nlocation = 'docker.io'", 0),
    ] {
        let etc = tempfile::tempdir().unwrap();
        let containers = etc.path().join("containers");
        fs::create_dir_all(containers.join("registries.conf.d")).unwrap();
        fs::write(containers.join(file), text).unwrap();
        let ended = config(etc.path(), &["--write"]);
        assert_eq!(ended.code, Some(expected), "{text}: {ended:?}");
        assert_eq!(containers.join("registries.conf.d/50-d7y.conf").exists(), expected == 0, "{text}");
        assert_eq!(ended.stderr.contains("add the peer there"), expected == 1, "{ended:?}");
    }
}

#[test]
fn what_is_no_host_is_written_nowhere() {
    let etc = tempfile::tempdir().unwrap();
    for words in
        [["--at", "http://127.0.0.1:4001"], ["--at", "a:b"], ["--registry", "a\"b"], ["--registry", ""]]
    {
        config(etc.path(), &[&["--write", "docker", "podman"][..], &words].concat()).fails(2, "host:port");
    }
}

#[test]
fn dockers_user_is_told_how_other_registries_come_through_the_peer() {
    let etc = tempfile::tempdir().unwrap();
    let told = config(etc.path(), &["docker", "--registry", "docker.io", "--registry", "r.example:5000"]);
    assert_eq!(told.stderr.matches("only for Docker Hub").count(), 1, "{told:?}");
    assert!(told.stderr.contains(&format!("{}/r.example.port5000/IMAGE", CLOSED.1)), "{told:?}");
}

#[test]
fn port_of_a_silent_program_is_written_nowhere() {
    let (etc, silent) = (tempfile::tempdir().unwrap(), std::net::TcpListener::bind("127.0.0.1:0").unwrap());
    let at = silent.local_addr().unwrap().to_string();
    config(etc.path(), &["--write", "--at", &at, "containerd", "docker"])
        .fails(1, "does not answer as a d7y mirror");
    assert_eq!(fs::read_dir(etc.path()).unwrap().count(), 0);
}

#[test]
fn containerd_entry_moves_behind_the_certificates_of_other_registries() {
    let etc = tempfile::tempdir().unwrap();
    let [first, second] = ["containerd", "docker"].map(|name| etc.path().join(name).join("certs.d"));
    config(etc.path(), &["--write", "containerd"]).check(0, &[]);
    fs::create_dir_all(second.join("company.example_5000_")).unwrap();
    config(etc.path(), &["--write", "containerd"])
        .check(0, &["settings of their own", "company.example:5000"]);
    assert!(!first.join("_default").exists() && second.join("_default/hosts.toml").exists());
    config(etc.path(), &["--undo", "containerd"]).check(0, &[]);
    assert!(!second.join("_default").exists());
}

#[test]
fn containerd_entry_lists_the_certificates_that_it_would_hide() {
    let etc = tempfile::tempdir().unwrap();
    let default = etc.path().join("containerd/certs.d/_default");
    fs::create_dir_all(&default).unwrap();
    for name in ["ca.crt", "node.cert", "node.key"] {
        fs::write(default.join(name), "").unwrap();
    }
    config(etc.path(), &["--write", "containerd"]).check(0, &[]);
    let text = fs::read_to_string(default.join("hosts.toml")).unwrap();
    assert!(text.contains("ca = [\"ca.crt\"]\nclient = [[\"node.cert\", \"node.key\"]]\n"), "{text}");
    config(etc.path(), &["--undo", "containerd"]).check(0, &[]);
    assert_eq!(fs::read_dir(default).unwrap().count(), 3);
}
