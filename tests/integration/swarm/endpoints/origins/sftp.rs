//! rclone's SFTP server, and the system's `ssh` with a configuration of the test's own.

use d7y_origin::{FileAccess, SshSocket};
use d7y_types::{FileRef, FileVersion};
use serde_json::json;

use super::{ALL_BYTES, assert_fails, assert_guarded, origin, read, read_by, site, without_peer};
use crate::endpoints::site::{Server, Site};

/// `ssh` does not go by `$HOME`. `as KEY KNOWN_HOSTS WORDS` is `d7y` for who has those files.
const WORDS: &str = r#"mkdir -p bin; echo 'exec /usr/bin/ssh -F /dev/null -oIdentitiesOnly=yes -i $KEY -oUserKnownHostsFile=$KNOWN "$@"' | sed '1i#!/bin/sh' > bin/ssh
    chmod +x bin/ssh; as() { PATH=$PWD/bin:$PATH KEY=$PWD/$1 KNOWN=$PWD/$2 d7y "${@:3}"; }"#;

/// The server of `www`, and its `HOST:PORT`. It lets `key` in, and is the one of `known`.
async fn rclone(site: &Site) -> Option<(Server, String)> {
    let keys = r"for name in host key other; do ssh-keygen -qt ed25519 -N '' -f $name; done
        echo \* $(cat host.pub) > known; echo \* $(cat other.pub) > changed; touch unknown";
    site.sh(None, keys).await;
    site.rclone("sftp www --dir-cache-time 0s --key host --authorized-keys key.pub").await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_is_read_by_the_callers_ssh_and_by_nobody_who_has_no_key() {
    let site = site().await;
    let Some((_server, host)) = rclone(&site).await else { return };
    let (url, one) = (format!("sftp://me@{host}/m"), site.peer("one", &[], |_| {}).await);
    let peers = [site.peer("two", &[&one], |_| {}).await, one];
    without_peer(&site, &json!({}));
    let script = format!(
        "{WORDS}
        as key known get --peer one.yaml --disable-back-to-source {url}/; diff -r m www/m
        as key known get --peer two.yaml --disable-back-to-source {url}/large; cmp large www/m/large
        # The second login fails.
        sed -i '1a case $* in *-G*) ;; *) echo >> logins; [ $(wc -l < logins) = 2 ] && exit 255;; esac' bin/ssh
        as key known get --peer alone.yaml {url}/large -o - | cmp - www/m/large; test $(wc -l < logins) -gt 2
        # One that hangs does not keep the command's standard error open.
        sed -i '1a case $* in *-G*) ;; *) exec sleep 60;; esac' bin/ssh
        (as key known get --peer alone.yaml --timeout 2s {url}/large -o late 2>&1 || test $? = 3) | timeout 40 cat"
    );
    site.sh(None, &script).await;
    assert_eq!(read_by(&peers).await, [0, ALL_BYTES]);
    assert_guarded(&peers[1]).await;
    for (who, url, words) in [
        ("other known", format!("{url}/large"), "Permission denied"),
        ("key unknown", format!("{url}/large"), "Host key verification failed"),
        ("key changed", format!("{url}/large"), "Host key verification failed"),
        ("key known", format!("{url}/none"), "check the path"),
        ("key known", format!("{url}/sub"), "use -r"),
        ("key known", format!("sftp://me:s3cret@{host}/m/large"), "does not support passwords"),
        ("key known", format!("sftp://%24(id)@{host}/m/large"), "only letters"),
    ] {
        let script = format!(
            "{WORDS}\nas {who} get --peer one.yaml '{url}' -o refused 2> said && exit 1; cat said; test ! -e refused"
        );
        let said = site.sh(None, &script).await;
        assert!(said.contains(words), "{who}, {url}: {said}");
    }
}

#[tokio::test]
async fn no_ssh_is_had_by_another_peer_nor_from_who_has_taken_the_name_of_a_socket() {
    let (origin, file) = (origin(|_| {}), FileRef::new("sftp://127.0.0.1/a".into(), FileVersion::default()));
    assert_fails(read(&origin, &file, &FileAccess::of_stranger()).await, "needs the caller's own ssh");
    let name = format!("d7y-test-{}", std::process::id());
    let _taken = tokio::net::UnixListener::bind(format!("\0{name}")).unwrap();
    let socket = SshSocket { owner: nix::unistd::geteuid().as_raw() + 1, account: "a".into(), name };
    let access = FileAccess::with_headers([(SshSocket::HEADER, &*socket.to_string())]).unwrap();
    assert_fails(read(&origin, &file, &access).await, "has ended");
}
