//! Progress reports: interim answers to one request for a file.

use d7y_peer_client::FileReports;

use super::*;

pub fn report(bytes_done: u64, continues: bool, progress: Arc<Notify>) -> Answer {
    let next = async move {
        progress.notified().await;
        report(bytes_done + 1, true, progress)
    };
    let so_far = local::FileProgress { bytes_done, ..Default::default() };
    let answer = Answer::of(response::Kind::FileProgress(so_far.into()));
    if continues { Answer { next: Some(Box::pin(next)), ..answer } } else { answer }
}

async fn bytes_done(reports: &mut FileReports, version: Option<local::FileVersion>) -> u64 {
    let file = Some(local::File { version, ..Default::default() });
    reports.next(local::GetFile { file, ..Default::default() }, LONG, LONG).await.unwrap().0.bytes_done
}

#[tokio::test]
async fn one_request_gets_all_reports_until_the_server_closes() {
    let directory = tempfile::tempdir().unwrap();
    let running = start(directory.path());
    let (mut reports, version) = (LocalClient::new(&running.path).file_reports(), Some(Default::default()));
    for expected in 1..=3 {
        assert_eq!(bytes_done(&mut reports, version.clone()).await, expected);
        if expected == 3 {
            running.closing.cancel();
        }
        running.peer.progress.notify_one();
    }
    assert_eq!(bytes_done(&mut reports, version.clone()).await, 4);
    assert_eq!(running.peer.calls.load(Ordering::SeqCst), 1);
    assert_eq!(bytes_done(&mut reports, version).await, 1, "the fourth answer was the last one");
    assert_eq!(running.peer.calls.load(Ordering::SeqCst), 2);
}

#[tokio::test]
async fn a_file_without_a_version_gets_one_answer_for_each_request() {
    let directory = tempfile::tempdir().unwrap();
    let running = start(directory.path());
    let mut reports = LocalClient::new(&running.path).file_reports();
    assert_eq!([bytes_done(&mut reports, None).await, bytes_done(&mut reports, None).await], [1, 1]);
    assert_eq!(running.peer.calls.load(Ordering::SeqCst), 2);
}
