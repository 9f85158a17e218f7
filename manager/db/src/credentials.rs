use sea_orm::sea_query::OnConflict;
use sea_orm::{ActiveValue::Set, ColumnTrait, ConnectionTrait, EntityTrait, QueryFilter, QueryOrder};

use crate::database::{Database, DbError, Timestamp};
use crate::entity::credential::{ActiveModel, Column, Entity, Model};
use crate::vault::{RegistryLogin, Vault, VaultError};

/// The place of credentials that every job may use.
pub const ANY_JOB: i64 = 0;

impl Database {
    /// Stores a credential that all jobs may use, in place of an older one for the same registry.
    pub async fn keep_credential(
        &self,
        vault: &Vault,
        registry: &str,
        login: &RegistryLogin,
        now: Timestamp,
    ) -> Result<(), DbError> {
        keep(&self.connection, vault, (registry, ANY_JOB), login, now).await
    }

    /// The login for a registry that a job has brought, or with [`ANY_JOB`] the stored one.
    pub async fn credential(
        &self,
        vault: &Vault,
        registry: &str,
        owner: i64,
    ) -> Result<Option<RegistryLogin>, DbError> {
        let rows = Entity::find().filter(Column::Registry.eq(registry)).filter(Column::JobId.eq(owner));
        let Some(row) = rows.one(&self.connection).await? else { return Ok(None) };
        Ok(Some(vault.open(registry, &row.sealed)?))
    }

    /// The credentials that all jobs may use.
    pub async fn credentials(&self) -> Result<Vec<Model>, DbError> {
        let rows = Entity::find().filter(Column::JobId.eq(ANY_JOB)).order_by_asc(Column::Id);
        Ok(rows.all(&self.connection).await?)
    }

    /// Whether there was one.
    pub async fn remove_credential(&self, id: i64) -> Result<bool, DbError> {
        Ok(Entity::delete_by_id(id).exec(&self.connection).await?.rows_affected > 0)
    }
}

impl Model {
    pub fn login(&self, vault: &Vault) -> Result<RegistryLogin, VaultError> {
        vault.open(&self.registry, &self.sealed)
    }
}

pub(crate) async fn keep(
    on: &impl ConnectionTrait,
    vault: &Vault,
    (registry, owner): (&str, i64),
    login: &RegistryLogin,
    now: Timestamp,
) -> Result<(), DbError> {
    let row = ActiveModel {
        registry: Set(registry.to_owned()),
        job_id: Set(owner),
        sealed: Set(vault.encrypt(registry, login)?),
        created_at: Set(now.0),
        updated_at: Set(now.0),
        ..Default::default()
    };
    let same = OnConflict::columns([Column::Registry, Column::JobId])
        .update_columns([Column::Sealed, Column::UpdatedAt])
        .to_owned();
    Entity::insert(row).on_conflict(same).exec_without_returning(on).await?;
    Ok(())
}
