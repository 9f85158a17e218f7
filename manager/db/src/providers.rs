//! OpenID providers, and the users that they or a directory vouch for.

use sea_orm::ActiveValue::{NotSet, Set};
use sea_orm::{
    ActiveModelTrait, ColumnTrait, ConnectionTrait, EntityTrait, IntoActiveModel, QueryFilter, QueryOrder,
};
use serde_json::Value;

use crate::database::{Database, DbError, Timestamp, taken, unchanged};
use crate::entity::provider::{ActiveModel, Column, Entity, Model};
use crate::entity::{role, user};
use crate::users::{NewAccount, in_json, is_taken};
use crate::vault::{Vault, VaultError};
use crate::{roles, sessions};

/// Of a subject, behind a name that another one has already.
const SUFFIX_CHARS: usize = 8;
/// Fits a `TEXT` column of MySQL. A longer list of groups is not stored.
const MAX_GROUPS_BYTES: usize = 60_000;

/// A role and the clusters that it is limited to. None shuts the user out until the next sign-in.
pub type Mapped = Option<(user::Role, Option<Vec<i64>>)>;

/// Somebody who has shown who he is elsewhere.
#[derive(Debug, Clone)]
pub struct Vouched {
    /// The provider's name, or `ldap`.
    pub provider: String,
    /// The row of that provider as the sign-in has read it, where it has one.
    pub seen: Option<Model>,
    /// A hash of the issuer and its word for him.
    pub subject: String,
    /// For the first time only.
    pub name: String,
    pub groups: Vec<String>,
    pub role: user::Role,
    pub clusters: Option<Vec<i64>>,
}

impl Model {
    /// It opens for this issuer only.
    pub fn encrypt(&mut self, vault: &Vault, client_secret: &str) -> Result<(), DbError> {
        self.sealed = vault.encrypt_bytes(&self.issuer, client_secret.into())?;
        Ok(())
    }

    pub fn expose_secret(&self, vault: &Vault) -> Result<String, DbError> {
        Ok(String::from_utf8(vault.open_bytes(&self.issuer, &self.sealed)?).map_err(|_| VaultError::Open)?)
    }

    pub(crate) fn roles(&self) -> Vec<String> {
        let mappings: Vec<Value> = serde_json::from_str(&self.mappings).unwrap_or_default();
        mappings.iter().filter_map(|mapping| Some(mapping["role"].as_str()?.to_owned())).collect()
    }
}

impl Database {
    pub async fn providers(&self) -> Result<Vec<Model>, DbError> {
        Ok(Entity::find().order_by_asc(Column::Id).all(&self.connection).await?)
    }

    /// # Errors
    /// [`DbError::Taken`] when another has its name or issuer, [`DbError::NoRole`].
    pub async fn add_provider(&self, provider: Model) -> Result<Model, DbError> {
        let transaction = self.begin().await?;
        let row = ActiveModel { id: NotSet, ..checked(&transaction, provider).await? };
        let made = Entity::insert(row).exec_with_returning(&transaction).await.map_err(taken)?;
        transaction.commit().await?;
        Ok(made)
    }

    /// Replaces the provider that was `seen`, and remaps its users in the same transaction.
    ///
    /// # Errors
    /// [`DbError::NoRole`], [`DbError::Changed`].
    pub async fn change_provider(
        &self,
        provider: Model,
        seen: &Model,
        map: impl Fn(&user::Model) -> Mapped,
    ) -> Result<Model, DbError> {
        let transaction = self.begin().await?;
        still_is(&transaction, seen).await?;
        let changed = checked(&transaction, provider).await?.update(&transaction).await?;
        remap(&transaction, &changed.name, map).await?;
        transaction.commit().await?;
        Ok(changed)
    }

    /// Gives each user of this provider what `map` returns for it. A user who is shut out stays so.
    pub async fn remap_users(
        &self,
        provider: &str,
        map: impl Fn(&user::Model) -> Mapped,
    ) -> Result<(), DbError> {
        let transaction = self.begin().await?;
        remap(&transaction, provider, map).await?;
        Ok(transaction.commit().await?)
    }

    /// With its users, and their tokens and sessions. False when there was none.
    pub async fn remove_provider(&self, id: i64, seen: Option<&Model>) -> Result<bool, DbError> {
        let Some((transaction, row)) = self.lock::<Entity>(id, seen).await? else { return Ok(false) };
        user::Entity::delete_many().filter(user::Column::Provider.eq(row.name)).exec(&transaction).await?;
        Entity::delete_by_id(id).exec(&transaction).await?;
        transaction.commit().await?;
        Ok(true)
    }

