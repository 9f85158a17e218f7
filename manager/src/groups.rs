//! People whom an OpenID provider or a directory vouches for, and what their groups make of them.

use d7y_manager_db::Mapped;
use d7y_manager_db::entity::user;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::auth::reach::Reach;
use crate::identity;

/// Of the name that a provider has for somebody.
const MAX_NAME_CHARS: usize = 128;

/// The role and the clusters of a group's members.
#[derive(Debug, Clone, PartialEq, Eq, JsonSchema, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct GroupMapping {
    /// The group's name at the provider, or `*` for every user who can sign in there.
    #[schemars(length(min = 1, max = 255))]
    pub group: String,
    /// The name of a role.
    pub role: String,
    /// Ids of the clusters that the group's users are limited to. Default: all clusters.
    pub clusters: Option<Vec<i64>>,
}

/// Somebody who has shown who he is.
#[derive(Debug)]
pub(crate) struct Person {
    /// The same for ever, and nobody else's at any issuer.
    pub subject: String,
    /// For people: others may have it too.
    pub name: String,
    pub groups: Vec<String>,
}

impl Person {
    pub fn new(issuer: &str, subject: &[u8], name: &str, groups: Vec<String>) -> Self {
        let is_plain = |c: &char| c.is_alphanumeric() || "._-@".contains(*c);
        Self {
            subject: identity::token_hash(&format!("{} {issuer}", hex::encode(subject))),
            name: name.chars().filter(is_plain).take(MAX_NAME_CHARS).collect(),
            groups,
        }
    }
}

/// The first mapping that matches one of these groups.
pub(crate) fn first_match<'a>(mappings: &'a [GroupMapping], groups: &[String]) -> Option<&'a GroupMapping> {
    mappings.iter().find(|mapping| mapping.group == "*" || groups.contains(&mapping.group))
}

/// What a user gets when the mappings change from `old` to `new`, by the groups of the last sign-in.
///
/// If those groups are not stored, the user stays only while no mapping that could have decided the role has changed.
pub(crate) fn remapped(user: &user::Model, old: &[GroupMapping], new: &[GroupMapping]) -> Mapped {
    let groups: Option<Vec<String>> =
        user.provider_groups.as_deref().and_then(|it| serde_json::from_str(it).ok());
    let mapping = match groups {
        Some(groups) => first_match(new, &groups)?,
        None => {
            let (role, reach) = (user.role.to_string(), Reach::of(user));
            let last = old.iter().rposition(|it| it.role == role && it.clusters.as_deref() == reach.ids())?;
            new.starts_with(&old[..=last]).then_some(&old[last])?
        }
    };
    Some((mapping.role.as_str().into(), mapping.clusters.clone()))
}

/// True for a host with which one may speak in clear.
pub(crate) fn is_this_host(host: &str) -> bool {
    let address = host.trim_matches(['[', ']']).parse::<std::net::IpAddr>();
    host == "localhost" || address.is_ok_and(|address| address.is_loopback())
}
