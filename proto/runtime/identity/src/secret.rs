use std::time::Duration;

use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer,
    KeyPair, KeyUsagePurpose, PKCS_ED25519, SanType, date_time_ymd,
};
use ring::hmac;
use rustls::pki_types::CertificateDer;

use crate::component::{Component, HostTerms, cluster_name};
use crate::host_key::{HostKey, PublicKey, SecretError, bytes};

/// What the authority's key is derived for: another use of the same secret takes another text.
const AUTHORITY: &[u8] = b"d7y cluster authority 1";
const GOSSIP: &[u8] = b"d7y gossip 1";
/// The end of 9999, after which X.509 has no dates.
const LAST_DATE: Duration = Duration::from_secs(253_402_300_799);

/// What the authority of a cluster is made of: 32 bytes, written as 64 hex digits.
#[derive(derive_more::Debug, Clone, PartialEq, Eq)]
#[debug("ClusterSecret")]
pub struct ClusterSecret([u8; 32]);

impl ClusterSecret {
    pub fn generate() -> Self {
        Self(rand::random())
    }

    pub fn parse(text: &str) -> Result<Self, SecretError> {
        bytes(text).map(Self)
    }

    /// For the file that it is kept in.
    pub fn expose(&self) -> String {
        hex::encode(self.0)
    }

    /// The same key on each host, from the secret and nothing else.
    fn key(&self) -> HostKey {
        HostKey(self.derive(AUTHORITY))
    }

    pub(crate) fn gossip_key(&self) -> [u8; 32] {
        self.derive(GOSSIP)
    }

    fn derive(&self, purpose: &[u8]) -> [u8; 32] {
        let key = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &self.0), purpose);
        key.as_ref().try_into().expect("SHA-256 has 32 bytes")
    }

    /// The authority's public key.
    pub fn public(&self) -> PublicKey {
        self.key().public()
    }

    fn authority(&self) -> Result<(CertificateParams, KeyPair), rcgen::Error> {
        Ok((authority(), KeyPair::from_pkcs8_der_and_sign_algo(&self.key().pkcs8(), &PKCS_ED25519)?))
    }

    /// The authority in PEM, for those who have no secret: no secret itself.
    pub fn authority_pem(&self) -> String {
        let made = self.authority().and_then(|(params, key)| params.self_signed(&key));
        made.expect("the same authority is made each time").pem()
    }

    /// For a daemon on a host that has the secret: without a name, and without an end.
    pub(crate) fn certify_daemon(
        &self,
        key: PublicKey,
        components: &[Component],
    ) -> Result<CertificateDer<'static>, rcgen::Error> {
        self.sign(key, &member(components)?)
    }

    /// For a host that has joined, until a time since 1970. It has no beginning that a slow clock could be before.
    pub(crate) fn certify(
        &self,
        key: PublicKey,
        HostTerms { name: host, components, cluster }: HostTerms<'_>,
        until: Duration,
    ) -> Result<CertificateDer<'static>, rcgen::Error> {
        let mut params = member(components)?;
        if let Some(cluster) = cluster {
            params.subject_alt_names.push(SanType::DnsName(cluster_name(cluster).try_into()?));
        }
        let id = components.first().ok_or(rcgen::Error::InvalidNameType)?.spiffe_id(host);
        params.subject_alt_names.push(SanType::URI(id.try_into()?));
        params.not_after = date_time_ymd(1970, 1, 1) + until.min(LAST_DATE);
        params.serial_number = Some(rand::random::<[u8; 16]>().to_vec().into());
        self.sign(key, &params)
    }

    fn sign(
        &self,
        key: PublicKey,
        params: &CertificateParams,
    ) -> Result<CertificateDer<'static>, rcgen::Error> {
        let (authority, authority_key) = self.authority()?;
        Ok(params.signed_by(&key, &Issuer::new(authority, authority_key))?.der().clone())
    }
}

/// The trust anchor of a cluster's authority. Of an anchor only name and key count (RFC 5280, 6.1.1), so that anybody may sign it.
pub(crate) fn anchor(key: PublicKey) -> Result<CertificateDer<'static>, rcgen::Error> {
    ClusterSecret([0; 32]).sign(key, &authority())
}

fn authority() -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name = name("d7y cluster");
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    // Some programs ask for them (RFC 5280, 4.2.1.1 and 4.2.1.3).
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
    params
}

fn member(components: &[Component]) -> Result<CertificateParams, rcgen::Error> {
    let names: Vec<_> = components.iter().map(|component| component.name().to_owned()).collect();
    let mut params = CertificateParams::new(names)?;
    params.distinguished_name = name("d7y member");
    params.extended_key_usages =
        vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
    params.use_authority_key_identifier_extension = true;
    Ok(params)
}

fn name(text: &str) -> DistinguishedName {
    let mut name = DistinguishedName::new();
    name.push(DnType::CommonName, text);
    name
}