    pub async fn user_of_subject(&self, subject: &str) -> Result<Option<user::Model>, DbError> {
        Ok(of_subject(subject).one(&self.connection).await?)
    }

    /// Makes his user, or gives that the role and the clusters of today. A disabled one stays so.
    ///
    /// # Errors
    /// [`DbError::NoRole`]; [`DbError::Changed`] when the provider has changed or gone meanwhile.
    pub async fn vouch(&self, person: Vouched, now: Timestamp) -> Result<user::Model, DbError> {
        let transaction = self.begin().await?;
        if let Some(seen) = &person.seen {
            still_is(&transaction, seen).await?;
        }
        let groups =
            Some(Value::from(person.groups).to_string()).filter(|json| json.len() <= MAX_GROUPS_BYTES);
        roles::named(&transaction, &person.role.to_string()).await?;
        let user = match of_subject(&person.subject).one(&transaction).await? {
            Some(known) => {
                let mut row = known.into_active_model();
                (row.role, row.clusters) = (Set(person.role), Set(in_json(person.clusters)));
                (row.vouched_at, row.provider_groups) = (Set(Some(now.0)), Set(groups));
                row.update(&transaction).await?
            }
            None => {
                let mut name = format!("{}:{}", person.provider, person.name);
                if is_taken(&transaction, &name).await? {
                    name.extend(['#'].into_iter().chain(person.subject.chars().take(SUFFIX_CHARS)));
                }
                let new = NewAccount {
                    name,
                    password_hash: String::new(),
                    role: person.role,
                    clusters: person.clusters,
                };
                let row = user::ActiveModel {
                    provider: Set(Some(person.provider)),
                    subject: Set(Some(person.subject)),
                    vouched_at: Set(Some(now.0)),
                    provider_groups: Set(groups),
                    ..new.row(now)
                };
                user::Entity::insert(row).exec_with_returning(&transaction).await.map_err(taken)?
            }
        };
        transaction.commit().await?;
        Ok(user)
    }

    /// Nobody vouches for this one any more: his sessions end, and his tokens rest.
    pub async fn disown(&self, subject: &str) -> Result<(), DbError> {
        let transaction = self.begin().await?;
        if let Some(known) = of_subject(subject).one(&transaction).await? {
            shut_out(&transaction, known).await?;
        }
        Ok(transaction.commit().await?)
    }
}

async fn remap(
    on: &impl ConnectionTrait,
    provider: &str,
    map: impl Fn(&user::Model) -> Mapped,
) -> Result<(), DbError> {
    let roles: Vec<String> = role::Entity::find().all(on).await?.into_iter().map(|row| row.name).collect();
    let users = user::Entity::find().filter(user::Column::Provider.eq(provider));
    for user in users.filter(user::Column::VouchedAt.is_not_null()).all(on).await? {
        let mapped = map(&user).filter(|(role, _)| roles.contains(&role.to_string()));
        let Some((role, clusters)) = mapped else {
            tracing::info!(user = user.name, "the mappings have changed, so a user has to sign in again");
            shut_out(on, user).await?;
            continue;
        };
        let clusters = in_json(clusters);
        if role != user.role || clusters != user.clusters {
            tracing::info!(user = user.name, %role, "the mappings have changed a user's role or clusters");
            let row =
                user::ActiveModel { role: Set(role), clusters: Set(clusters), ..user.into_active_model() };
            row.update(on).await?;
        }
    }
    Ok(())
}

async fn shut_out(on: &impl ConnectionTrait, user: user::Model) -> Result<(), DbError> {
    sessions::end(on, user.id).await?;
    user::ActiveModel { vouched_at: Set(None), ..user.into_active_model() }.update(on).await?;
    Ok(())
}

/// The row to write, if all roles of its mappings exist.
async fn checked(on: &impl ConnectionTrait, provider: Model) -> Result<ActiveModel, DbError> {
    for role in provider.roles() {
        roles::named(on, &role).await?;
    }
    Ok(provider.into_active_model().reset_all())
}

async fn still_is(on: &impl ConnectionTrait, seen: &Model) -> Result<(), DbError> {
    unchanged(&Entity::find_by_id(seen.id).one(on).await?.ok_or(DbError::Changed)?, Some(seen))
}

fn of_subject(subject: &str) -> sea_orm::Select<user::Entity> {
    user::Entity::find().filter(user::Column::Subject.eq(subject))
}
