//! The HTTP clients of a host in containerd's certs.d.

use std::error::Error;
use std::sync::Arc;

use crate::config::Timeouts;
use crate::net::{HttpClient, Proxies, Trust, http_client};
use crate::registry::certs::Host;

/// The settings from which the clients of all hosts are made.
#[derive(Debug)]
pub(crate) struct Clients {
    pub system: Trust,
    pub timeouts: Timeouts,
    pub proxies: Arc<Proxies>,
    /// For a host without settings that need a client of its own.
    pub default: HttpClient,
}

#[derive(Debug)]
pub(crate) struct Listed {
    pub host: Host,
    pub client: HttpClient,
    /// If `client` shows a client certificate: one that trusts the same authorities and shows none.
    pub without_identity: Option<HttpClient>,
}

impl Clients {
    /// The error is a message for the user.
    pub fn for_host(&self, host: Host) -> Result<Listed, Box<dyn Error>> {
        if host.files().next().is_none() && !host.skip_verify && host.dial_timeout.is_none() {
            return Ok(Listed { host, client: self.default.clone(), without_identity: None });
        }
        let mut trust =
            host.ca.iter().try_fold(self.system.clone(), |trust, file| trust.with_ca_file(file))?;
        if host.skip_verify {
            trust = trust.of_anybody();
        }
        let connect = host.dial_timeout.map_or(self.timeouts.connect, Into::into);
        let timeouts = Timeouts { connect, ..self.timeouts.clone() };
        let anonymous = http_client(trust.clone().client_config()?, &timeouts, &self.proxies);
        let Some((certificate, key)) = host.client.first() else {
            return Ok(Listed { host, client: anonymous, without_identity: None });
        };
        let client =
            http_client(trust.with_identity(certificate, key)?.client_config()?, &timeouts, &self.proxies);
        Ok(Listed { host, client, without_identity: Some(anonymous) })
    }
}
