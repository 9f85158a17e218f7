//! Quotas whose reset a 429 announces.

use std::sync::OnceLock;
use std::time::Instant;

use d7y_origin::FileAccess;
use d7y_types::{ByteRange, FileRef};

use super::*;
use crate::files::{BYTES, FILE, file, version};
use crate::scripted::{Reply, Server};

fn waiting_origin() -> Origin {
    let retry = RetryConfig { max_quota_wait: RetryConfig::default().max_quota_wait, ..config().retry };
    Origin::new(OriginConfig { retry, ..config() }).unwrap()
}

async fn read_file(origin: &Origin, server: &Server, login: Option<&str>) -> Result<Vec<u8>, OriginError> {
    let access = FileAccess::with_headers(login.map(|login| ("authorization", login))).unwrap();
    let wanted = FileRef::new(server.url("/file"), version(Some(BYTES)));
    origin.read_file_range(&wanted, &access, ByteRange::new(0, BYTES as u64)).await
}

#[tokio::test]
async fn an_announced_reset_is_waited_for_without_further_requests() {
    let announcements: [&[(&str, &str)]; 5] = [
        &[("retry-after", "2")],
        &[("retry-after", "2.5")],
        &[("ratelimit", r#""resolvers";r=0;t=1"#)],
        &[("ratelimit-remaining", "0"), ("ratelimit-reset", "2")],
        &[("x-ratelimit-remaining", "0"), ("x-ratelimit-reset", "2")],
    ];
    let check = async |headers: &'static [(&'static str, &'static str)], is_blob: bool| {
        let first = OnceLock::new();
        let server = Server::start(move |it| match first.get_or_init(Instant::now).elapsed().as_secs() {
            0..2 => headers.iter().fold(Reply::status(429), |reply, (name, value)| reply.with(name, *value)),
            _ => file(it),
        });
        match is_blob {
            true => assert_reads(&waiting_origin(), &server.blob(BYTES), &FILE).await,
            false => assert!(read_file(&waiting_origin(), &server, None).await.unwrap() == *FILE),
        }
        assert_eq!(server.asked().len(), 2, "{headers:?}");
    };
    let cases = announcements.into_iter().flat_map(|headers| [check(headers, true), check(headers, false)]);
    futures_util::future::join_all(cases).await;
}

#[tokio::test]
async fn a_reset_holds_back_only_requests_with_the_same_login() {
    let server = Server::start(|it| match it.header("authorization") {
        Some("other") => file(it),
        _ => Reply::status(429).with("retry-after", "300"),
    });
    for login in [None, Some("limited")] {
        let (origin, before) = (waiting_origin(), server.asked().len());
        let others = async {
            while origin.quota_reset().is_none() {
                tokio::task::yield_now().await;
            }
            let same = read_file(&origin.without_quota_waits(), &server, login).await;
            assert_eq!(kind(&same.map(drop)), "rate-limited");
            read_file(&origin, &server, Some("other")).await.unwrap();
        };
        tokio::select! {
            ended = read_file(&origin, &server, login) => panic!("it did not wait: {ended:?}"),
            () = others => assert_eq!(server.asked().len() - before, 2),
        }
    }
}
