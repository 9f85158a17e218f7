use std::fs;

use rustls::pki_types::ServerName;
use rustls::{ClientConfig, RootCertStore};
use tempfile::TempDir;
use tokio_rustls::TlsConnector;

use super::*;

/// Of a peer that makes its own authority.
fn own(directory: &TempDir) -> Config {
    let mut config = Config::default();
    config.store.directory = directory.path().to_owned();
    config
}

/// Of a peer that is given these files.
fn given(directory: &TempDir, certificates: &str, key: &str) -> Config {
    let [ca_file, ca_key_file] = [("given.crt", certificates), ("given.key", key)].map(|(name, text)| {
        fs::write(directory.path().join(name), text).unwrap();
        Some(directory.path().join(name))
    });
    let mut config = own(directory);
    (config.proxy.ca_file, config.proxy.ca_key_file) = (ca_file, ca_key_file);
    config
}

fn authority_named(name: &str) -> (CertificateParams, KeyPair) {
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, name);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    (params, KeyPair::generate().unwrap())
}

/// True when a client that trusts `root` takes the server for `name`.
async fn is_taken(server: TlsAcceptor, root: &str, name: &str) -> bool {
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_slice(root.as_bytes()).unwrap()).unwrap();
    #[expect(deprecated, reason = "ring has no post-quantum key exchange")]
    let client = ClientConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()))
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_root_certificates(roots)
        .with_no_client_auth();
    let (here, there) = tokio::io::duplex(1 << 16);
    let name = ServerName::try_from(name.to_owned()).unwrap();
    tokio::join!(TlsConnector::from(Arc::new(client)).connect(name, here), server.accept(there)).0.is_ok()
}

#[tokio::test]
async fn a_tunnel_gets_a_certificate_for_its_own_host_and_for_no_other() {
    let directory = tempfile::tempdir().unwrap();
    let authority = Authority::open(&own(&directory)).unwrap();
    let root = fs::read_to_string(own(&directory).proxy_ca_file()).unwrap();
    for (host, asked, expected) in [
        ("files.example", "files.example", true),
        ("files.example", "bank.example", false),
        ("files.example", "a.files.example", false),
        ("bank.example", "bank.example", true),
        ("[2001:db8::1]", "2001:db8::1", true),
        ("192.0.2.1", "192.0.2.2", false),
    ] {
        assert_eq!(
            is_taken(authority.acceptor(host).unwrap(), &root, asked).await,
            expected,
            "{host} as {asked}"
        );
    }
}

#[tokio::test]
async fn clients_of_an_intermediate_authority_need_only_its_root() {
    let ((root, root_key), (below, key)) = (authority_named("root"), authority_named("below"));
    let trusted = root.self_signed(&root_key).unwrap().pem();
    let intermediate = below.signed_by(&key, &Issuer::new(root, root_key)).unwrap().pem();
    let directory = tempfile::tempdir().unwrap();
    let authority = Authority::open(&given(&directory, &intermediate, &key.serialize_pem())).unwrap();
    assert!(is_taken(authority.acceptor("files.example").unwrap(), &trusted, "files.example").await);
}

#[test]
fn files_that_make_no_authority_are_refused_with_the_reason() {
    let (params, key) = authority_named("own");
    let (certificate, key) = (params.self_signed(&key).unwrap().pem(), key.serialize_pem());
    let other = KeyPair::generate().unwrap().serialize_pem();
    for (certificate, key, expected) in [
        (&*certificate, &*other, "is not the key of this certificate"),
        (&certificate, "no key", "PKCS #8"),
        (&key, &certificate, "no PEM certificate"),
        ("", &key, "no PEM certificate"),
    ] {
        let directory = tempfile::tempdir().unwrap();
        let said = Authority::open(&given(&directory, certificate, key)).err().unwrap().to_string();
        assert!(said.contains(expected) && said.contains("given.crt"), "{said}");
    }
}

/// Clients trust the old one, and would all refuse a new one.
#[test]
fn an_authority_that_has_lost_a_file_is_not_replaced_unasked() {
    let directory = tempfile::tempdir().unwrap();
    let (own, given) = (own(&directory), given(&directory, "", ""));
    Authority::open(&own).unwrap();
    let trusted = fs::read(own.proxy_ca_file()).unwrap();
    fs::remove_file(own.proxy_ca_file().with_extension("key")).unwrap();
    assert!(Authority::open(&own).is_err());
    assert_eq!(fs::read(own.proxy_ca_file()).unwrap(), trusted);

    fs::remove_file(given.proxy_ca_file()).unwrap();
    assert!(Authority::open(&given).is_err() && !given.proxy_ca_file().exists());
}
