//! The database gives no connection any more.

use super::*;
use crate::issuing::Issuing;
use crate::preheat::{Keyring, Reader};

async fn until(what: &str, holds: impl Fn() -> bool) {
    let looking = async {
        while !holds() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), looking).await.expect(what);
}

#[tokio::test]
async fn the_pulse_stops_the_time_of_certificates() {
    let mut api = Api::new().await;
    let issuing = Issuing::new(Duration::from_secs(3), Identity::unencrypted("manager"), Clock::system());
    api.manager_mut().issuing = issuing;
    let expires = || api.manager.issuing.gone_before() != Timestamp(0);
    until("hosts have had their time", expires).await;
    api.manager.db.clone().close().await.unwrap();
    tokio::select! {
        () = api.manager.keep_pulse() => unreachable!("it goes on for ever"),
        () = until("no certificate is over", || !expires()) => {}
    }
}

#[tokio::test]
async fn a_login_that_cannot_be_read_now_ends_no_job() {
    let api = Api::new().await;
    api.manager.db.clone().close().await.unwrap();
    let (name, platform) = ("127.0.0.1:1/app".parse().unwrap(), "linux/amd64".parse().unwrap());
    let read = api.manager.resolve(Reader::of_user(1, Keyring::All), &name, &platform).await;
    let error = read.unwrap_err();
    assert!(error.sentence().contains("database is down") && error.is_transient(), "{error:?}");
}
