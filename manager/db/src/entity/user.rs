use super::*;

/// The name of a row of `role`.
#[derive(Debug, Clone, PartialEq, Eq, Hash, DeriveValueType, strum_macros::Display)]
#[strum(serialize_all = "lowercase")]
#[sea_orm(value_type = "String")]
pub enum Role {
    /// May do everything.
    Root,
    /// May look at clusters, peers and jobs.
    Guest,
    /// May do what its row says.
    #[strum(transparent)]
    Custom(String),
}

impl From<&str> for Role {
    fn from(name: &str) -> Self {
        match name {
            "root" => Self::Root,
            "guest" => Self::Guest,
            name => Self::Custom(name.to_owned()),
        }
    }
}

impl std::str::FromStr for Role {
    type Err = sea_orm::sea_query::ValueTypeErr;

    fn from_str(name: &str) -> Result<Self, Self::Err> {
        Ok(name.into())
    }
}

#[derive(Clone, PartialEq, Eq, DeriveEntityModel, DeriveActiveModelBehavior)]
#[sea_orm(table_name = "user")]
pub struct Model {
    #[sea_orm(primary_key)]
    pub id: i64,
    #[sea_orm(unique)]
    pub name: String,
    /// Argon2id, PHC string format; empty with a `provider`.
    pub password_hash: String,
    pub role: Role,
    /// May not log in, and neither may its tokens.
    pub disabled: bool,
    /// Ids of the clusters that it is a tenant of, in JSON; none for all that there are and will be.
    pub clusters: Option<String>,
    pub created_at: i64,
    /// The name of the OpenID provider that it signs in at, or `ldap`; none for one with a password here.
    pub provider: Option<String>,
    /// Its key there: a hash of issuer and subject.
    pub subject: Option<String>,
    /// Its last sign-in there; none when that was refused.
    pub vouched_at: Option<i64>,
    /// Its groups at that sign-in, in JSON. None if they were too many, or if an earlier release did not store them.
    pub provider_groups: Option<String>,
}

impl std::fmt::Debug for Model {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("User").field("id", &self.id).field("name", &self.name).finish_non_exhaustive()
    }
}
