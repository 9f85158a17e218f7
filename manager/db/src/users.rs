use std::collections::{BTreeSet, HashMap};

use sea_orm::ActiveValue::{NotSet, Set};
use sea_orm::sea_query::{Expr, Func};
use sea_orm::{
    ActiveModelTrait, ColumnTrait, ConnectionTrait, EntityTrait, IntoActiveModel, PaginatorTrait,
    QueryFilter, QueryOrder, QueryTrait, TryIntoModel,
};

use crate::database::{Database, DbError, MOST_OF_A_USER, Timestamp, taken};
use crate::entity::{token, user};
use crate::selection::Selection;
use crate::{roles, sessions};

/// A user to make.
pub struct NewAccount {
    pub name: String,
    pub password_hash: String,
    pub role: user::Role,
    /// Those that it is a tenant of; None for all.
    pub clusters: Option<Vec<i64>>,
}

/// The parts of a user that are to be otherwise.
#[derive(Debug, Clone, Default)]
pub struct UserChange {
    pub role: Option<user::Role>,
    pub clusters: Option<Option<Vec<i64>>>,
    pub disabled: Option<bool>,
}

impl Database {
    pub async fn has_users(&self) -> Result<bool, DbError> {
        Ok(user::Entity::find().count(&self.connection).await? > 0)
    }

    /// [`Self::add_account`] for a user of all clusters.
    pub async fn add_user(
        &self,
        name: &str,
        password_hash: &str,
        role: user::Role,
        now: Timestamp,
    ) -> Result<user::Model, DbError> {
        let (name, password_hash) = (name.to_owned(), password_hash.to_owned());
        self.add_account(NewAccount { name, password_hash, role, clusters: None }, now).await
    }

    /// # Errors
    /// [`DbError::Taken`] when there is one of this name in any letter case, [`DbError::NoRole`].
    pub async fn add_account(&self, new: NewAccount, now: Timestamp) -> Result<user::Model, DbError> {
        let transaction = self.begin().await?;
        roles::named(&transaction, &new.role.to_string()).await?;
        if is_taken(&transaction, &new.name).await? {
            return Err(DbError::Taken);
        }
        let made =
            user::Entity::insert(new.row(now)).exec_with_returning(&transaction).await.map_err(taken)?;
        transaction.commit().await?;
        Ok(made)
    }

    pub async fn user_named(&self, name: &str) -> Result<Option<user::Model>, DbError> {
        Ok(user::Entity::find().filter(user::Column::Name.eq(name)).one(&self.connection).await?)
    }

    /// The user of this name, or else the only one whose name differs in letter case. Earlier releases allowed several.
    pub async fn user_in_any_case(&self, name: &str) -> Result<Option<user::Model>, DbError> {
        let found = namesakes(name).all(&self.connection).await?;
        let is_only = found.len() == 1;
        Ok(found.into_iter().find(|user| is_only || user.name == name))
    }

    pub async fn user(&self, id: i64) -> Result<Option<user::Model>, DbError> {
        Ok(user::Entity::find_by_id(id).one(&self.connection).await?)
    }

    /// Changes what a user may do; None when there is no such user.
    ///
    /// # Errors
    /// [`DbError::LastRoot`] when nobody would be left who may do everything.
    pub async fn change_user(
        &self,
        id: i64,
        seen: Option<&user::Model>,
        change: UserChange,
    ) -> Result<Option<user::Model>, DbError> {
        let Some((transaction, row)) = self.lock::<user::Entity>(id, seen).await? else { return Ok(None) };
        let mut row = row.into_active_model();
        if let Some(role) = change.role {
            roles::named(&transaction, &role.to_string()).await?;
            row.role = Set(role);
        }
        change.clusters.into_iter().for_each(|clusters| row.clusters = Set(in_json(clusters)));
        change.disabled.into_iter().for_each(|disabled| row.disabled = Set(disabled));
        let row = if row.is_changed() { row.update(&transaction).await? } else { row.try_into_model()? };
        a_root_is_left(&transaction).await?;
        if row.disabled {
            sessions::end(&transaction, id).await?;
        }
        transaction.commit().await?;
        Ok(Some(row))
    }

