//! Certificates that the manager has issued, and what counts of them when.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use d7y_identity::{Bulletin, ClusterFile, HostKey};

use super::*;

const DAY_MS: i64 = 24 * 3600 * 1000;

fn in_days(days: i64) -> u64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis();
    (i64::try_from(now).unwrap() + days * DAY_MS).try_into().unwrap()
}

/// A scheduler of the cluster with the secret 1 whose certificate ends in that many days, and its key.
fn joined(days: i64) -> (Host, HostKey) {
    let (key, directory) = (HostKey::generate(), tempfile::tempdir().unwrap());
    let life = in_days(days - 1)..in_days(days);
    let issued = host(&[1], false).identity.issue(
        key.public(),
        d7y_identity::HostTerms { name: "joined", components: &[Component::Scheduler], cluster: None },
        life,
    );
    let own = d7y_identity::Host { key: key.clone(), membership: issued.unwrap().membership };
    let secret_file = directory.path().join("cluster.secret");
    let file = ClusterFile { secrets: Vec::new(), host: Some(own), index_keys: Vec::new() };
    fs::write(&secret_file, file.expose()).unwrap();
    let config = ClusterConfig { secret_file, ..ClusterConfig::default() };
    let identity = Identity::open(&config, "other", &[Component::Scheduler], HERE).unwrap();
    (Host { identity, directory }, key)
}

#[tokio::test]
async fn a_certificate_has_expired_when_the_own_clock_and_the_managers_last_word_say_so() {
    // In days from now: the certificate's end, and the manager's time as it was last heard.
    let table = [
        (1, None, true),
        (-1, None, false),
        (-1, Some(0), false),
        // The manager is away, or this host's clock has jumped ahead.
        (-3650, Some(-3651), true),
        (-3650, Some(-3649), false),
        // The manager's clock has jumped ahead, or this host's is behind.
        (1, Some(3650), true),
        (3651, Some(3650), true),
    ];
    for (ends, heard, is_good) in table {
        let (verifier, other) = (host(&[1], false), joined(ends).0);
        verifier.identity.hear(Bulletin { as_of_ms: heard.map(in_days), ..Bulletin::default() }).await;
        for (client, server) in [(&other, &verifier), (&verifier, &other)] {
            assert_eq!(meet(client, server, Component::Scheduler).await.is_ok(), is_good, "{ends} {heard:?}");
        }
    }
}

#[tokio::test]
async fn a_revoked_host_loses_the_connections_that_it_has_whoever_has_dialled() {
    for verifier_dials in [false, true] {
        let (verifier, (other, key)) = (host(&[1], false), joined(1));
        let (client, server) = if verifier_dials { (&verifier, &other) } else { (&other, &verifier) };
        let listener = TcpListener::bind((HERE, 0)).await.unwrap();
        let dial = || TcpStream::connect(listener.local_addr().unwrap());
        let accepting = async { server.identity.accept(listener.accept().await.unwrap().0).await.unwrap().0 };
        let (near, far) = tokio::join!(client.identity.connect(Component::Scheduler, dial), accepting);
        let (mut verifiers, mut others) =
            if verifier_dials { (near.unwrap(), far) } else { (far, near.unwrap()) };
        for (revoked, is_cut) in [(HostKey::generate(), false), (key, true)] {
            verifier
                .identity
                .hear(Bulletin { revoked: Some([revoked.public()].into()), ..Bulletin::default() })
                .await;
            others.write_u8(WORD).await.unwrap();
            others.flush().await.unwrap();
            let read = tokio::time::timeout(Duration::from_secs(60), verifiers.read_u8()).await.unwrap();
            assert_eq!((read.is_err(), verifiers.write_u8(WORD).await.is_err()), (is_cut, is_cut));
            assert_eq!(meet(client, server, Component::Scheduler).await.is_err(), is_cut);
        }
    }
}

#[tokio::test]
async fn a_word_that_may_have_come_unencrypted_does_not_count() {
    let (verifier, (other, key)) = (host(&[1], true), joined(1));
    verifier.identity.hear(Bulletin { revoked: Some([key.public()].into()), ..Bulletin::default() }).await;
    let caller = meet(&other, &verifier, Component::Scheduler).await.unwrap();
    assert!(caller.may_be_named("joined") && !caller.may_be_named("other"));
}

#[tokio::test]
async fn a_spiffe_id_says_what_and_who_its_holder_is() {
    let directory = tempfile::tempdir().unwrap();
    let authority = directory.path().join("ca.crt");
    let issuer = new_authority(&authority);
    let svid = |path: &str, components: &[Component]| {
        let (directory, key) = (tempfile::tempdir().unwrap(), KeyPair::generate().unwrap());
        let mut params = CertificateParams::default();
        params.subject_alt_names =
            vec![rcgen::SanType::URI(format!("spiffe://example.org{path}").try_into().unwrap())];
        let [certificate, key_file] = ["svid.pem", "key.pem"].map(|name| directory.path().join(name));
        fs::write(&certificate, params.signed_by(&key, &issuer).unwrap().pem()).unwrap();
        fs::write(&key_file, key.serialize_pem()).unwrap();
        let config = ClusterConfig {
            certificate,
            key: key_file,
            authority: authority.clone(),
            ..ClusterConfig::default()
        };
        Host { identity: Identity::open(&config, "host", components, ANYWHERE).unwrap(), directory }
    };
    let seed = svid("/d7y/seed/seed-1", &[Component::Peer, Component::Seed]);
    let scheduler = svid("/d7y/scheduler", &[Component::Scheduler]);
    assert_eq!([&**seed.identity.name(), &**scheduler.identity.name()], ["seed-1", "host"]);
    let caller = meet(&seed, &scheduler, Component::Scheduler).await.unwrap();
    assert!(
        caller.has_shown(Component::Seed)
            && !caller.has_shown(Component::Manager)
            && !caller.may_be_named("seed-2")
    );
    let stranger = svid("/ns/default/sa/web", &[]);
    assert!(!meet(&stranger, &seed, Component::Peer).await.unwrap().may_act_as(Component::Peer));
    for server in [&stranger, &seed] {
        assert!(meet(&seed, server, Component::Scheduler).await.is_err());
    }
    assert!(meet(&seed, &host(&[1], false), Component::Scheduler).await.is_err(), "another authority");
}

#[test]
fn gossip_needs_the_cluster_secret_or_explicit_plaintext() {
    let open = |host: &Host, plaintext| {
        let secret_file = host.directory.path().join("cluster.secret");
        let config = ClusterConfig { secret_file, plaintext, ..ClusterConfig::default() };
        Identity::open_for_gossip(&config, "peer", &[Component::Peer], ANYWHERE)
    };
    let keys = |secrets| open(&host(secrets, false), false).unwrap().gossip_keys();
    assert_eq!(keys(&[2, 1]), [keys(&[2])[0], keys(&[1])[0]]);
    assert_ne!(keys(&[2]), keys(&[1]));
    assert!(matches!(open(&joined(1).0, false), Err(IdentityError::GossipNeedsSecret)));
    assert!(matches!(open(&host(&[], false), false), Err(IdentityError::Missing(_))));
    assert!(open(&host(&[], false), true).unwrap().is_open());
}
