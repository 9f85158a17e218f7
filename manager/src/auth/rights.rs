//! Sets of permissions, and the words in which roles and the scopes of tokens name them: `jobs`, `jobs:read`.

use std::str::FromStr;
use std::time::Duration;

use d7y_manager_db::entity::{role, user};
use d7y_manager_db::{Database, DbError, Timestamp, UserRole};

use super::permission::{Permission, Resource};

/// Far more than there are resources.
pub(crate) const MAX_RIGHTS: usize = 64;
/// Tokens and schedules of a provider's user are good for so long after his last sign-in: the provider does not say when he has left.
const VOUCHED_FOR: Duration = Duration::from_secs(30 * 24 * 3600);

/// One word.
#[derive(Debug, Clone, Copy, PartialEq, Eq, strum_macros::Display)]
pub(crate) enum Right {
    #[strum(transparent)]
    All(Resource),
    #[strum(to_string = "{0}:read")]
    Read(Resource),
}

#[derive(Debug, Clone)]
pub(crate) struct Rights(Vec<Permission>);

/// True while tokens and schedules may act for this user.
pub(crate) fn may_act_unattended(user: &user::Model, now: Timestamp) -> bool {
    let is_vouched_for = user.vouched_at.is_some_and(|at| now < Timestamp(at).plus(VOUCHED_FOR));
    !user.disabled && (user.provider.is_none() || is_vouched_for)
}

impl Right {
    /// Each once.
    pub fn parse(words: &[String]) -> Result<Vec<Self>, String> {
        if words.len() > MAX_RIGHTS {
            return Err(format!("name at most {MAX_RIGHTS} scopes in the list of permissions"));
        }
        let mut rights = Vec::new();
        for word in words {
            let right = word.parse()?;
            if !rights.contains(&right) {
                rights.push(right);
            }
        }
        Ok(rights)
    }

    fn gives(self, permission: Permission) -> bool {
        match self {
            Self::All(of) => {
                [Permission::Read(of), Permission::Write(of), Permission::Own(of)].contains(&permission)
            }
            Self::Read(of) => permission == Permission::Read(of),
        }
    }
}

impl Rights {
    /// Of a token with these scopes, whatever its user may; one without any is good for all.
    pub fn of_scopes(scopes: &[Right]) -> Self {
        Self::all_that(|permission| scopes.is_empty() || scopes.iter().any(|scope| scope.gives(permission)))
    }

    /// Of a role with these words. Every user keeps what is his own.
    pub fn of_words(words: &[Right]) -> Self {
        Self::all_that(|permission| {
            matches!(permission, Permission::Own(_)) || words.iter().any(|word| word.gives(permission))
        })
    }

    /// A word that this program does not know gives nothing.
    pub fn of_row(row: &role::Model) -> Self {
        Self::built_in(&row.name.as_str().into()).unwrap_or_else(|| {
            let words: Vec<String> = serde_json::from_str(&row.permissions).unwrap_or_default();
            Self::of_words(&words.iter().filter_map(|word| word.parse().ok()).collect::<Vec<_>>())
        })
    }

    pub(crate) async fn of_role(db: &Database, role: &UserRole) -> Result<Self, DbError> {
        match Self::built_in(role) {
            Some(rights) => Ok(rights),
            None => Ok(Self::of_row(&db.role_named(&role.to_string()).await?)),
        }
    }

    /// Those of the role, less what a tenant cannot have.
    pub(crate) async fn of_user(db: &Database, user: &user::Model) -> Result<Self, DbError> {
        let rights = Self::of_role(db, &user.role).await?;
        Ok(rights.only(|permission| user.clusters.is_none() || permission.is_for_tenants()))
    }

    pub fn built_in(role: &UserRole) -> Option<Self> {
        match role {
            UserRole::Root => Some(Self::all_that(|_| true)),
            UserRole::Guest => Some(Self::all_that(Permission::is_for_guests)),
            UserRole::Custom(_) => None,
        }
    }

    pub fn have(&self, permission: Permission) -> bool {
        self.0.contains(&permission)
    }

    pub fn cover(&self, others: &Self) -> bool {
        others.iter().all(|permission| self.have(permission))
    }

    pub fn only(mut self, stays: impl Fn(Permission) -> bool) -> Self {
        self.0.retain(|permission| stays(*permission));
        self
    }

    pub fn iter(&self) -> impl Iterator<Item = Permission> {
        self.0.iter().copied()
    }

    /// The fewest that give the same to a role.
    pub fn words(&self) -> Vec<String> {
        let word = |permission| match permission {
            Permission::Write(of) => Some(Right::All(of)),
            Permission::Read(of) if !self.have(Permission::Write(of)) => Some(Right::Read(of)),
            _ => None,
        };
        self.iter().filter_map(word).map(|word| word.to_string()).collect()
    }

    fn all_that(is_given: impl Fn(Permission) -> bool) -> Self {
        Self(Permission::all().collect()).only(is_given)
    }
}

impl FromStr for Right {
    type Err = String;

    fn from_str(word: &str) -> Result<Self, String> {
        match word.strip_suffix(":read") {
            Some(resource) => resource.parse().map(Self::Read),
            None => word.parse().map(Self::All),
        }
    }
}
