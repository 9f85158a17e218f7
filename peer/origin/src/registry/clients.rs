//! The HTTP clients of a host in containerd's certs.d.

use rustls::ClientConfig;

use crate::net::Trust;
use crate::registry::certs::Host;

#[derive(Debug, Clone)]
pub(crate) struct Clients<C> {
    pub client: C,
    /// If `client` shows a client certificate: one that trusts the same authorities and shows none.
    pub without_identity: Option<C>,
}

impl<C> Clients<C> {
    /// `None` when the host has no settings that need a client of its own. The error is a message for the user.
    pub fn of(host: &Host, system: &Trust, make: impl Fn(ClientConfig) -> C) -> Result<Option<Self>, String> {
        if host.files().next().is_none() && !host.skip_verify && host.dial_timeout.is_none() {
            return Ok(None);
        }
        let mut trust = system.clone();
        for file in &host.ca {
            trust = trust.with_ca_file(file).map_err(|error| error.to_string())?;
        }
        if host.skip_verify {
            trust = trust.of_anybody();
        }
        let client = |trust: Trust| trust.client_config().map(&make).map_err(|error| error.to_string());
        let anonymous = client(trust.clone())?;
        let Some((certificate, key)) = host.client.first() else {
            return Ok(Some(Self { client: anonymous, without_identity: None }));
        };
        let identified = trust.with_identity(certificate, key).map_err(|error| error.to_string())?;
        Ok(Some(Self { client: client(identified)?, without_identity: Some(anonymous) }))
    }
}
