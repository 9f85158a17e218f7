//! Passwords that a directory checks (RFC 4511): the entry is searched for, and then bound to.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use d7y_chassis::{Fault, Secret};
use d7y_manager_db::{Database, DbError};
use ldap3::{Ldap, LdapConnAsync, LdapConnSettings, SearchEntry, SearchOptions, ldap_escape};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use url::Url;

use crate::groups::{GroupMapping, Person, is_this_host, remapped};

/// The provider of the directory's users.
pub(crate) const LDAP: &str = "ldap";
/// For connection, search and both binds.
const TIMEOUT: Duration = Duration::from_secs(10);
const NAME: &str = "{name}";
/// OpenLDAP's and Active Directory's. A DN is given to another person when the first has left; these are not.
const IDS: [&str; 2] = ["entryUUID", "objectGUID"];
/// RFC 4511, appendix A.2.
const INVALID_CREDENTIALS: u32 = 49;

#[derive(Debug, Clone, PartialEq, JsonSchema, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
pub struct LdapConfig {
    /// `ldaps://HOST`, or `ldap://HOST` for StartTLS. Only a loopback host without `caFile` is used unencrypted. Empty disables LDAP.
    pub url: String,
    /// PEM file with the CAs to trust for the server. Default: the system's CAs.
    pub ca_file: Option<PathBuf>,
    /// DN to bind as when searching for a user. Empty searches anonymously.
    pub bind_dn: String,
    /// Password of `bindDn`.
    pub bind_password: Secret,
    /// DN under which users are searched.
    pub base_dn: String,
    /// Search filter that matches exactly one user. `{name}` is replaced by the login name.
    pub filter: String,
    /// Attribute of the user's entry that lists their groups.
    pub groups_attribute: String,
    /// Role and clusters for each group. The first match applies, and users without a match are refused.
    pub mappings: Vec<GroupMapping>,
}

impl Default for LdapConfig {
    fn default() -> Self {
        Self {
            url: String::new(),
            ca_file: None,
            bind_dn: String::new(),
            bind_password: Secret::default(),
            base_dn: String::new(),
            filter: format!("(uid={NAME})"),
            groups_attribute: "memberOf".to_owned(),
            mappings: Vec::new(),
        }
    }
}

impl LdapConfig {
    pub fn is_set(&self) -> bool {
        !self.url.is_empty()
    }

    pub(crate) fn faults(&self) -> Vec<Fault> {
        let is_filter = self.filter.contains(NAME) && ldap3::parse_filter(self.filter_for("a")).is_ok();
        let checks = [
            (
                "ldap.url",
                self.address().is_some(),
                "must be ldaps://HOST or ldap://HOST, with an optional port",
            ),
            ("ldap.baseDn", !self.base_dn.is_empty(), "is required when ldap.url is set"),
            ("ldap.filter", is_filter, "must be a filter with {name} in it, such as (uid={name})"),
            (
                "ldap.bindPassword",
                self.bind_dn.is_empty() == self.bind_password.is_empty(),
                "must be set together with ldap.bindDn",
            ),
            ("ldap.mappings", !self.mappings.is_empty(), "is empty, so no user could sign in"),
        ];
        let failed = checks.into_iter().filter(|(_, holds, _)| self.is_set() && !holds);
        failed.map(|(key, _, problem)| Fault::new(key, problem)).collect()
    }

    /// Applies the configured mappings to the users who have signed in before. Without a directory, all are shut out.
    pub(crate) async fn remap_users(&self, db: &Database) -> Result<(), DbError> {
        let mappings: &[GroupMapping] = if self.is_set() { &self.mappings } else { &[] };
        db.remap_users(LDAP, |user| remapped(user, mappings, mappings)).await
    }

