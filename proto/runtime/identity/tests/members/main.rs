//! Who may speak with whom.
#![allow(clippy::unwrap_used, reason = "a test may stop where it stands")]

mod issued;

use std::fs;
use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::path::Path;
use std::sync::Arc;

use d7y_identity::{Caller, ClusterConfig, Component, Identity, IdentityError, Web, connect_to_web};
use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair, date_time_ymd};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

const HERE: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);
const WORD: u8 = 7;
const ANYWHERE: IpAddr = IpAddr::V4(Ipv4Addr::UNSPECIFIED);

fn write(file: &Path, secrets: &[u8]) {
    let lines = secrets.iter().map(|secret| format!("{}\n", format!("{secret:02x}").repeat(32)));
    fs::write(file, lines.collect::<String>()).unwrap();
}

struct Host {
    identity: Identity,
    directory: tempfile::TempDir,
}

/// A scheduler's host with these secrets, or without a file.
fn host(secrets: &[u8], plaintext: bool) -> Host {
    let directory = tempfile::tempdir().unwrap();
    let secret_file = directory.path().join("cluster.secret");
    if !secrets.is_empty() {
        write(&secret_file, secrets);
    }
    let config = ClusterConfig { secret_file, plaintext, ..ClusterConfig::default() };
    let identity = Identity::open(&config, "scheduler", &[Component::Scheduler], HERE).unwrap();
    Host { identity, directory }
}

/// A word there and one back; whom the server sees, or what keeps them apart.
async fn meet(client: &Host, server: &Host, to: Component) -> io::Result<Caller> {
    let listener = TcpListener::bind((HERE, 0)).await?;
    let address = listener.local_addr()?;
    let identity = server.identity.clone();
    let serving = tokio::spawn(async move {
        loop {
            let (socket, _) = listener.accept().await?;
            let Ok((mut stream, caller)) = identity.accept(socket).await else { continue };
            let Ok(WORD) = stream.read_u8().await else { continue };
            stream.write_u8(WORD).await?;
            stream.flush().await?;
            return Ok(caller);
        }
    });
    let met = async {
        let mut stream = client.identity.connect(to, || TcpStream::connect(address)).await?;
        stream.write_u8(WORD).await?;
        stream.flush().await?;
        // Who is refused may be told so by an alert, which is no word.
        match stream.read_u8().await? {
            WORD => Ok(()),
            _ => Err(io::ErrorKind::InvalidData.into()),
        }
    };
    let met: io::Result<()> = met.await;
    if met.is_err() {
        serving.abort();
    }
    met?;
    serving.await?
}

