use std::fmt;
use std::str::FromStr;

/// The remedy for a refused change to another user's job, schedule or content.
pub(crate) const ASK_FOR_ALL_JOBS: &str =
    "ask that user, or an administrator for the permission all-jobs, which a token also needs as a scope";

/// What a request is about.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Resource {
    Clusters,
    Schedulers,
    SeedPeers,
    Peers,
    Jobs,
    /// The jobs, schedules, pins and preheated content of other users. It has no route, and widens [`Self::Jobs`].
    AllJobs,
    Users,
    Roles,
    Providers,
    Tokens,
    Credentials,
    Audits,
    /// What peers hold, and the containers that they have started.
    Tasks,
    /// Hosts that have joined, and join tokens: to write them is to have any host's rights.
    Hosts,
    /// The manager's configuration, and the support bundle.
    Support,
}

/// Who may use a route.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Permission {
    /// Everybody, without a login.
    Open,
    Read(Resource),
    Write(Resource),
    /// Every user, for what is the user's own: a password, tokens.
    Own(Resource),
}

const NAMES: &[(Resource, &str)] = &[
    (Resource::Clusters, "clusters"),
    (Resource::Schedulers, "schedulers"),
    (Resource::SeedPeers, "seed-peers"),
    (Resource::Peers, "peers"),
    (Resource::Jobs, "jobs"),
    (Resource::AllJobs, "all-jobs"),
    (Resource::Users, "users"),
    (Resource::Roles, "roles"),
    (Resource::Providers, "oidc-providers"),
    (Resource::Tokens, "personal-access-tokens"),
    (Resource::Credentials, "registry-credentials"),
    (Resource::Audits, "audits"),
    (Resource::Tasks, "tasks"),
    (Resource::Hosts, "hosts"),
    (Resource::Support, "support"),
];

impl Permission {
    /// All that there are.
    pub fn all() -> impl Iterator<Item = Self> {
        let of = |(resource, _)| [Self::Read(resource), Self::Write(resource), Self::Own(resource)];
        NAMES.iter().copied().flat_map(of).filter(|permission| match permission {
            Self::Open | Self::Read(_) | Self::Write(_) => true,
            Self::Own(resource) => matches!(resource, Resource::Users | Resource::Tokens),
        })
    }

    /// True for those of the role `guest`. What is not named is refused: names of tokens and credentials say much about an organisation.
    pub fn is_for_guests(self) -> bool {
        use Resource::{Clusters, Jobs, Peers, Schedulers, SeedPeers, Tasks};
        matches!(
            self,
            Self::Open | Self::Own(_) | Self::Read(Clusters | Schedulers | SeedPeers | Peers | Jobs | Tasks)
        )
    }

    /// True for what is of a cluster, or the user's own. Handlers of these look at the caller's reach.
    pub fn is_for_tenants(self) -> bool {
        use Resource::{AllJobs, Clusters, Jobs, Peers, Schedulers, SeedPeers, Tasks};
        match self {
            Self::Open | Self::Own(_) => true,
            Self::Read(resource) | Self::Write(resource) => {
                matches!(resource, Clusters | Schedulers | SeedPeers | Peers | Jobs | AllJobs | Tasks)
            }
        }
    }
}

impl fmt::Display for Resource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = NAMES.iter().find(|(resource, _)| resource == self).map_or("", |(_, name)| name);
        f.write_str(name)
    }
}

impl fmt::Display for Permission {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Open => f.write_str("open"),
            Self::Read(resource) => write!(f, "read {resource}"),
            Self::Write(resource) => write!(f, "write {resource}"),
            Self::Own(resource) => write!(f, "keep own {resource}"),
        }
    }
}

impl FromStr for Resource {
    type Err = String;

    /// Dragonfly's scopes are in the singular: `job`, `cluster`.
    fn from_str(text: &str) -> Result<Self, String> {
        let known = NAMES.iter().find(|(_, name)| *name == text || name.strip_suffix('s') == Some(text));
        known.map(|(resource, _)| *resource).ok_or_else(|| {
            let names: Vec<_> = NAMES.iter().map(|(_, name)| *name).collect();
            let text: String = text.chars().take(64).collect();
            format!("there is no scope {text:?}; scopes are {}, each also with :read", names.join(", "))
        })
    }
}