    /// The person of this name, if there is exactly one and this is his password.
    pub(crate) async fn check(&self, name: &str, password: &Secret) -> anyhow::Result<Option<Person>> {
        // A bind without a password succeeds, as nobody (RFC 4513, 5.1.2).
        if password.is_empty() {
            return Ok(None);
        }
        let asked = async {
            let url = self.address().context("ldap.url is not a valid URL")?;
            let (connection, mut ldap) =
                LdapConnAsync::from_url_with_settings(self.settings(&url)?, &url).await?;
            let asking = async move { self.ask(&mut ldap, name, password).await };
            // The connection ends with its last handle.
            tokio::join!(asking, connection.drive()).0
        };
        tokio::time::timeout(TIMEOUT, asked).await.context("the LDAP server did not respond in time")?
    }

    async fn ask(&self, ldap: &mut Ldap, name: &str, password: &Secret) -> anyhow::Result<Option<Person>> {
        let bound = ldap.simple_bind(&self.bind_dn, self.bind_password.expose()).await?;
        bound.success().context("the LDAP server rejected the bind as ldap.bindDn")?;
        let (filter, wanted) = (self.filter_for(name), vec![&*self.groups_attribute, IDS[0], IDS[1]]);
        let search = ldap.with_search_options(SearchOptions::new().sizelimit(2));
        let (found, _) =
            search.search(&self.base_dn, ldap3::Scope::Subtree, &filter, wanted).await?.success()?;
        let Ok([entry]) = <[_; 1]>::try_from(found) else { return Ok(None) };
        let entry = SearchEntry::construct(entry);
        let bound = ldap.simple_bind(&entry.dn, password.expose()).await?;
        if bound.rc == INVALID_CREDENTIALS {
            return Ok(None);
        }
        bound.success()?;
        let id = IDS.iter().find_map(|id| {
            let text = entry.attrs.get(*id).and_then(|values| Some(values.first()?.as_bytes()));
            text.or_else(|| Some(entry.bin_attrs.get(*id)?.first()?.as_slice()))
        });
        let groups = entry.attrs.iter().filter(|(key, _)| key.eq_ignore_ascii_case(&self.groups_attribute));
        let groups = groups.flat_map(|(_, values)| values.clone()).collect();
        Ok(Some(Person::new(LDAP, id.unwrap_or(entry.dn.as_bytes()), &name.to_ascii_lowercase(), groups)))
    }

    fn filter_for(&self, name: &str) -> String {
        self.filter.replace(NAME, &ldap_escape(name))
    }

    fn address(&self) -> Option<Url> {
        let url = Url::parse(&self.url).ok()?;
        let has_host = url.host_str().is_some_and(|host| !host.is_empty());
        (matches!(url.scheme(), "ldap" | "ldaps") && has_host).then_some(url)
    }

    fn settings(&self, url: &Url) -> anyhow::Result<LdapConnSettings> {
        let in_clear = self.ca_file.is_none() && url.host_str().is_some_and(is_this_host);
        let settings = LdapConnSettings::new().set_starttls(!in_clear);
        match &self.ca_file {
            Some(path) => Ok(settings.set_config(trusting(path).context("ldap.caFile cannot be used")?)),
            None => Ok(settings),
        }
    }
}

fn trusting(authorities: &Path) -> anyhow::Result<Arc<rustls::ClientConfig>> {
    let mut roots = rustls::RootCertStore::empty();
    for certificate in CertificateDer::pem_file_iter(authorities)? {
        roots.add(certificate?)?;
    }
    #[expect(deprecated, reason = "ring has no post-quantum key exchange")]
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let builder =
        rustls::ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions()?;
    Ok(Arc::new(builder.with_root_certificates(roots).with_no_client_auth()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_is_no_part_of_the_filter_and_only_loopback_is_in_clear() {
        let config = LdapConfig::default();
        assert_eq!(config.filter_for("*)(uid=a"), r"(uid=\2a\29\28uid=a)");
        for (url, starts_tls) in
            [("ldap://127.0.0.1", false), ("ldap://[::1]", false), ("ldap://10.0.0.1", true)]
        {
            assert_eq!(config.settings(&url.parse().unwrap()).unwrap().starttls(), starts_tls, "{url}");
        }
        let faulty =
            LdapConfig { url: "ldap:".into(), filter: "(uid=a)".into(), bind_dn: "cn=a".into(), ..config };
        assert_eq!(faulty.faults().len(), 5);
    }
}