#[tokio::test]
async fn members_speak_with_each_other_and_with_nobody_else() {
    const OTHER: &str = "another cluster";
    const OPEN: &str = "unencrypted";
    const REFUSED: &str = "";
    type Side = (&'static [u8], bool);
    // Secrets of the client and whether it speaks plaintext, the same of the server, and what keeps them apart.
    let table: [(Side, Side, Option<&str>); 12] = [
        ((&[1], false), (&[1], false), None),
        ((&[1], false), (&[2], false), Some(OTHER)),
        // Host by host, a new secret is added, then shown, then the only one.
        ((&[1], false), (&[1, 2], false), None),
        ((&[1, 2], false), (&[2, 1], false), None),
        ((&[2, 1], false), (&[2], false), None),
        ((&[2], false), (&[2, 1], false), None),
        ((&[1], false), (&[2, 1], false), Some(OTHER)),
        // Host by host, a cluster without one is given one.
        ((&[], true), (&[1], true), None),
        ((&[1], true), (&[], true), None),
        ((&[1], true), (&[1], false), None),
        ((&[], true), (&[1], false), Some(REFUSED)),
        ((&[1], false), (&[], true), Some(OPEN)),
    ];
    for (client, server, apart) in table {
        let met = meet(&host(client.0, client.1), &host(server.0, server.1), Component::Scheduler).await;
        match apart {
            None => {
                let caller = met.unwrap();
                assert!(caller.may_act_as(Component::Scheduler), "{client:?} {server:?}");
                let is_known = !client.0.is_empty() && !server.0.is_empty();
                assert_eq!(caller.may_act_as(Component::Manager), !is_known, "{client:?} {server:?}");
            }
            Some(why) => {
                let error = met.unwrap_err().to_string();
                assert!(error.contains(why), "{client:?} {server:?}: {error}");
            }
        }
    }
}

#[tokio::test]
async fn a_scheduler_is_no_manager() {
    let error = meet(&host(&[1], false), &host(&[1], false), Component::Manager).await.unwrap_err();
    assert!(error.to_string().contains("another component"), "{error}");
}

#[tokio::test(start_paused = true)]
async fn a_changed_secret_is_taken_over_and_a_broken_one_is_not() {
    let (one, two) = (host(&[1], false), host(&[2], false));
    let file = one.directory.path().join("cluster.secret");
    tokio::spawn(one.identity.clone().watch());
    for broken in ["", "hunter2\n"] {
        fs::write(&file, broken).unwrap();
        tokio::time::sleep(std::time::Duration::from_secs(60)).await;
        meet(&one, &host(&[1], false), Component::Scheduler).await.unwrap();
    }
    write(&file, &[2]);
    while meet(&one, &two, Component::Scheduler).await.is_err() {
        tokio::time::sleep(std::time::Duration::from_secs(1)).await;
    }
}

#[test]
fn who_can_be_reached_from_elsewhere_needs_a_secret() {
    let directory = tempfile::tempdir().unwrap();
    let secret_file = directory.path().join("cluster.secret");
    let open = |plaintext, listens| {
        let config =
            ClusterConfig { secret_file: secret_file.clone(), plaintext, ..ClusterConfig::default() };
        Identity::open(&config, "peer", &[Component::Peer], listens)
    };
    assert!(open(false, HERE).unwrap().is_open());
    assert!(open(true, ANYWHERE).unwrap().is_open());
    assert!(matches!(open(false, ANYWHERE), Err(IdentityError::Missing(_))));
    fs::write(&secret_file, "").unwrap();
    assert!(matches!(open(false, ANYWHERE), Err(IdentityError::Missing(_))), "a power cut leaves it so");
    fs::write(&secret_file, "hunter2").unwrap();
    assert!(matches!(open(true, HERE), Err(IdentityError::Malformed(_))));
    write(&secret_file, &[1]);
    assert!(!open(false, ANYWHERE).unwrap().is_open());
}

#[tokio::test(start_paused = true)]
async fn the_metrics_say_plaintext_until_a_secret_is_taken_over() {
    let Host { identity, directory } = host(&[], false);
    let mut registry = d7y_chassis::metrics::registry(d7y_chassis::DaemonName::new("d7y-peer"), "1");
    identity.register(&mut registry);
    assert!(registry.text().unwrap().contains("d7y_peer_plaintext 1\n"));
    write(&directory.path().join("cluster.secret"), &[1]);
    tokio::time::timeout(std::time::Duration::from_secs(60), identity.watch()).await.unwrap_err();
    assert!(registry.text().unwrap().contains("d7y_peer_plaintext 0\n"));
}

/// Writes its certificate to `file`.
fn new_authority(file: &Path) -> Issuer<'static, KeyPair> {
    let (mut params, key) = (CertificateParams::default(), KeyPair::generate().unwrap());
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    fs::write(file, params.self_signed(&key).unwrap().pem()).unwrap();
    Issuer::new(params, key)
}

