use std::str::FromStr;

use strum_macros::{Display, FromRepr};

/// The remedy for a refused change to another user's job, schedule or content.
pub(crate) const ASK_FOR_ALL_JOBS: &str =
    "ask that user, or an administrator for the permission all-jobs, which a token also needs as a scope";

/// What a request is about.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Display, FromRepr)]
#[strum(serialize_all = "kebab-case")]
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
    #[strum(to_string = "oidc-providers")]
    Providers,
    #[strum(to_string = "personal-access-tokens")]
    Tokens,
    #[strum(to_string = "registry-credentials")]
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
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Display)]
pub(crate) enum Permission {
    /// Everybody, without a login.
    #[strum(to_string = "open")]
    Open,
    #[strum(to_string = "read {0}")]
    Read(Resource),
    #[strum(to_string = "write {0}")]
    Write(Resource),
    /// Every user, for what is the user's own: a password, tokens.
    #[strum(to_string = "keep own {0}")]
    Own(Resource),
}

impl Resource {
    fn all() -> impl Iterator<Item = Self> {
        (0..).map_while(Self::from_repr)
    }
}

impl Permission {
    /// All that there are.
    pub fn all() -> impl Iterator<Item = Self> {
        let of = |resource| [Self::Read(resource), Self::Write(resource), Self::Own(resource)];
        Resource::all().flat_map(of).filter(|permission| match permission {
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

impl FromStr for Resource {
    type Err = String;

    /// Dragonfly's scopes are in the singular: `job`, `cluster`.
    fn from_str(text: &str) -> Result<Self, String> {
        let is_named = |name: String| name == text || name.strip_suffix('s') == Some(text);
        Self::all().find(|resource| is_named(resource.to_string())).ok_or_else(|| {
            let names: Vec<_> = Self::all().map(|resource| resource.to_string()).collect();
            let text: String = text.chars().take(64).collect();
            format!("there is no scope {text:?}; scopes are {}, each also with :read", names.join(", "))
        })
    }
}
