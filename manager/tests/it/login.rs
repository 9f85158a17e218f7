//! Somebody guesses passwords while somebody else knows one.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpSocket;

use crate::manager::{Manager, PASSWORD};

const GUESSERS: usize = 400;
/// Wrong passwords of one address, or for one name, that are checked before the first wait.
const FREE_GUESSES: usize = 11;

#[derive(Default)]
struct Tally {
    stop: AtomicBool,
    tried: AtomicUsize,
    /// 401: a password was hashed.
    checked: AtomicUsize,
    /// 429 or 503, with Retry-After.
    told_to_wait: AtomicUsize,
}

/// One try from an address of one's own; None when the connection was refused or ended.
async fn log_in(from: Ipv4Addr, rest: SocketAddr, password: &str) -> Option<(u16, String)> {
    let socket = TcpSocket::new_v4().ok()?;
    socket.bind((from, 0).into()).ok()?;
    let mut stream = socket.connect(rest).await.ok()?;
    let login = BASE64_STANDARD.encode(format!("root:{password}"));
    let request = format!(
        "GET /api/v1/clusters HTTP/1.1\r\nHost: d7y\r\nConnection: close\r\nAuthorization: Basic {login}\r\n\r\n"
    );
    stream.write_all(request.as_bytes()).await.ok()?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer).await.ok()?;
    let status = answer.split(' ').nth(1)?.parse().ok()?;
    Some((status, answer))
}

async fn guess(tally: Arc<Tally>, from: Ipv4Addr, rest: SocketAddr) {
    while !tally.stop.load(Ordering::Relaxed) {
        tally.tried.fetch_add(1, Ordering::Relaxed);
        match log_in(from, rest, "a wild guess").await {
            Some((401, _)) => drop(tally.checked.fetch_add(1, Ordering::Relaxed)),
            Some((429 | 503, answer)) => {
                assert!(answer.to_ascii_lowercase().contains("\r\nretry-after: "), "{answer}");
                tally.told_to_wait.fetch_add(1, Ordering::Relaxed);
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
            // On a starved machine a guess waits in line beyond the manager's limit for one request.
            Some((408, _)) => {}
            Some((status, answer)) => panic!("{status}: {answer}"),
            None => tokio::time::sleep(Duration::from_millis(100)).await,
        }
    }
}

/// Runs the guessers until a true login from elsewhere has been served; returns for how long they ran.
async fn beside_guessers(addresses: usize, home: Ipv4Addr) -> (Duration, Arc<Tally>) {
    let manager = Manager::fresh(|_| {}).await;
    let rest = manager.running.rest;
    let (tally, began) = (Arc::new(Tally::default()), Instant::now());
    let guessers: Vec<_> = (0..GUESSERS)
        .map(|n| {
            let last = u16::try_from(2 + n % addresses).unwrap().to_be_bytes();
            tokio::spawn(guess(tally.clone(), Ipv4Addr::new(127, 1, last[0], last[1]), rest))
        })
        .collect();
    let deadline = Instant::now() + crate::SOON;
    while tally.tried.load(Ordering::Relaxed) < 2 * GUESSERS {
        assert!(Instant::now() < deadline, "the guessers are not heard");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    let login = tokio::time::timeout(crate::SOON, log_in(home, rest, PASSWORD));
    let (status, answer) = login.await.expect("the login is starved").expect("an answer");
    assert_eq!(status, 200, "{answer}");
    tally.stop.store(true, Ordering::Relaxed);
    for guesser in guessers {
        guesser.await.unwrap();
    }
    let lasted = began.elapsed();
    manager.stop().await;
    assert!(tally.told_to_wait.load(Ordering::Relaxed) > 0, "no guesser was turned away");
    (lasted, tally)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_true_login_is_served_beside_400_guessers_at_one_address() {
    let (lasted, tally) = beside_guessers(1, Ipv4Addr::new(127, 9, 9, 9)).await;
    let checked = tally.checked.load(Ordering::Relaxed);
    // One more guess after each wait, of 1, 2, 4 and more seconds.
    let waits = (lasted.as_secs() + 1).ilog2() as usize;
    assert!(checked <= FREE_GUESSES + waits, "{checked} guesses were checked in {lasted:?}");
}

/// Where root has logged in before, to make the token of [`Manager::start`].
#[tokio::test(flavor = "multi_thread")]
async fn a_login_from_a_known_address_is_served_beside_guessers_at_400() {
    let (lasted, tally) = beside_guessers(GUESSERS, Ipv4Addr::LOCALHOST).await;
    let checked = tally.checked.load(Ordering::Relaxed);
    // Each address has a first guess. Further ones wait for the name, at least a second each.
    let most = GUESSERS + FREE_GUESSES + lasted.as_secs() as usize;
    assert!(checked <= most, "{checked} guesses were checked in {lasted:?}");
}
