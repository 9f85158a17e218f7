//! Applicants and managers that speak the door's protocol themselves.

use std::net::Ipv4Addr;
use std::sync::atomic::{AtomicUsize, Ordering};

use futures_util::StreamExt;
use tokio::net::TcpListener;

use super::*;
use crate::{ClusterConfig, ClusterSecret, Identity, incoming_with_join};

/// Admits whoever has shown its key.
struct Lax {
    identity: Identity,
    asked: AtomicUsize,
}

impl Registrar for Lax {
    fn decide(&self, application: Application, _: IpAddr) -> BoxFuture<'_, Result<Admission, String>> {
        self.asked.fetch_add(1, Ordering::Relaxed);
        let issued = self.identity.issue(
            application.key,
            crate::HostTerms { name: &application.name, components: &[Component::Peer], cluster: None },
            1..2,
        );
        Box::pin(async { issued.map_err(|error| error.to_string()) })
    }
}

/// A door of such a component of that cluster; who comes through it is counted as a member.
async fn join_endpoint(secret: &ClusterSecret, component: Component) -> (String, Arc<Lax>, Arc<AtomicUsize>) {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, secret.expose()).unwrap();
    let config = ClusterConfig { secret_file: file.path().into(), ..ClusterConfig::default() };
    let identity = Identity::open(&config, "door", &[component], Ipv4Addr::LOCALHOST.into()).unwrap();
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let lax = Arc::new(Lax { identity: identity.clone(), asked: AtomicUsize::new(0) });
    let members = Arc::new(AtomicUsize::new(0));
    let counted = members.clone();
    tokio::spawn(incoming_with_join(listener, identity, Some(lax.clone())).for_each(move |_| {
        counted.fetch_add(1, Ordering::Relaxed);
        async {}
    }));
    (address, lax, members)
}

async fn knock(address: &str, secret: &ClusterSecret) -> Stream {
    let connector = TlsConnector::from(Arc::new(join_client(&[secret.public()]).unwrap()));
    let (name, socket) = (Component::Manager.name(), TcpStream::connect(address).await.unwrap());
    Stream::tls(connector.connect(name.try_into().unwrap(), Socket::new(socket)).await.unwrap(), None)
}

#[tokio::test]
async fn an_application_counts_with_its_own_key_on_its_own_connection() {
    let secret = ClusterSecret::generate();
    let (address, lax, members) = join_endpoint(&secret, Component::Manager).await;
    let (key, other) = (HostKey::generate(), HostKey::generate());
    let earlier = challenge(&knock(&address, &secret).await).unwrap();
    for (signer, replayed, is_heard) in
        [(&other, None, false), (&key, Some(earlier), false), (&key, None, true)]
    {
        let mut stream = knock(&address, &secret).await;
        let signature = hex::encode(signer.sign(&replayed.unwrap_or_else(|| challenge(&stream).unwrap())));
        let application = Application { key: key.public(), name: "node".into(), token: None };
        send(&mut stream, &Signed { application, signature }).await.unwrap();
        let answer: Result<Admission, String> = receive(&mut stream, MAX_ANSWER_BYTES).await.unwrap();
        assert_eq!((answer.is_ok(), lax.asked.load(Ordering::Relaxed)), (is_heard, is_heard.into()));
    }
    for nonsense in [&u32::MAX.to_be_bytes()[..], b"\0\0\0\x02{}", b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"] {
        let mut stream = knock(&address, &secret).await;
        stream.write_all(nonsense).await.unwrap();
        stream.flush().await.unwrap();
        assert!(stream.read_u8().await.is_err());
    }
    assert_eq!(members.load(Ordering::Relaxed), 0, "the door leads to no service");
}

#[tokio::test]
async fn a_token_is_shown_to_the_manager_of_its_cluster_alone() {
    let secret = ClusterSecret::generate();
    let token: JoinToken = JoinToken::generate(secret.public()).expose().parse().unwrap();
    let others = [(&ClusterSecret::generate(), Component::Manager), (&secret, Component::Seed)];
    for (secret, component) in others {
        let (address, lax, _) = join_endpoint(secret, component).await;
        let joined = join(&address, &token, "node", HostKey::generate()).await;
        assert!(matches!(joined, Err(JoinError::Unreachable(..))) && lax.asked.load(Ordering::Relaxed) == 0);
    }
    let (address, ..) = join_endpoint(&secret, Component::Manager).await;
    let file = join(&address, &token, "node", HostKey::generate()).await.unwrap();
    assert!(ClusterFile::parse(&file.expose()).unwrap() == file && !file.expose().contains(&secret.expose()));
    assert!(ClusterFile::parse(&(file.expose() + &secret.expose())).is_err(), "one or the other");
    for wrong in [
        "",
        "d7yj_",
        &token.expose()[..100],
        &token.expose()[1..],
        &format!("d7yj_{}", "\u{20ac}".repeat(32)),
    ] {
        assert!(wrong.parse::<JoinToken>().is_err(), "{wrong}");
    }
}
