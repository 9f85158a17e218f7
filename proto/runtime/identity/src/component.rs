use rustls::pki_types::CertificateDer;
use tonic::Status;

use crate::host_key::PublicKey;

/// The trust domain of the SPIFFE ids that d7y makes. Of others any is taken: their authority says who belongs.
const TRUST_DOMAIN: &str = "d7y.internal";
const CLUSTER_DOMAIN: &str = ".cluster.d7y.internal";
/// A DNS name's limit, as of peer ids.
const MAX_NAME_BYTES: usize = 253;

/// What a daemon is to others; its certificate names it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Component {
    Peer,
    Seed,
    Scheduler,
    Manager,
}

impl Component {
    const ALL: [Self; 4] = [Self::Peer, Self::Seed, Self::Scheduler, Self::Manager];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Peer => "peer.d7y.internal",
            Self::Seed => "seed.d7y.internal",
            Self::Scheduler => "scheduler.d7y.internal",
            Self::Manager => "manager.d7y.internal",
        }
    }

    fn word(self) -> &'static str {
        self.name().split_once('.').map_or("", |(word, _)| word)
    }

    /// The SPIFFE id of a host that is such a component.
    pub(crate) fn spiffe_id(self, host: &str) -> String {
        format!("spiffe://{TRUST_DOMAIN}/d7y/{}/{host}", self.word())
    }

    /// The answer to who asks what only such a component may.
    pub fn denied(self) -> Status {
        Status::permission_denied(format!("the caller's certificate does not name {}", self.name()))
    }
}

/// True for what can be a peer id and a segment of a SPIFFE id (SPIFFE-ID, 2.2).
pub fn is_host_name(name: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
    (1..=MAX_NAME_BYTES).contains(&name.len()) && name.bytes().all(is_allowed) && !matches!(name, "." | "..")
}

/// What a certificate is to say of a host.
#[derive(Debug, Clone, Copy)]
pub struct HostTerms<'a> {
    pub name: &'a str,
    pub components: &'a [Component],
    /// The only cluster of the manager that it may join.
    pub cluster: Option<&'a str>,
}

/// The DNS name that binds a certificate to a cluster. It has a hash, because a cluster's name need not be a DNS label.
pub(crate) fn cluster_name(cluster: &str) -> String {
    let hash = ring::digest::digest(&ring::digest::SHA256, cluster.as_bytes());
    format!("{}{CLUSTER_DOMAIN}", hex::encode(&hash.as_ref()[..24]))
}

/// The holder of a certificate, as that describes it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Holder {
    pub components: Vec<Component>,
    /// The only name under which it is heard, where the certificate has one.
    pub name: Option<String>,
    pub key: Option<PublicKey>,
    /// The [`cluster_name`] of the only cluster that it may join, where the certificate has one.
    pub cluster: Option<String>,
}

impl Holder {
    pub fn of(certificate: &CertificateDer<'_>) -> Self {
        let Ok(certificate) = webpki::EndEntityCert::try_from(certificate) else { return Self::default() };
        let (by_id, name) = certificate.valid_uri_names().find_map(spiffe_id).unzip();
        let is_named = |component: &Component| {
            certificate.valid_dns_names().any(|name| name == component.name())
                || by_id == Some(*component)
                || (by_id, *component) == (Some(Component::Seed), Component::Peer)
        };
        Self {
            components: Component::ALL.into_iter().filter(is_named).collect(),
            name: name.flatten().map(str::to_owned),
            cluster: certificate
                .valid_dns_names()
                .find(|name| name.ends_with(CLUSTER_DOMAIN))
                .map(str::to_owned),
            key: PublicKey::of_info(&certificate.subject_public_key_info()),
        }
    }
}

/// Component and name in `spiffe://DOMAIN/d7y/COMPONENT[/NAME]`.
fn spiffe_id(uri: &str) -> Option<(Component, Option<&str>)> {
    let (_, path) = uri.strip_prefix("spiffe://")?.split_once('/')?;
    let path = path.strip_prefix("d7y/")?;
    let (word, name) = path.split_once('/').map_or((path, None), |(word, name)| (word, Some(name)));
    let component = Component::ALL.into_iter().find(|component| component.word() == word)?;
    name.is_none_or(is_host_name).then_some((component, name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_ids_below_d7y_say_what_their_holder_is() {
        for (uri, expected) in [
            ("spiffe://example.org/d7y/seed/seed-1", Some((Component::Seed, Some("seed-1")))),
            ("spiffe://example.org/d7y/manager", Some((Component::Manager, None))),
            ("spiffe://example.org/ns/d7y/manager", None),
            ("spiffe://d7y/manager", None),
            ("spiffe://example.org/d7y/managers", None),
            ("spiffe://example.org/d7y/peer/", None),
            ("spiffe://example.org/d7y/peer/a/b", None),
            ("https://example.org/d7y/peer", None),
        ] {
            assert_eq!(spiffe_id(uri), expected, "{uri}");
        }
    }
}