/// A certificate of an authority that is not ours, as cert-manager lays it into a pod.
fn issued(
    authority: &Issuer<'_, KeyPair>,
    directory: &Path,
    names: &[&str],
    last_year: i32,
) -> ClusterConfig {
    let key = KeyPair::generate().unwrap();
    let names: Vec<_> = names.iter().map(ToString::to_string).collect();
    let mut params = CertificateParams::new(names).unwrap();
    params.not_after = date_time_ymd(last_year, 12, 31);
    let at = |name: &str| directory.join(format!("{last_year}-{name}"));
    fs::write(at("tls.crt"), params.signed_by(&key, authority).unwrap().pem()).unwrap();
    fs::write(at("tls.key"), key.serialize_pem()).unwrap();
    ClusterConfig {
        certificate: at("tls.crt"),
        key: at("tls.key"),
        authority: directory.join("ca.crt"),
        ..ClusterConfig::default()
    }
}

/// Of a server for people, who know it by its name and show nothing.
#[tokio::test(start_paused = true)]
async fn a_renewed_certificate_for_people_is_taken_over() {
    let directory = tempfile::tempdir().unwrap();
    let [old_file, new_file] = ["old.crt", "new.crt"].map(|name| directory.path().join(name));
    let (old, new) = (new_authority(&old_file), new_authority(&new_file));
    let files = issued(&old, directory.path(), &["manager.example"], 4000);
    let web = Web::open(&Identity::unencrypted("manager"), &files.certificate, &files.key).unwrap();
    let (web, listener) = (Arc::new(web), TcpListener::bind((HERE, 0)).await.unwrap());
    let address = listener.local_addr().unwrap();
    tokio::spawn(web.clone().watch());
    tokio::spawn(async move {
        while let Ok((socket, _)) = listener.accept().await {
            drop(web.accept(socket).await);
        }
    });
    let reach = async |host: &str, file: &Path| {
        let dial = || TcpStream::connect(address);
        connect_to_web(host, Component::Manager, Some(file), dial).await.map(drop)
    };
    reach("manager.example", &old_file).await.unwrap();
    assert!(reach("other.example", &old_file).await.is_err(), "another host");
    assert!(reach("manager.example", &new_file).await.is_err(), "another authority");
    issued(&new, directory.path(), &["manager.example"], 4000);
    while reach("manager.example", &new_file).await.is_err() {
        tokio::time::sleep(std::time::Duration::from_secs(1)).await;
    }
}

#[tokio::test]
async fn an_authority_of_ones_own_says_who_is_what() {
    let directory = tempfile::tempdir().unwrap();
    let authority = new_authority(&directory.path().join("ca.crt"));
    let host = |names: &[&str], components: &[Component], last_year| {
        let directory = tempfile::tempdir_in(&directory).unwrap();
        let mut config = issued(&authority, directory.path(), names, last_year);
        config.authority = directory.path().parent().unwrap().join("ca.crt");
        let identity = Identity::open(&config, "host", components, ANYWHERE)?;
        Ok::<_, IdentityError>(Host { identity, directory })
    };
    let peer = host(&["peer.d7y.internal", "node-1"], &[Component::Peer], 4000).unwrap();
    let scheduler = host(&["scheduler.d7y.internal"], &[Component::Scheduler], 4000).unwrap();
    let caller = meet(&peer, &scheduler, Component::Scheduler).await.unwrap();
    assert!(caller.may_act_as(Component::Peer) && !caller.may_act_as(Component::Seed));
    let late = host(&["scheduler.d7y.internal"], &[Component::Scheduler], 2001).unwrap();
    let error = meet(&peer, &late, Component::Scheduler).await.unwrap_err();
    assert!(error.to_string().contains("not valid now"), "{error}");

    let seed = host(&["peer.d7y.internal"], &[Component::Peer, Component::Seed], 4000);
    assert!(
        matches!(seed, Err(IdentityError::Unnamed(_, Component::Seed))),
        "a node does not become one by its own word"
    );
    let mut half = issued(&authority, directory.path(), &["peer.d7y.internal"], 4000);
    half.key = Default::default();
    let half = Identity::open(&half, "host", &[Component::Peer], HERE);
    assert!(matches!(half, Err(IdentityError::Incomplete)));
}
