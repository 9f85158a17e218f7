//! One page of a long list, filtered and sorted by the database.

use sea_orm::sea_query::{Expr, ExprTrait, Func, LikeExpr};
use sea_orm::{
    ColumnTrait, ColumnType, Condition, EntityTrait, IdenStatic, Order, PaginatorTrait, QueryFilter,
    QueryOrder, Select,
};

use crate::database::{Database, DbError};

/// The fields that are not named after their columns. A job's arguments begin with its URL.
const RENAMED: [(&str, &str); 2] = [("expired_at", "expires_at"), ("url", "args")];

/// The rows of a list that are wanted.
#[derive(Debug, Clone, PartialEq)]
pub struct Selection {
    /// From 1.
    pub page: u64,
    pub size: u64,
    /// A part of any field that is text, in upper or lower case.
    pub search: Option<String>,
    /// Fields with the value that each has to have.
    pub equal: Vec<(&'static str, String)>,
    /// Before the list's own order.
    pub sort: Option<(&'static str, Order)>,
}

impl Selection {
    /// A page of all rows.
    pub fn page(page: u64, size: u64) -> Self {
        Self { page, size, search: None, equal: Vec::new(), sort: None }
    }

    /// True for one of all rows in the list's own order.
    pub fn is_plain(&self) -> bool {
        self.search.is_none() && self.equal.is_empty() && self.sort.is_none()
    }
}

impl Database {
    /// The page, and how many rows all pages have. The last order is by the first of the `columns`, descending.
    pub(crate) async fn select<E: EntityTrait<Model: Sync>>(
        &self,
        mut rows: Select<E>,
        columns: &[E::Column],
        selection: &Selection,
    ) -> Result<(Vec<E::Model>, u64), DbError> {
        let column = |name: &str| {
            let stored = RENAMED.iter().find(|(field, _)| *field == name).map_or(name, |(_, column)| column);
            let known = columns.iter().copied().find(|column| column.as_str() == stored);
            known.ok_or_else(|| sea_orm::DbErr::Custom(format!("the list has no field {name}")))
        };
        for (field, value) in &selection.equal {
            rows = rows.filter(equal(column(field)?, value));
        }
        if let Some(text) = &selection.search {
            let texts = columns.iter().copied().filter(|column| is_text(*column));
            rows = rows.filter(texts.fold(Condition::any(), |any, column| any.add(contains(column, text))));
        }
        if let Some((field, order)) = selection.sort.clone() {
            rows = rows.order_by(column(field)?, order);
        }
        let pages = rows.order_by_desc(columns[0]).paginate(&self.connection, Ord::max(selection.size, 1));
        Ok((pages.fetch_page(selection.page.saturating_sub(1)).await?, pages.num_items().await?))
    }
}

fn is_text(column: impl ColumnTrait) -> bool {
    matches!(column.def().get_column_type(), ColumnType::String(_) | ColumnType::Text)
}

fn equal(column: impl ColumnTrait, value: &str) -> Expr {
    match column.def().get_column_type() {
        ColumnType::Boolean => column.is_in(value.parse::<bool>().ok()),
        _ if is_text(column) => ColumnTrait::eq(&column, value),
        _ => column.is_in(value.parse::<i64>().ok()),
    }
}

/// MySQL makes all letters small, the others only those of ASCII.
fn contains(column: impl ColumnTrait, text: &str) -> Expr {
    let like = |small: String| {
        let plain = small.replace('!', "!!").replace('%', "!%").replace('_', "!_");
        Func::lower(Expr::col(column)).like(LikeExpr::new(format!("%{plain}%")).escape('!'))
    };
    let found = like(text.to_ascii_lowercase());
    if text.is_ascii() { found } else { found.or(like(text.to_lowercase())) }
}
