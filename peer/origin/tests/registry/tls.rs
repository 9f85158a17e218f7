use std::net::SocketAddr;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::Arc;

use d7y_origin::testing::{Access, Ending, FakeRegistry, Login, Turn};
use d7y_origin::{Origin, RegistryConfig, Scheme};
use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::CryptoProvider;
use rustls::crypto::verify_tls13_signature_with_raw_key;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, SignatureScheme};
use tempfile::TempDir;
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio_rustls::TlsAcceptor;

use crate::scripted::listen;
use crate::{config, content, kind, read};

#[expect(deprecated, reason = "ring has no post-quantum key exchange")]
fn default_provider() -> CryptoProvider {
    rustls::crypto::ring::default_provider()
}

/// Makes `cert.pem` and `key.pem` for 127.0.0.1 and registry.test.
pub fn make_certificate(dir: &Path) {
    make(dir, &[]);
}

/// The same for who asks: it is no authority's.
pub fn make_client_certificate(dir: &Path) {
    make(dir, &["-addext", "basicConstraints=critical,CA:FALSE"]);
}

/// A certificate of X.509 version 1. OpenSSL makes one by default before 3.2, and needs a flag since then.
pub fn make_version_1_certificate(dir: &Path) {
    let request = "openssl req -x509 -config /dev/null -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes \
                   -days 2 -subj /CN=test -keyout key.pem -out cert.pem";
    let script = format!("{request} -x509v1 || {request}");
    let output = Command::new("sh").args(["-c", &script]).current_dir(dir).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    assert!(ParsedCertificate::try_from(&load(dir).cert[0]).is_err(), "rustls parses only version 3");
}

fn make(dir: &Path, more: &[&str]) {
    let arguments = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -days 2 -subj /CN=test \
                     -addext subjectAltName=IP:127.0.0.1,DNS:registry.test -keyout key.pem -out cert.pem";
    let status = Command::new("openssl")
        .args(arguments.split_whitespace())
        .args(more)
        .current_dir(dir)
        .stderr(Stdio::null())
        .status()
        .expect("openssl is installed (Debian package openssl)");
    assert!(status.success());
}

/// Takes TLS off in front of `registry`; the address to ask.
pub fn terminate(dir: &Path, registry: &FakeRegistry) -> (SocketAddr, JoinSet<()>) {
    terminate_for(None, dir, registry)
}

/// The same for those only who show the certificate in this directory, if one is named.
pub fn terminate_for(
    client: Option<&Path>,
    dir: &Path,
    registry: &FakeRegistry,
) -> (SocketAddr, JoinSet<()>) {
    let builder = rustls::ServerConfig::builder_with_provider(Arc::new(default_provider()));
    let builder = builder.with_safe_default_protocol_versions().unwrap();
    let builder = match client {
        Some(client) => builder.with_client_cert_verifier(Arc::new(KnownClient(load(client)))),
        None => builder.with_no_client_auth(),
    };
    let tls = builder.with_cert_resolver(Arc::new(SingleCertAndKey::from(load(dir))));
    let acceptor = TlsAcceptor::from(Arc::new(tls));
    let plain = registry.host();
    listen(move |stream| {
        let (acceptor, plain) = (acceptor.clone(), plain.clone());
        async move {
            let Ok(mut encrypted) = acceptor.accept(stream).await else { return };
            let mut plain = TcpStream::connect(plain).await.unwrap();
            let _ = tokio::io::copy_bidirectional(&mut encrypted, &mut plain).await;
        }
    })
}

fn load(dir: &Path) -> CertifiedKey {
    let key = PrivateKeyDer::from_pem_file(dir.join("key.pem")).unwrap();
    let key = default_provider().key_provider.load_private_key(key).unwrap();
    CertifiedKey::new(vec![CertificateDer::from_pem_file(dir.join("cert.pem")).unwrap()], key)
}

/// Admits the holder of one certificate of any X.509 version, over TLS 1.3.
#[derive(Debug)]
struct KnownClient(CertifiedKey);

impl ClientCertVerifier for KnownClient {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        shown: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _now: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        let is_known = shown[..] == self.0.cert[0][..];
        is_known.then(ClientCertVerified::assertion).ok_or(CertificateError::UnknownIssuer.into())
    }

    fn verify_tls12_signature(
        &self,
        _message: &[u8],
        _cert: &CertificateDer<'_>,
        _dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Err(CertificateError::BadSignature.into())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        _cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        let algorithms = default_provider().signature_verification_algorithms;
        verify_tls13_signature_with_raw_key(message, &self.0.key.public_key().unwrap(), dss, &algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        default_provider().signature_verification_algorithms.supported_schemes()
    }
}

#[tokio::test]
async fn cve_2025_59347_certificates_and_schemes() {
    let dir = TempDir::new().unwrap();
    make_certificate(dir.path());
    let ca = Some(dir.path().join("cert.pem"));
    let (https, http) = (Some(Scheme::Https), Some(Scheme::Http));
    let registry = FakeRegistry::start().await;
    let (encrypted, _tasks) = terminate(dir.path(), &registry);
    let other_name = format!("localhost:{}", encrypted.port());
    let encrypted = encrypted.to_string();
    let other_dir = TempDir::new().unwrap();
    make_certificate(other_dir.path());
    let other_ca = Some(other_dir.path().join("cert.pem"));
    let cases = [
        (encrypted.clone(), https, ca.clone(), "ok"),
        (encrypted.clone(), https, None, "tls"),
        (encrypted.clone(), https, other_ca, "tls"),
        (other_name, https, ca.clone(), "tls"),
        (encrypted, http, None, "connect"),
        (registry.host(), https, ca, "tls"),
        (registry.host(), None, None, "ok"),
    ];
    for (host, scheme, ca_file, expected) in cases {
        let mut layer = registry.add_blob("app", content(10_000));
        layer.registry = host.clone();
        let mut config = config();
        config.registries.push(RegistryConfig { scheme, ca_file, ..RegistryConfig::new(host) });
        let (received, outcome) = read(&Origin::new(config.clone()).unwrap(), &layer, 0).await;
        assert_eq!(kind(&outcome), expected, "{config:?}: {outcome:?}");
        assert_eq!(received.len(), if expected == "ok" { 10_000 } else { 0 });
    }
}

#[tokio::test]
async fn https_is_not_left_for_http() {
    let dir = TempDir::new().unwrap();
    make_certificate(dir.path());
    let plain_token_service = Access::Token { login: Login::Anybody, uses: 9 };
    for (access, expected) in [(Access::Open, "redirect Downgrade"), (plain_token_service, "protocol Realm")]
    {
        let registry = FakeRegistry::start_with(access, Ending::Orderly).await;
        let (encrypted, _tasks) = terminate(dir.path(), &registry);
        let mut layer = registry.add_blob("app", content(10));
        registry.always(Turn::RedirectToSelf);
        layer.registry = encrypted.to_string();
        let mut config = config();
        let (scheme, ca_file) = (Some(Scheme::Https), Some(dir.path().join("cert.pem")));
        config.registries.push(RegistryConfig { scheme, ca_file, ..RegistryConfig::new(&layer.registry) });
        let (_, outcome) = read(&Origin::new(config).unwrap(), &layer, 0).await;
        assert_eq!(kind(&outcome), expected);
        assert_eq!(registry.seen().len(), 1);
    }
}
