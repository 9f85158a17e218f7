use super::*;
use crate::setup::docker::Docker;

const DAEMON_JSON: &str = "etc/docker/daemon.json";
const WITH_DOCKER: &str = "node --manager m.example --docker";

fn host_with_docker(version: &str) -> Host {
    let host = Host::new();
    host.install("usr/sbin/dockerd", &format!("echo Docker version {version}, build 411e817"));
    host.write("usr/lib/systemd/system/docker.service", "");
    host
}

fn select(host: &Host) -> Vec<String> {
    apply(&host.plan_from(WITH_DOCKER, "staging").unwrap().docker_edits, &mut Journal::default())
}

fn deselect(host: &Host) {
    apply(&Docker::find(host.0.path()).unwrap().unwrap().deselect().unwrap(), &mut Journal::default());
}

fn settings(host: &Host) -> Value {
    serde_json::from_str(&host.read(DAEMON_JSON)).unwrap()
}

#[test]
fn daemon_json_is_merged_and_restored_byte_for_byte() {
    for original in [
        None,
        Some("\u{feff}{\"debug\":true}\r\n"),
        Some(r#"{"storage-driver": "overlay2", "features": {"cdi": true, "containerd-snapshotter": false}}"#),
    ] {
        let host = host_with_docker("26.1.5+dfsg1");
        fs::create_dir_all(host.at("etc/docker")).unwrap();
        original.iter().for_each(|text| host.write(DAEMON_JSON, text));
        let before = host.tree();
        assert!(host.plan_from(NODE, "staging").unwrap().docker_edits.is_empty());
        assert_eq!(select(&host), ["docker"]);
        let found = settings(&host);
        assert!(found["storage-driver"] == "d7y" && found["features"]["containerd-snapshotter"] == true);
        for key in ["debug", "cdi"] {
            assert_eq!(host.read(DAEMON_JSON).contains(key), original.is_some_and(|text| text.contains(key)));
        }
        assert!(select(&host).is_empty());
        deselect(&host);
        assert_eq!(host.tree(), before);
    }
}

#[test]
fn a_linked_daemon_json_stays_a_link() {
    let host = host_with_docker("28.5.2");
    fs::create_dir_all(host.at("etc/docker")).unwrap();
    std::os::unix::fs::symlink("../kept.json", host.at(DAEMON_JSON)).unwrap();
    assert!(host.error(WITH_DOCKER).contains("does not exist"));
    host.write("etc/kept.json", "");
    assert_eq!(select(&host), ["docker"]);
    deselect(&host);
    assert!(host.at(DAEMON_JSON).is_symlink() && host.read("etc/kept.json").is_empty());
}

#[test]
fn settings_made_by_hand_outlive_the_uninstall() {
    let host = host_with_docker("28.5.2");
    select(&host);
    host.write(DAEMON_JSON, &host.read(DAEMON_JSON).replacen('{', "{\"debug\": true,", 1));
    deselect(&host);
    assert_eq!(settings(&host), json!({"debug": true}));
    host.write(DAEMON_JSON, r#"{"storage-driver": "d7y", "features": {"containerd-snapshotter": true}}"#);
    deselect(&host);
    assert_eq!(settings(&host), json!({"features": {"containerd-snapshotter": true}}));
}

#[test]
fn uninstall_waits_for_a_stopped_docker_and_for_its_containers() {
    let host = host_with_docker("26.1.5");
    let users = || Docker::find(host.0.path()).unwrap().unwrap().users().unwrap();
    assert!(users().is_empty());
    select(&host);
    host.write("data/containers/1/config.v2.json", r#"{"Name": "/db", "Driver": "d7y"}"#);
    assert_eq!(users(), ["Docker, which must be running so that its containers can be checked"]);
    host.write("proc/7/comm", "dockerd\n");
    host.write("proc/7/cgroup", "0::/system.slice/docker.service\n");
    host.write("proc/7/cmdline", "/usr/sbin/dockerd\0--data-root=/data\0");
    assert_eq!(users(), ["Docker container db"]);
}

#[test]
fn a_docker_that_cannot_be_switched_is_refused() {
    assert!(Host::new().error(WITH_DOCKER).contains("no docker.service"));
    assert!(host_with_docker("24.0.9").error(WITH_DOCKER).contains("too old"));
    let host = host_with_docker("26.1.5");
    assert!(host.error("seed --manager m --docker").contains("role node"));
    host.write("data/containers/1/config.v2.json", r#"{"Name": "/db", "Driver": "overlay2"}"#);
    for (text, part) in [
        ("// ours\n{}", "not a JSON object"),
        (r#"{"features": 1}"#, "features"),
        (r#"{"containerd": "/run/other.sock"}"#, "/run/other.sock"),
        (r#"{"data-root": "/data"}"#, "remove them first: db"),
    ] {
        host.write(DAEMON_JSON, text);
        assert!(host.error(WITH_DOCKER).contains(part), "{text}: {}", host.error(WITH_DOCKER));
    }
}

#[test]
fn settings_that_conflict_with_d7y_are_refused_wherever_they_are() {
    const DROP_IN: &str = "etc/systemd/system/docker.service.d/own.conf";
    const UNIT: &str =
        "[Service]\nEnvironmentFile=-/etc/default/docker\nExecStart=/usr/sbin/dockerd -H fd:// $OPTS\n";
    let selected = r#"{"storage-driver": "d7y", "features": {"containerd-snapshotter": true, "embedded-containerd": true}}"#;
    for (file, text, refusal) in [
        (DAEMON_JSON, r#"{"userns-remap": "default"}"#, Some("userns-remap")),
        (DAEMON_JSON, r#"{"features": {"embedded-containerd": true}}"#, Some("embedded-containerd")),
        (DAEMON_JSON, selected, Some("embedded-containerd")),
        (DAEMON_JSON, r#"{"userns-remap": "", "features": {"embedded-containerd": false}}"#, None),
        ("proc/7/cmdline", "dockerd\0--userns-remap\0default\0", Some("userns-remap")),
        ("proc/7/cmdline", "dockerd\0--feature=embedded-containerd\0", Some("embedded-containerd")),
        ("proc/7/cmdline", "dockerd\0--feature\0cdi=true\0", Some("--feature cdi")),
        ("proc/7/cmdline", "dockerd\0-s\0overlay2\0", Some("-s overlay2")),
        ("proc/7/cmdline", "dockerd\0--selinux-enabled\0--userns-remap=\0", None),
        (
            DROP_IN,
            "ExecStart=\nExecStart=dockerd \\\n# why\n  --userns-remap=\"a:b\"\n",
            Some("userns-remap"),
        ),
        (DROP_IN, "Environment=A=b \"OPTS=-D --feature embedded-containerd\"\n", Some("embedded-containerd")),
        (DROP_IN, "#ExecStart=dockerd --userns-remap=default\nEnvironment=UNUSED=--feature=cdi\n", None),
        ("etc/default/docker", "OPTS='--debug --storage-driver=zfs'\n", Some("--storage-driver zfs")),
        ("etc/default/docker", "#OPTS=--userns-remap=default\n", None),
    ] {
        let host = host_with_docker("29.7.0");
        host.write("usr/lib/systemd/system/docker.service", UNIT);
        host.write("proc/7/comm", "dockerd\n");
        host.write("proc/7/cgroup", "0::/system.slice/docker.service\n");
        host.write(file, text);
        let error = host.plan_from(WITH_DOCKER, "staging").err().map(|error| format!("{error:#}"));
        assert_eq!(error.is_some(), refusal.is_some(), "{text}: {error:?}");
        assert!(error.unwrap_or_default().contains(refusal.unwrap_or_default()), "{text}");
        assert!(host.plan_from(NODE, "staging").is_ok(), "{text}");
    }
}
