//! Unusual answers to the request that resumes a download. Servers have given each of them to other clients.

use d7y_origin::{FileAccess, RangedBlob};
use d7y_types::FileRef;
use futures_util::TryStreamExt;

use super::*;
use crate::files::{BYTES, FILE, file, version};
use crate::scripted::{Asked, Reply, Script, Server};

const CUT: usize = 30_000;

fn rest(asked: &Asked) -> std::ops::Range<usize> {
    asked.range(BYTES).unwrap()
}

#[tokio::test]
async fn blobs_and_files_resume_after_unusual_answers() {
    let table: [(&str, Script); 9] = [
        ("200 with all bytes", |_| Reply::whole(&FILE)),
        ("200 with the range", |it| file(it).with_status(200)),
        ("206 with all bytes", |_| Reply::part(&FILE, 0..BYTES)),
        ("206 with all bytes and no Content-Range", |_| Reply::whole(&FILE).with_status(206)),
        ("206 from the start of a block", |it| Reply::part(&FILE, rest(it).start / 4096 * 4096..BYTES)),
        ("a unit in upper case", |it| {
            file(it).with("content-range", format!("Bytes {}-{}/{BYTES}", rest(it).start, BYTES - 1))
        }),
        ("a body that is shorter than its Content-Range", |it| match it.number {
            1 => file(it).with("content-length", "9000").cut(9000),
            _ => file(it),
        }),
        ("a relative redirect", |it| match it.target.ends_with("?stored") {
            true => file(it),
            false => Reply::redirect(307, "../data?stored"),
        }),
        ("429 with a delay in microseconds", |it| match it.number {
            1 => Reply::new(429, "<html>slow down</html>").with("retry-after", "880.092µs"),
            _ => file(it),
        }),
    ];
    let mut failed = Vec::new();
    for (what, script) in table {
        let start = || Server::start(move |it| if it.number == 0 { file(it).cut(CUT) } else { script(it) });
        let (registry, web) = (start(), start());
        let (received, outcome) = read(&origin(), &registry.blob(BYTES), 0).await;
        failed.extend((received != *FILE).then(|| format!("blob, {what}: {outcome:?}")));
        let wanted = FileRef::new(web.url("/file"), version(Some(BYTES)));
        let download = origin().download_file(&wanted, &FileAccess::default(), 0, Default::default());
        let received = download.unwrap().try_collect::<Vec<_>>().await.map(|parts| parts.concat() == *FILE);
        failed.extend((!matches!(received, Ok(true))).then(|| format!("file, {what}: {received:?}")));
    }
    assert!(failed.is_empty(), "{failed:#?}");
}

/// With the default timeouts. The second silence is the server's, which would begin again for a third request.
#[tokio::test]
async fn a_silent_response_is_replaced_once() {
    for is_blob in [true, false] {
        let (server, origin) = (Server::start(|it| file(it).stalled(CUT)), origin());
        let wanted = FileRef::new(server.url("/file"), version(Some(BYTES)));
        let mut stream = match is_blob {
            true => RangedBlob::open(&origin, &server.blob(BYTES), 0, None).await.unwrap().into_stream(),
            false => origin.download_file(&wanted, &FileAccess::default(), 0, Default::default()).unwrap(),
        };
        let mut received = Vec::new();
        for (requests, silent_millis) in [(1, 29_900), (2, 290_000)] {
            while received.len() < requests * CUT {
                let next = tokio::time::timeout(Duration::from_secs(60), stream.try_next()).await;
                received.extend(next.expect("the silent response is replaced").unwrap().unwrap());
            }
            tokio::time::pause();
            let next = tokio::time::timeout(Duration::from_millis(silent_millis), stream.try_next()).await;
            tokio::time::resume();
            assert_eq!((next.is_err(), origin.stats()[0].requests), (true, requests as u64), "{is_blob}");
        }
        assert!(FILE.starts_with(&received));
    }
}
