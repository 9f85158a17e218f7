//! Files that change but keep their date and length, as after a reproducible build.

use super::*;

/// With nginx's ETag, and without any.
const VALIDATORS: [&str; 2] = ["ETag: \"5ed4d1a0-9\"\n", ""];

#[tokio::test(flavor = "multi_thread")]
async fn a_changed_file_with_the_same_date_and_length_is_not_reused() {
    let release = Arc::new(AtomicUsize::new(0));
    let file = |bytes: usize, release: usize| {
        let mut file = content(bytes);
        file[if release == 1 { bytes / 2 } else { bytes - 1 }] ^= release as u8;
        file
    };
    let now = release.clone();
    let origin = Scripted::start(move |request| {
        let [_, kind, bytes] = request.path().split('/').collect::<Vec<_>>()[..] else {
            panic!("no such file")
        };
        let head = format!("Accept-Ranges: bytes\n{}{OLD}", VALIDATORS[kind.parse::<usize>().unwrap()]);
        request.file(&head, &file(bytes.parse().unwrap(), now.load(Ordering::Relaxed)))
    });
    let site = Site::start().await;
    let _peers = site.swarm(on_loopback).await;
    for (kind, bytes) in [(0, 6), (1, 70_001), (0, (1 << 20) + 7), (1, 3 << 20)] {
        let url = format!("http://{}/{kind}/{bytes}", origin.address);
        for number in 0..3 {
            release.store(number, Ordering::Relaxed);
            for node in ["one", "two"] {
                let (got, said) = get(&site, node, &url).await;
                assert!(got == Some(file(bytes, number)), "{url}, release {number}, node {node}: {said}");
                assert_eq!(said.contains(UNSHARED), bytes < 1 << 20, "{url}: {said}");
            }
            site.sh(None, &format!("d7y get --peer /dev/null --endpoint none.sock -o kept {url} 2>&1")).await;
            assert!(std::fs::read(site.path("kept")).unwrap() == file(bytes, number), "{url} without a peer");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_that_offers_no_ranges_is_sampled_at_the_beginning() {
    let release = Arc::new(AtomicUsize::new(0));
    let file = |release: usize| [vec![release as u8], content(2 << 20), vec![release as u8]].concat();
    let now = release.clone();
    let origin = Scripted::start(move |request| {
        let file = file(now.load(Ordering::Relaxed));
        match request.path() {
            "/undeclared" => request.file(OLD, &file),
            "/ignored" => Message::new(&format!("200\nAccept-Ranges: bytes\n{OLD}"), file),
            _ => Message::new(&format!("200\n{OLD}"), file),
        }
    });
    let site = Site::start().await;
    let _peers = site.swarm(on_loopback).await;
    for ranges in ["undeclared", "ignored", "none"] {
        let url = format!("http://{}/{ranges}", origin.address);
        for number in 0..2 {
            release.store(number, Ordering::Relaxed);
            let (got, said) = get(&site, "one", &url).await;
            assert!(got == Some(file(number)) && !said.contains(UNSHARED), "{url}, release {number}: {said}");
            site.sh(None, &format!("d7y get --peer /dev/null --endpoint none.sock -o kept {url} 2>&1")).await;
            assert!(std::fs::read(site.path("kept")).unwrap() == file(number), "{url} without a peer");
        }
    }
}
