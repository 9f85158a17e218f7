//! A port for people and their programs: the server shows a certificate, and asks for none.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::RwLock;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::{CertificateError, ClientConfig, Error, RootCertStore};
use tokio::net::TcpStream;
use tokio_rustls::{LazyConfigAcceptor, TlsAcceptor, TlsConnector};

use crate::component::Component;
use crate::identity::{Identity, speaks_tls};
use crate::keys::{IdentityError, certificates, keep_reloading, provider, read, web_acceptor};
use crate::socket::Socket;
use crate::stream::Stream;

/// TLS where it is spoken: with a certificate of one's own, else with the one that the cluster's secret gives.
pub struct Web {
    identity: Identity,
    /// Certificate and key.
    files: Option<[PathBuf; 2]>,
    own: RwLock<Option<Own>>,
    /// For clients that cannot check a signature of the key that they would be shown.
    fallback: Option<TlsAcceptor>,
}

struct Own {
    read: [Vec<u8>; 2],
    acceptor: TlsAcceptor,
}

impl Web {
    /// The files are in PEM; empty paths name none.
    pub fn open(identity: &Identity, certificate: &Path, key: &Path) -> Result<Self, IdentityError> {
        let named = !certificate.as_os_str().is_empty();
        let files = named.then(|| [certificate.to_owned(), key.to_owned()]);
        let own = files.as_ref().map(Own::read).transpose()?;
        Ok(Self { identity: identity.clone(), files, own: RwLock::new(own), fallback: None })
    }

    /// A new certificate that has signed itself, and its key, in PEM. ECDSA P-256: a cluster's keys are Ed25519, which no browser speaks.
    pub fn self_signed(component: Component) -> io::Result<String> {
        let key = rcgen::KeyPair::generate().map_err(io::Error::other)?;
        let mut wanted =
            rcgen::CertificateParams::new([component.name().to_owned()]).map_err(io::Error::other)?;
        wanted.distinguished_name.push(rcgen::DnType::CommonName, component.name());
        wanted.extended_key_usages.push(rcgen::ExtendedKeyUsagePurpose::ServerAuth);
        Ok(wanted.self_signed(&key).map_err(io::Error::other)?.pem() + &key.serialize_pem())
    }

    /// Shows the certificate in this file, which has its key too, to those who could not speak TLS here otherwise.
    pub fn with_fallback(self, file: &Path) -> Result<Self, IdentityError> {
        Ok(Self { fallback: Some(Own::read(&[file.to_owned(), file.to_owned()])?.acceptor), ..self })
    }

    /// Whether TLS can be spoken here.
    pub fn is_encrypted(&self) -> bool {
        self.acceptor().is_some()
    }

    fn acceptor(&self) -> Option<TlsAcceptor> {
        let own = self.own.read().as_ref().map(|own| own.acceptor.clone());
        own.or_else(|| self.identity.web())
    }

    /// Lets in who has connected, whichever of both he speaks. Waits for his first byte.
    pub async fn accept(&self, socket: TcpStream) -> io::Result<Stream> {
        if !speaks_tls(&socket).await? {
            return Ok(Stream::Plain(socket));
        }
        let acceptor = self.acceptor().ok_or(io::ErrorKind::Unsupported)?;
        let begun = LazyConfigAcceptor::new(rustls::server::Acceptor::default(), Socket::new(socket)).await?;
        let shown = acceptor.config().cert_resolver.resolve(begun.client_hello());
        let fits = shown
            .is_some_and(|shown| shown.key.choose_scheme(begun.client_hello().signature_schemes()).is_some());
        let config = self.fallback.as_ref().filter(|_| !fits).unwrap_or(&acceptor).config().clone();
        Ok(Stream::tls(begun.into_stream(config).await?, None))
    }

    /// Takes over renewed files, for as long as it is polled.
    pub async fn watch(self: Arc<Self>) {
        let Some(files) = self.files.clone() else { return std::future::pending().await };
        let reload = move || {
            let own = Own::read(&files)?;
            if self.own.read().as_ref().is_none_or(|before| before.read != own.read) {
                *self.own.write() = Some(own);
                tracing::info!("reloaded the HTTPS certificate");
            }
            Ok(())
        };
        keep_reloading(reload, "failed to reload the HTTPS certificate; keeping the previous one").await;
    }
}

impl Own {
    fn read(files: &[PathBuf; 2]) -> Result<Self, IdentityError> {
        let read = [read(&files[0])?, read(&files[1])?];
        let chain = certificates(&read[0], &files[0])?;
        let key =
            PrivateKeyDer::from_pem_slice(&read[1]).map_err(|_| IdentityError::NoPem(files[1].clone()))?;
        Ok(Self { read, acceptor: web_acceptor(chain, key).map_err(IdentityError::Certificate)? })
    }
}

/// Reaches such a port by the connection that `dial` opens. Its certificate is believed by the authorities in the file, or by the machine's
/// own without one. One that a cluster's secret has made names the component and no host: that is enough where the file says whose it is.
pub async fn connect_to_web<F>(
    host: &str,
    component: Component,
    authority: Option<&Path>,
    dial: impl Fn() -> F,
) -> io::Result<Stream>
where
    F: Future<Output = io::Result<TcpStream>>,
{
    let mut roots = RootCertStore::empty();
    match authority {
        Some(file) => {
            let certificates = CertificateDer::pem_file_iter(file).map_err(io::Error::other)?;
            roots.add_parsable_certificates(certificates.flatten());
        }
        None => drop(roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs)),
    }
    let config = ClientConfig::builder_with_provider(Arc::new(provider()))
        .with_safe_default_protocol_versions()
        .map_err(io::Error::other)?
        .with_root_certificates(roots)
        .with_no_client_auth();
    let connector = TlsConnector::from(Arc::new(config));
    let host = host.trim_start_matches('[').trim_end_matches(']').to_owned();
    let name = ServerName::try_from(host).map_err(io::Error::other)?;
    let connected = match connector.connect(name, Socket::new(dial().await?)).await {
        Err(error) if authority.is_some() && is_of_another_name(&error) => {
            let name = ServerName::try_from(component.name()).expect("a constant that is a DNS name");
            connector.connect(name, Socket::new(dial().await?)).await
        }
        connected => connected,
    };
    Ok(Stream::tls(connected.map_err(explained)?, None))
}

/// `PermissionDenied` for a certificate that is not believed, `InvalidData` where no TLS is spoken.
fn explained(error: io::Error) -> io::Error {
    let found = error.get_ref().and_then(|error| error.downcast_ref::<Error>());
    let (kind, problem) = match found {
        Some(Error::InvalidCertificate(CertificateError::UnknownIssuer | CertificateError::BadSignature)) => {
            (io::ErrorKind::PermissionDenied, "its certificate is not signed by a trusted CA")
        }
        Some(Error::InvalidCertificate(_)) => {
            (io::ErrorKind::PermissionDenied, "its certificate is for another host, or is not valid now")
        }
        Some(Error::InvalidMessage(_)) => (io::ErrorKind::InvalidData, "it does not use TLS"),
        _ => return error,
    };
    io::Error::new(kind, problem)
}

fn is_of_another_name(error: &io::Error) -> bool {
    let found = error.get_ref().and_then(|error| error.downcast_ref::<Error>());
    matches!(
        found,
        Some(Error::InvalidCertificate(
            CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. }
        ))
    )
}
