//! Lists that are filtered, searched and sorted by the fields of their rows: `?state=enable&search=an&sort=-created_at`.

use std::cmp::Ordering;
use std::marker::PhantomData;

use axum::extract::FromRequestParts;
use d7y_manager_db::{Order, Selection};
use http::request::Parts;
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::{Value, json};

use super::error::ApiError;
use super::openapi::{Input, Operation, taken};
use super::pages::{Page, PageQuery};

const MAX_TEXT_CHARS: usize = 255;

/// A row of a list.
pub(super) trait Listed: Serialize + JsonSchema {
    /// Texts, numbers and switches by which rows are found and sorted; in this order they are the columns of `d7y NOUN ls`.
    const FIELDS: &'static [&'static str];
    /// Fields by which they are only sorted; the last columns.
    const TIMES: &'static [&'static str] = &["created_at"];
    /// The columns of `d7y NOUN ls`, if they differ from the fields above.
    const COLUMNS: &'static [&'static str] = &[];
}

/// The rows that a request asks for.
pub(super) struct Listing<T> {
    page: PageQuery,
    selection: Selection,
    of: PhantomData<fn() -> T>,
}

impl<S: Send + Sync, T: Listed> FromRequestParts<S> for Listing<T> {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, ApiError> {
        let page = PageQuery::from_request_parts(parts, state).await?;
        let mut selection = page.selection();
        // `parameters::check` has refused unknown names, and values of the wrong type.
        for (key, value) in url::form_urlencoded::parse(parts.uri.query().unwrap_or_default().as_bytes()) {
            let value: String = value.chars().take(MAX_TEXT_CHARS).collect();
            match &*key {
                "search" => selection.search = Some(value).filter(|text| !text.is_empty()),
                "sort" => {
                    let (name, order) =
                        value.strip_prefix('-').map_or((&*value, Order::Asc), |name| (name, Order::Desc));
                    selection.sort = known(name, &[T::FIELDS, T::TIMES].concat()).map(|field| (field, order));
                }
                name => selection.equal.extend(known(name, T::FIELDS).map(|field| (field, value))),
            }
        }
        Ok(Self { page, selection, of: PhantomData })
    }
}

/// The schema of a filter.
fn filter<T: Listed>(field: &str) -> Value {
    let types = &taken::<T>()["properties"][field]["type"];
    match types.get(0).unwrap_or(types).as_str().unwrap_or("string") {
        "integer" => json!({ "type": "integer", "format": "int64" }),
        other => json!({ "type": other }),
    }
}

fn known(name: &str, fields: &[&'static str]) -> Option<&'static str> {
    fields.iter().copied().find(|field| *field == name)
}

impl<T: Listed> Listing<T> {
    /// For a list that the database cuts.
    pub fn selection(&self) -> &Selection {
        &self.selection
    }

    /// The page that it has cut.
    pub fn answer(&self, page: impl IntoIterator<Item = T>, total: u64) -> Page<T> {
        self.page.answer(&page.into_iter().collect::<Vec<_>>(), total)
    }

    /// The page of a list that is at hand.
    pub fn cut(&self, all: impl IntoIterator<Item = T>) -> Page<T> {
        let Selection { search, equal, sort, .. } = &self.selection;
        if self.selection.is_plain() {
            return self.page.cut(all.into_iter());
        }
        let search = search.as_deref().map(str::to_lowercase);
        let fits = |row: &Value| {
            let mut texts = T::FIELDS.iter().filter_map(|field| row[*field].as_str());
            equal.iter().all(|(field, value)| text(&row[*field]) == *value)
                && search.as_ref().is_none_or(|part| texts.any(|text| text.to_lowercase().contains(part)))
        };
        let mut found: Vec<_> =
            all.into_iter().map(|row| (json!(row), row)).filter(|(row, _)| fits(row)).collect();
        match *sort {
            Some((field, Order::Desc)) => found.sort_by(|(a, _), (b, _)| order(&b[field], &a[field])),
            Some((field, _)) => found.sort_by(|(a, _), (b, _)| order(&a[field], &b[field])),
            None => {}
        }
        self.page.cut(found.into_iter().map(|(_, row)| row))
    }
}

fn text(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}

/// Null first.
fn order(a: &Value, b: &Value) -> Ordering {
    (a.as_i64(), a.as_bool(), a.as_str()).cmp(&(b.as_i64(), b.as_bool(), b.as_str()))
}

impl<T: Listed> Input for Listing<T> {
    fn describe(operation: &mut Operation<'_>) {
        let columns = [T::FIELDS, T::TIMES].concat();
        for field in T::FIELDS {
            operation.query(field, "Return only rows with this value", filter::<T>(field));
        }
        operation.query(
            "search",
            "Return only rows in which a text field contains this text",
            json!({ "type": "string" }),
        );
        let orders: Vec<_> =
            columns.iter().flat_map(|field| [(*field).to_owned(), format!("-{field}")]).collect();
        operation.query(
            "sort",
            "Field to sort by; prefix it with - for descending order",
            json!({ "type": "string", "enum": orders }),
        );
        PageQuery::describe(operation);
        operation.object["x-columns"] =
            if T::COLUMNS.is_empty() { json!(columns) } else { json!(T::COLUMNS) };
    }
}
