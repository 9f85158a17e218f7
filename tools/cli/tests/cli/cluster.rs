//! `d7y cluster` against a manager in this process.

use std::os::unix::fs::PermissionsExt;

use crate::daemons::{manager_config, tasks};
use crate::program::{d7y, d7y_with};

#[tokio::test(flavor = "multi_thread")]
async fn a_host_joins_is_listed_and_revoked_and_the_doctor_says_so() {
    let directory = tempfile::tempdir().unwrap();
    let at = |name: &str| directory.path().join(name).display().to_string();
    let (secret, own) = (at("first/cluster.secret"), at("node/cluster.secret"));
    assert_eq!(d7y(["cluster", "init", "--file", &secret]).code, Some(0));
    let mut config = manager_config(directory.path());
    config.cluster.secret_file = secret.clone().into();
    let manager = d7y_manager::start(config, &tasks()).await.unwrap().grpc.to_string();
    let with = |file: &str, words: &[&str]| {
        d7y([&["cluster"], words, &["--manager", &manager, "--file", file]].concat())
    };
    let token = with(&secret, &["join-token", "--uses", "3"]).stdout;
    let join = |manager: &str, more: &[&str]| {
        let words = [&["cluster", "join", manager, "--name", "node-1", "--file", &own], more].concat();
        d7y_with(&[("D7Y_JOIN_TOKEN", &token)], words)
    };
    let mistyped = join(&manager, &[&token[..60]]);
    mistyped.fails(1, "96 hex digits");
    assert!(!mistyped.stderr.contains(&token[..60]));
    join(&manager, &[&of_another_cluster(&token)]).fails(1, "is not the manager that created this token");
    join("127.0.0.1:1", &[]).fails(1, "the request to the manager at");
    let pending = std::fs::read_to_string(at("node/cluster.joining")).unwrap();
    assert_eq!(join(&manager, &[]).code, Some(0));
    let (joined, first) = (std::fs::read_to_string(&own).unwrap(), std::fs::read_to_string(&secret).unwrap());
    assert!(joined.contains(&pending), "a join that was cut short goes on with its key");
    assert!(
        matches!(first.lines().map(|line| joined.contains(line)).collect::<Vec<_>>()[..], [false, true]),
        "the seeds' key alone"
    );
    assert_eq!(std::fs::metadata(&own).unwrap().permissions().mode() & 0o777, 0o600);
    assert_eq!(file_names(&at("node")), ["cluster.secret"]);
    join(&manager, &[]).fails(1, "--replace");
    with(&own, &["join-token"]).fails(1, "on the manager's host");
    std::fs::write(at("first/manager.yaml"), "{}").unwrap();
    d7y(["cluster", "join", &manager, &token, "--replace", "--file", &secret])
        .fails(1, "a manager needs the secret");
    d7y(["cluster", "init", "--file", &own]).fails(1, "has already joined");

    let text = format!(
        "manager: {{address: \"{manager}\"}}\ncluster: {{secretFile: {own}}}\nstore: {{directory: {}}}\n",
        at("store")
    );
    let doctor = || about_the_secret(&at("peer.yaml"), &text);
    let listed = || with(&secret, &["hosts"]).stdout.split_whitespace().collect::<Vec<_>>().join(" ");
    assert!(doctor().starts_with("ok") && doctor().contains("joined as node-1"), "{}", doctor());
    assert!(listed().contains("node-1 node valid") && listed().contains("1 node any 2"), "{}", listed());
    let revoked = with(&secret, &["revoke", "node-1"]);
    assert!(revoked.code == Some(0) && revoked.stderr.contains("revoke --token 1"), "{revoked:?}");
    with(&secret, &["revoke", "node-1"]).fails(1, "already revoked");
    assert!(doctor().starts_with("warning") && doctor().contains("has been revoked"), "{}", doctor());
    assert_eq!(join(&manager, &["--replace"]).code, Some(0));
    assert_eq!(with(&secret, &["revoke", "--token", "1"]).code, Some(0));
    let listed = listed();
    assert!(
        listed.contains("node-1 node revoked")
            && listed.contains("node-1 node valid")
            && !listed.contains("USES"),
        "{listed}"
    );
}

/// The doctor's line; no other one blames the manager, which runs.
fn about_the_secret(peer: &str, config: &str) -> String {
    std::fs::write(peer, config).unwrap();
    let said = d7y(["doctor", "--peer", peer, "--containerd", "/no/such/containerd"]).stdout;
    assert!(!said.contains("systemctl start d7y-manager"), "{said}");
    said.lines().find(|line| line.contains(" cluster.secret ")).unwrap().to_owned()
}

fn of_another_cluster(token: &str) -> String {
    format!("{}{}{}", &token[..5], u8::from(&token[5..6] == "0"), token[6..].trim())
}

fn file_names(directory: &str) -> Vec<String> {
    let entries = std::fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().file_name());
    let mut names: Vec<_> = entries.map(|name| name.into_string().unwrap()).collect();
    names.sort();
    names
}

#[test]
fn init_marks_the_host_as_secured() {
    let directory = tempfile::tempdir().unwrap();
    let directory = directory.path().to_str().unwrap();
    let ended = d7y(["cluster", "init", "--file", &format!("{directory}/cluster.secret")]);
    assert_eq!(ended.code, Some(0));
    assert!(ended.stderr.starts_with("Created ") && ended.stderr.lines().count() == 2, "{ended:?}");
    assert_eq!(ended.stdout.lines().map(|line| &line[..7]).collect::<Vec<_>>(), ["scp -p "; 2]);
    assert!(ended.stdout.contains("only with gossip.layerTrust: members"), "{ended:?}");
    assert_eq!(file_names(directory), ["cluster.secret", "index.key"]);
}
