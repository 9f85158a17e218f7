use std::collections::HashMap;
use std::path::Path;
use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, InconsistentKeys, RootCertStore, SignatureScheme,
};

use crate::config::{CaFileError, ConfigError, ConfigFault, RegistryConfig};

/// More than any bundle of authorities in use (Debian's is 220 KiB): a wrong path must not fill the memory.
const MAX_CA_FILE_BYTES: u64 = 4 << 20;

/// The certificates that are accepted as proof that a host is the registry.
#[derive(Debug, Clone)]
pub(crate) struct Trust {
    roots: RootCertStore,
    /// The certificates of a caFile, as they are.
    own: Vec<CertificateDer<'static>>,
    /// The client certificate and key that identify us to the registry.
    identity: Option<Arc<Identity>>,
    anybody: bool,
}

#[derive(Debug)]
struct Identity {
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
}

impl Trust {
    /// A machine may have no authorities and still use plain registries, so that is only a warning.
    pub fn system() -> Self {
        let found = rustls_native_certs::load_native_certs();
        let mut roots = RootCertStore::empty();
        let (usable, _unusable) = roots.add_parsable_certificates(found.certs);
        if usable == 0 {
            tracing::warn!(
                "the system has no certificate authorities; registries over https need origin.registries[].caFile"
            );
        }
        Self { roots, ..Self::nobody() }
    }

    pub fn nobody() -> Self {
        Self { roots: RootCertStore::empty(), own: Vec::new(), identity: None, anybody: false }
    }

    /// The certificates at `path` besides.
    pub fn with_ca_file(&self, path: &Path) -> Result<Self, CaFileError> {
        let read = |source| CaFileError::Read { path: path.to_owned(), source };
        if std::fs::metadata(path).map_err(read)?.len() > MAX_CA_FILE_BYTES {
            return Err(CaFileError::TooLarge(path.to_owned()));
        }
        let pem = std::fs::read(path).map_err(read)?;
        let own: Vec<_> = CertificateDer::pem_slice_iter(&pem).filter_map(Result::ok).collect();
        let mut roots = self.roots.clone();
        match roots.add_parsable_certificates(own.iter().cloned()) {
            (0, _) => Err(CaFileError::NoCertificate(path.to_owned())),
            _ => Ok(Self { roots, own: self.own.iter().cloned().chain(own).collect(), ..self.clone() }),
        }
    }

    /// With a certificate of our own; it and its key may be in one file.
    pub fn with_identity(self, certificate: &Path, key: &Path) -> Result<Self, CaFileError> {
        let none = |path: &Path| CaFileError::NoCertificate(path.to_owned());
        let chain: Vec<_> = CertificateDer::pem_file_iter(certificate)
            .map_err(|_| none(certificate))?
            .filter_map(Result::ok)
            .collect();
        let key = PrivateKeyDer::from_pem_file(key).map_err(|_| none(key))?;
        if chain.is_empty() {
            return Err(none(certificate));
        }
        Ok(Self { identity: Some(Arc::new(Identity { chain, key })), ..self })
    }

    /// Any server is trusted: somebody has configured `skip_verify`.
    pub fn of_anybody(self) -> Self {
        Self { anybody: true, ..self }
    }

    /// The client that trusts only these certificates, and by host those that trust the caFile of a registry too.
    pub fn clients<C>(
        &self,
        registries: &[RegistryConfig],
        make: impl Fn(ClientConfig) -> C,
    ) -> Result<(C, HashMap<String, C>), ConfigError> {
        let failed = |error| ConfigError(vec![ConfigFault::Tls(error)]);
        let client = |trust: Self| trust.client_config().map(&make).map_err(failed);
        let mut with_own_ca = HashMap::new();
        for RegistryConfig { host, ca_file, .. } in registries {
            let Some(path) = ca_file else { continue };
            let unusable = |source| ConfigError(vec![ConfigFault::CaFile { host: host.clone(), source }]);
            with_own_ca
                .insert(host.to_ascii_lowercase(), client(self.with_ca_file(path).map_err(unusable)?)?);
        }
        Ok((client(self.clone())?, with_own_ca))
    }

    /// The provider is named: with two of them in one binary rustls cannot choose, and panics.
    pub fn client_config(self) -> Result<ClientConfig, rustls::Error> {
        #[expect(deprecated, reason = "ring has no post-quantum key exchange")]
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let builder =
            ClientConfig::builder_with_provider(provider.clone()).with_safe_default_protocol_versions()?;
        let identity = self.identity.clone();
        let builder = if self.own.is_empty() && !self.anybody {
            builder.with_root_certificates(self.roots)
        } else {
            let algorithms = provider.signature_verification_algorithms;
            builder
                .dangerous()
                .with_custom_certificate_verifier(Arc::new(Verifier { trust: self, algorithms }))
        };
        let Some(identity) = identity else { return Ok(builder.with_no_client_auth()) };
        let key = builder.crypto_provider().key_provider.load_private_key(identity.key.clone_key())?;
        let certified = CertifiedKey::new(identity.chain.clone(), key);
        // The server checks the certificate. rustls cannot parse some that servers accept, such as X.509 version 1.
        match certified.keys_match() {
            Err(error @ rustls::Error::InconsistentKeys(InconsistentKeys::KeyMismatch)) => Err(error),
            _ => Ok(builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(certified)))),
        }
    }
}

/// Verifies a server under a caFile or `skip_verify`.
#[derive(Debug)]
struct Verifier {
    trust: Trust,
    algorithms: WebPkiSupportedAlgorithms,
}

impl Verifier {
    /// Under `skip_verify`, the other side only has to have the key of its certificate. A certificate that rustls cannot parse, such as one
    /// of X.509 version 1, passes without that check, because its sender could as well have made a certificate of its own.
    fn skips_signature(&self, cert: &CertificateDer<'_>) -> bool {
        self.trust.anybody && ParsedCertificate::try_from(cert).is_err()
    }
}

impl ServerCertVerifier for Verifier {
    /// Verifies as rustls does, and accepts besides a server certificate that is itself in the caFile. Private registries
    /// are mostly set up with a self-signed certificate, for which `openssl req -x509` says that it is an authority; webpki
    /// takes no authority for a server, docker and containerd do.
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        if self.trust.anybody {
            return Ok(ServerCertVerified::assertion());
        }
        let (Trust { roots, own, .. }, cert) = (&self.trust, ParsedCertificate::try_from(end_entity)?);
        match verify_server_cert_signed_by_trust_anchor(&cert, roots, intermediates, now, self.algorithms.all)
        {
            // webpki checks the dates before it says (as `Other`) that the certificate is an authority's.
            Err(rustls::Error::InvalidCertificate(CertificateError::Other(_)))
                if own.iter().any(|own| own == end_entity) => {}
            chained => chained?,
        }
        verify_server_name(&cert, server_name).map(|()| ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        if self.skips_signature(cert) {
            return Ok(HandshakeSignatureValid::assertion());
        }
        verify_tls12_signature(message, cert, dss, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        if self.skips_signature(cert) {
            return Ok(HandshakeSignatureValid::assertion());
        }
        verify_tls13_signature(message, cert, dss, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
