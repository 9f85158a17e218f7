//! OpenID providers, and the users that they or a directory vouch for.

use sea_orm::ActiveValue::{NotSet, Set};
use sea_orm::{ActiveModelTrait, ColumnTrait, EntityTrait, IntoActiveModel, QueryFilter, QueryOrder};
use serde_json::Value;

use crate::database::{Database, DbError, Timestamp, taken, unchanged};
use crate::entity::provider::{ActiveModel, Column, Entity, Model};
use crate::entity::user;
use crate::users::{NewAccount, in_json};
use crate::vault::{Vault, VaultError};
use crate::{roles, sessions};

/// Of a subject, behind a name that another one has already.
const SUFFIX_CHARS: usize = 8;

/// Somebody who has shown who he is elsewhere.
#[derive(Debug, Clone)]
pub struct Vouched {
    /// The provider's name, or `ldap`.
    pub provider: String,
    /// The row of that provider, where it has one.
    pub provider_id: Option<i64>,
    /// A hash of the issuer and its word for him.
    pub subject: String,
    /// For the first time only.
    pub name: String,
    pub role: user::Role,
    pub clusters: Option<Vec<i64>>,
}

impl Model {
    /// It opens for this issuer only.
    pub fn seal(&mut self, vault: &Vault, client_secret: &str) -> Result<(), DbError> {
        self.sealed = vault.seal_bytes(&self.issuer, client_secret.into())?;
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

    /// Adds one, or puts it in the place of the one that was `seen`.
    ///
    /// # Errors
    /// [`DbError::Taken`] when another has its name or issuer, [`DbError::NoRole`], [`DbError::Changed`].
    pub async fn keep_provider(&self, provider: Model, seen: Option<&Model>) -> Result<Model, DbError> {
        let transaction = self.begin().await?;
        for role in provider.roles() {
            roles::named(&transaction, &role).await?;
        }
        let row = provider.into_active_model().reset_all();
        let kept = match seen {
            None => Entity::insert(ActiveModel { id: NotSet, ..row }).exec_with_returning(&transaction).await,
            Some(seen) => {
                unchanged(&Entity::find_by_id(seen.id).one(&transaction).await?.as_ref(), Some(&Some(seen)))?;
                row.update(&transaction).await
            }
        };
        let kept = kept.map_err(taken)?;
        transaction.commit().await?;
        Ok(kept)
    }

    /// With its users, and their tokens and sessions. False when there was none.
    pub async fn remove_provider(&self, id: i64, seen: Option<&Model>) -> Result<bool, DbError> {
        let transaction = self.begin().await?;
        let Some(row) = Entity::find_by_id(id).one(&transaction).await? else { return Ok(false) };
        unchanged(&row, seen)?;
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
    /// [`DbError::NoRole`]; [`DbError::Changed`] when the provider has gone meanwhile.
    pub async fn vouch(&self, person: Vouched, now: Timestamp) -> Result<user::Model, DbError> {
        let transaction = self.begin().await?;
        if let Some(id) = person.provider_id {
            Entity::find_by_id(id).one(&transaction).await?.ok_or(DbError::Changed)?;
        }
        roles::named(&transaction, &person.role.to_string()).await?;
        let user = match of_subject(&person.subject).one(&transaction).await? {
            Some(known) => {
                let mut row = known.into_active_model();
                (row.role, row.clusters) = (Set(person.role), Set(in_json(person.clusters)));
                row.vouched_at = Set(Some(now.0));
                row.update(&transaction).await?
            }
            None => {
                let mut name = format!("{}:{}", person.provider, person.name);
                if user::Entity::find()
                    .filter(user::Column::Name.eq(&name))
                    .one(&transaction)
                    .await?
                    .is_some()
                {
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
            sessions::end(&transaction, known.id, None).await?;
            user::ActiveModel { vouched_at: Set(None), ..known.into_active_model() }
                .update(&transaction)
                .await?;
        }
        Ok(transaction.commit().await?)
    }
}

fn of_subject(subject: &str) -> sea_orm::Select<user::Entity> {
    user::Entity::find().filter(user::Column::Subject.eq(subject))
}