    /// With its tokens and sessions. False when there was none.
    ///
    /// # Errors
    /// As [`Self::change_user`].
    pub async fn remove_user(&self, id: i64, seen: Option<&user::Model>) -> Result<bool, DbError> {
        let Some((transaction, _)) = self.lock::<user::Entity>(id, seen).await? else { return Ok(false) };
        user::Entity::delete_by_id(id).exec(&transaction).await?;
        a_root_is_left(&transaction).await?;
        transaction.commit().await?;
        Ok(true)
    }

    /// Also ends the user's sessions.
    ///
    /// # Errors
    /// [`DbError::Changed`] when the user is not as it was `seen`.
    pub async fn set_password(&self, seen: &user::Model, password_hash: &str) -> Result<(), DbError> {
        let (transaction, row) =
            self.lock::<user::Entity>(seen.id, Some(seen)).await?.ok_or(DbError::Changed)?;
        sessions::end(&transaction, seen.id).await?;
        let row =
            user::ActiveModel { password_hash: Set(password_hash.to_owned()), ..row.into_active_model() };
        row.update(&transaction).await?;
        Ok(transaction.commit().await?)
    }

    /// Gives this user a password and all rights, whatever it had; made when there is none.
    pub async fn restore_root(&self, name: &str, password_hash: &str, now: Timestamp) -> Result<(), DbError> {
        let transaction = self.begin().await?;
        let known = user::Entity::find().filter(user::Column::Name.eq(name)).one(&transaction).await?;
        let (name, password_hash) = (name.to_owned(), password_hash.to_owned());
        let mut row = NewAccount { name, password_hash, role: user::Role::Root, clusters: None }.row(now);
        if let Some(known) = known {
            (row.id, row.created_at) = (Set(known.id), Set(known.created_at));
            sessions::end(&transaction, known.id).await?;
        }
        row.save(&transaction).await?;
        Ok(transaction.commit().await?)
    }

    /// The names of those of these users that exist, by id.
    pub async fn user_names(&self, ids: BTreeSet<i64>) -> Result<HashMap<i64, String>, DbError> {
        let rows = user::Entity::find().filter(user::Column::Id.is_in(ids)).all(&self.connection).await?;
        Ok(rows.into_iter().map(|row| (row.id, row.name)).collect())
    }

    pub async fn users(&self) -> Result<Vec<user::Model>, DbError> {
        Ok(user::Entity::find().order_by_asc(user::Column::Id).all(&self.connection).await?)
    }

    /// # Errors
    /// [`DbError::Revoked`] when the token that it is made with has gone meanwhile.
    pub async fn add_token(&self, new: token::Model) -> Result<token::Model, DbError> {
        let transaction = self.begin().await?;
        if let Some(with) = new.made_with
            && token::Entity::find_by_id(with).one(&transaction).await?.is_none()
        {
            return Err(DbError::Revoked);
        }
        let is_theirs = || token::Column::UserId.eq(new.user_id);
        if token::Entity::find().filter(is_theirs()).count(&transaction).await? >= MOST_OF_A_USER {
            let expired = token::Entity::delete_many()
                .filter(is_theirs())
                .filter(token::Column::ExpiresAt.lte(new.created_at));
            if expired.exec(&transaction).await?.rows_affected == 0 {
                return Err(DbError::TooMany("tokens"));
            }
        }
        let row = token::ActiveModel { id: NotSet, ..new.into_active_model() };
        let made = token::Entity::insert(row).exec_with_returning(&transaction).await.map_err(taken)?;
        transaction.commit().await?;
        Ok(made)
    }

    /// The token with this hash that has not expired, and whose it is.
    pub async fn token(
        &self,
        hash: &str,
        now: Timestamp,
    ) -> Result<Option<(token::Model, user::Model)>, DbError> {
        let found = token::Entity::find().filter(token::Column::Hash.eq(hash)).one(&self.connection).await?;
        let valid = found.filter(|row| row.expires_at.is_none_or(|at| now.0 < at));
        let Some(token) = valid else { return Ok(None) };
        Ok(self.user(token.user_id).await?.map(|user| (token, user)))
    }

