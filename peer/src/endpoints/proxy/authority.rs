//! The certificate authority for hosts whose HTTPS is decrypted.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use anyhow::{Context, ensure};
use d7y_chassis::durable::{self, Readers};
use d7y_chassis::obstacle::Obstacle;
use d7y_peer_engine::bounded::Lru;
use parking_lot::Mutex;
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, PublicKeyData,
};
use rustls::ServerConfig;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer};
use rustls::server::{NoServerSessionStorage, ParsedCertificate};
use tokio_rustls::TlsAcceptor;

use crate::config::Config;

const DAY: Duration = Duration::from_secs(24 * 3600);
const AUTHORITY_DAYS: u32 = 3650;
/// A host's certificate is used for a day; the rest is for clocks that are wrong.
const HOST_DAYS: u32 = 7;
const MAX_HOSTS: usize = 1024;

pub struct Authority {
    issuer: Issuer<'static, KeyPair>,
    /// Its own certificate, and those above it.
    chain: Vec<CertificateDer<'static>>,
    hosts: Mutex<Lru<String, (SystemTime, TlsAcceptor), MAX_HOSTS>>,
}

impl Authority {
    /// The one that is configured, or this peer's own, which is made the first time.
    pub fn open(config: &Config) -> Result<Self, Obstacle> {
        let path = config.proxy_ca_file();
        let key = config.proxy.ca_key_file.clone().unwrap_or_else(|| path.with_extension("key"));
        let made = if Self::is_new(config) { make(&path, &key) } else { Ok(()) };
        made.and_then(|()| Self::read(&path, &key)).map_err(|problem| {
            let text = format!(
                "the proxy's certificate authority {} cannot be used: {problem:#}; see proxy.caFile and proxy.caKeyFile",
                path.display()
            );
            Obstacle::Configured(text.into())
        })
    }

    /// Returns true if [`Self::open`] would create the authority.
    pub fn is_new(config: &Config) -> bool {
        config.proxy.ca_file.is_none() && matches!(durable::read(&config.proxy_ca_file()), Ok(None))
    }

    fn read(path: &Path, key: &Path) -> anyhow::Result<Self> {
        let chain = CertificateDer::pem_file_iter(path)?.collect::<Result<Vec<_>, _>>()?;
        let own = chain.first().context("the file contains no PEM certificate")?;
        let pem = std::fs::read_to_string(key).with_context(|| format!("cannot read {}", key.display()))?;
        let pair = KeyPair::from_pem(&pem)
            .ok()
            .context("its key is not in PKCS #8 PEM format; convert it with `openssl pkey`")?;
        let public = ParsedCertificate::try_from(own)?.subject_public_key_info();
        ensure!(
            *public == pair.subject_public_key_info(),
            "{} is not the key of this certificate",
            key.display()
        );
        Ok(Self { issuer: Issuer::from_ca_cert_der(own, pair)?, chain, hosts: Mutex::default() })
    }

    /// Speaks TLS as this host, whatever name the client then asks for.
    pub fn acceptor(&self, host: &str) -> anyhow::Result<TlsAcceptor> {
        if let Some((made, known)) = self.hosts.lock().get(host)
            && made.elapsed().is_ok_and(|age| age < DAY)
        {
            return Ok(known.clone());
        }
        let mut params =
            valid_for(HOST_DAYS, CertificateParams::new([host.trim_matches(['[', ']']).to_owned()])?);
        params.distinguished_name.push(DnType::CommonName, "d7y proxy");
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        // Python takes no certificate without it from 3.13 on.
        params.use_authority_key_identifier_extension = true;
        let key = KeyPair::generate()?;
        let chain =
            [params.signed_by(&key, &self.issuer)?.into()].into_iter().chain(self.chain.clone()).collect();
        #[expect(deprecated, reason = "ring has no post-quantum key exchange")]
        let mut tls = ServerConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()))
            .with_safe_default_protocol_versions()?
            .with_no_client_auth()
            .with_single_cert(chain, PrivatePkcs8KeyDer::from(key.serialize_der()).into())?;
        tls.alpn_protocols = ["h2", "http/1.1", "http/1.0"].map(Vec::from).into();
        tls.session_storage = Arc::new(NoServerSessionStorage {});
        let acceptor = TlsAcceptor::from(Arc::new(tls));
        self.hosts.lock().put(host.to_owned(), (SystemTime::now(), acceptor.clone()));
        Ok(acceptor)
    }
}

/// The certificate last: where it is, its key is.
fn make(path: &Path, key: &Path) -> anyhow::Result<()> {
    let mut params = valid_for(AUTHORITY_DAYS, CertificateParams::default());
    params
        .distinguished_name
        .push(DnType::CommonName, format!("d7y proxy authority {:08x}", rand::random::<u32>()));
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    let pair = KeyPair::generate()?;
    durable::replace(key, pair.serialize_pem().as_bytes(), Readers::None)?;
    durable::replace(path, params.self_signed(&pair)?.pem().as_bytes(), Readers::All)?;
    tracing::info!(
        "created a certificate authority for the proxy; run `d7y proxy ca --install` to trust it on this host"
    );
    Ok(())
}

fn valid_for(days: u32, mut params: CertificateParams) -> CertificateParams {
    let now = SystemTime::now();
    (params.not_before, params.not_after) = ((now - DAY).into(), (now + DAY * days).into());
    params
}

#[cfg(test)]
mod tests;
