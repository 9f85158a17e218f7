//! Files behind signed URLs, mirrors and links that are valid once.

use std::sync::atomic::{AtomicUsize, Ordering};

use super::{Message, Scripted, Site, body, content, cut_off, get, on_loopback};
use crate::endpoints::site::{gives_by_name, stored_files};
use crate::rig::until;

#[tokio::test(flavor = "multi_thread")]
async fn a_signed_file_is_given_only_to_members_that_can_read_it() {
    let site = Site::start().await;
    let secret = site.serve("signed/a", body(1));
    site.serve("bait", body(2));
    let [seed, _one, _two] = site.swarm(|_| {}).await;
    let digest = "--digest sha256:$(sha256sum www/signed/a | cut -c-64)";
    let signed = |by: &str| format!("\"$HTTP/signed/a?Expires={by}&Signature=good\" {digest}");
    assert!(get(&site, "one", &signed("1")).await.0.as_ref() == Some(&secret));
    let (got, said) = get(&site, "two", &format!("$HTTP/bait {digest}")).await;
    assert!(got.is_none(), "{said}");
    let _three = site.peer("three", &[&seed], |_| {}).await;
    assert!(get(&site, "three", &signed("2")).await.0.as_ref() == Some(&secret));
    assert!(site.sent("/signed/").await < secret.len() + 10, "one copy, and a byte for each check");
}

/// The seed reads the file again with the URL that it still knows. That does not make the forged URL a proof.
#[tokio::test(flavor = "multi_thread")]
async fn a_forged_signature_opens_no_file_that_another_url_has_downloaded() {
    let site = Site::start().await;
    site.serve("signed/a", body(1));
    let seed = site.peer("seed", &[], |config| config.role = d7y_peer::Role::Seed).await;
    assert!(get(&site, "seed", "\"$HTTP/signed/a?Expires=1&Signature=good\"").await.0.is_some());
    let mut forged = stored_files(&seed).pop().unwrap();
    forged.url = format!("{}?Expires=1&Signature=forged", forged.without_query());
    site.sh(None, "d7y task rm --peer seed.yaml $HTTP/signed/a").await;
    assert!(!gives_by_name(&seed, &forged).await);
    until("the seed has ended its read", async || !seed.client.tasks(crate::SOON).await.unwrap().is_empty())
        .await;
    assert!(!gives_by_name(&seed, &forged).await);
}

/// Each signature expires after one download, which breaks off halfway.
#[tokio::test(flavor = "multi_thread")]
async fn a_hubs_signed_url_is_renewed_during_a_download() {
    use sha2::{Digest, Sha256};
    let (file, signed, spent) = (content(1 << 20), AtomicUsize::new(1), AtomicUsize::new(0));
    let (served, digest) = (file.clone(), hex::encode(Sha256::digest(&file)));
    let storage = Scripted::start(move |request| {
        let number: usize = request.target().rsplit('=').next().unwrap().parse().unwrap();
        let response = request.file("ETag: \"1\"", &served);
        if request.method() == "HEAD" || number <= spent.load(Ordering::Relaxed) {
            Message::new("403", "expired")
        } else if response.body.len() > 400_000 {
            spent.store(number, Ordering::Relaxed);
            cut_off(response)
        } else {
            response
        }
    });
    let at = storage.address;
    let hub = Scripted::start(move |_| {
        let number = signed.fetch_add(1, Ordering::Relaxed);
        let about = format!("X-Repo-Commit: 0a\nX-Linked-Etag: \"{digest}\"\nX-Linked-Size: {}", 1 << 20);
        Message::new(&format!("302\nLocation: http://{at}/a?Expires=1&Signature={number}\n{about}"), "")
    });
    let endpoint = format!("http://{}", hub.address);
    let site = Site::start().await;
    for way in ["get", "endpoint", "direct"] {
        let node = site
            .peer(way, &[], |config| {
                on_loopback(config);
                config.hub.endpoint = endpoint.clone();
            })
            .await;
        let get = format!("d7y get --peer {way}.yaml --hf-base-url {endpoint} hf://org/model/a -o got");
        let script = match way {
            "get" => format!("{get} --disable-back-to-source"),
            "direct" => format!("{get} -e none.sock"),
            _ => format!("curl -fsS -o got http://{}/org/model/resolve/main/a", node.running.hub.unwrap()),
        };
        site.sh(None, &format!("rm -f got; {script}")).await;
        assert!(site.got() == file, "{way}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_file_that_curl_and_wget_download_is_downloaded() {
    let (turn, gets) = (AtomicUsize::new(0), AtomicUsize::new(0));
    let origin = Scripted::start(move |request| match (request.method(), request.path()) {
        ("HEAD", "/once") => Message::new("405", ""),
        ("HEAD", path @ ("/401" | "/404" | "/500")) => Message::new(&path[1..], ""),
        (_, "/once") if gets.fetch_add(1, Ordering::Relaxed) > 0 => Message::new("403", ""),
        (_, "/mirrors") => {
            request.file(&format!("ETag: \"{}\"", turn.fetch_add(1, Ordering::Relaxed)), b"abc")
        }
        (_, "/moved") => Message::new("302\nLocation: /\u{fc} b", ""),
        _ => {
            let seen = ["accept", "user-agent", "authorization"].map(|name| request.header(name));
            request.file("ETag: \"1\"", format!("{} {seen:?}", request.target()).as_bytes())
        }
    });
    let (site, _node) = Site::with_node(on_loopback).await;
    let script = format!(
        r#"at={}; get() {{ d7y get --peer node.yaml -o - "$@"; }}
        for url in $at/401 $at/404 $at/500 $at/moved "$at/a/../b?c=%2B#d"; do
            get -H 'User-Agent: a' "http://$url" > ours
            curl -fsSL -H 'User-Agent: a' "http://$url" | tr a-z A-Z | cmp - <(tr a-z A-Z < ours)
            wget -qO- --header 'User-Agent: a' "http://$url" | cmp - ours
        done
        login=(-H 'User-Agent: a' -H 'Authorization: b' http://me:secret@$at/login)
        get "${{login[@]}}" | cmp - <(curl -fsS "${{login[@]}}")
        get http://$at/once > once
        get http://$at/mirrors --digest sha256:$(printf abc | sha256sum | cut -c-64)"#,
        origin.address
    );
    assert_eq!(site.sh(None, &script).await, "abc");
}