    pub async fn token_by_id(&self, id: i64) -> Result<Option<token::Model>, DbError> {
        Ok(token::Entity::find_by_id(id).one(&self.connection).await?)
    }

    /// Notes a use, unless somebody else has noted one since the row was read.
    pub async fn note_use(&self, token: &token::Model, now: Timestamp) -> Result<(), DbError> {
        let last = token::Column::LastUsedAt;
        let same = token.last_used_at.map_or_else(|| last.is_null(), |at| last.eq(at));
        let update = token::Entity::update_many().col_expr(last, Expr::value(now.0));
        update.filter(token::Column::Id.eq(token.id)).filter(same).exec(&self.connection).await?;
        Ok(())
    }

    /// A page of all tokens, or of one user's, the newest first; and how many all pages have.
    pub async fn tokens(
        &self,
        of: Option<i64>,
        selection: &Selection,
    ) -> Result<(Vec<token::Model>, u64), DbError> {
        use token::Column::*;
        let fields = [Id, Name, Prefix, UserId, CreatedAt, LastUsedAt, ExpiresAt];
        let rows = token::Entity::find().apply_if(of, |rows, user| rows.filter(UserId.eq(user)));
        self.select(rows, &fields, selection).await
    }

    /// With those that were made with it. Whether there was one.
    pub async fn remove_token(&self, id: i64) -> Result<bool, DbError> {
        let transaction = self.begin().await?;
        if token::Entity::delete_by_id(id).exec(&transaction).await?.rows_affected == 0 {
            return Ok(false);
        }
        let made: Vec<_> = made_with(&transaction, id).await?.into_iter().map(|token| token.id).collect();
        token::Entity::delete_many().filter(token::Column::Id.is_in(made)).exec(&transaction).await?;
        transaction.commit().await?;
        Ok(true)
    }
}

impl NewAccount {
    pub(crate) fn row(self, now: Timestamp) -> user::ActiveModel {
        user::ActiveModel {
            name: Set(self.name),
            password_hash: Set(self.password_hash),
            role: Set(self.role),
            clusters: Set(in_json(self.clusters)),
            disabled: Set(false),
            created_at: Set(now.0),
            ..Default::default()
        }
    }
}

pub(crate) async fn made_with(on: &impl ConnectionTrait, id: i64) -> Result<Vec<token::Model>, DbError> {
    let (mut all, mut parents) = (Vec::new(), vec![id]);
    while !parents.is_empty() {
        let made = token::Entity::find().filter(token::Column::MadeWith.is_in(parents));
        let made = made.order_by_asc(token::Column::Id).all(on).await?;
        parents = made.iter().map(|token| token.id).collect();
        all.extend(made);
    }
    Ok(all)
}

/// Names that differ only in letter case count as one.
pub(crate) async fn is_taken(on: &impl ConnectionTrait, name: &str) -> Result<bool, DbError> {
    Ok(namesakes(name).one(on).await?.is_some())
}

fn namesakes(name: &str) -> sea_orm::Select<user::Entity> {
    let (stored, given) = (Func::lower(Expr::col(user::Column::Name)), Func::lower(Expr::value(name)));
    user::Entity::find().filter(sea_orm::sea_query::ExprTrait::eq(stored, given))
}

pub(crate) fn in_json(clusters: Option<Vec<i64>>) -> Option<String> {
    clusters.map(|ids| serde_json::Value::from(ids).to_string())
}

/// One of all clusters, and with a password here: a provider may take its word back, or be away.
async fn a_root_is_left(on: &impl ConnectionTrait) -> Result<(), DbError> {
    let roots = user::Entity::find()
        .filter(user::Column::Role.eq(user::Role::Root))
        .filter(user::Column::Clusters.is_null())
        .filter(user::Column::Provider.is_null())
        .filter(user::Column::Disabled.eq(false));
    if roots.count(on).await? == 0 { Err(DbError::LastRoot) } else { Ok(()) }
}
