use axum::Json;
use axum::extract::{FromRequestParts, Query};
use axum::response::IntoResponse;
use d7y_manager_db::Selection;
use http::request::Parts;
use http::{HeaderValue, Uri, header};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::error::ApiError;
use super::openapi::{Answered, Input, Operation, Output};

const DEFAULT_PER_PAGE: u64 = 10;
const MAX_PER_PAGE: u64 = 10_000;

/// RFC 3339, UTC, milliseconds.
pub(super) fn time(millis: i64) -> String {
    let since = std::time::Duration::from_millis(u64::try_from(millis).unwrap_or(0));
    humantime::format_rfc3339_millis(std::time::UNIX_EPOCH + since).to_string()
}

/// `?page=1&per_page=10`.
#[derive(Debug, Clone, Copy, Default, Deserialize)]
struct PageParameters {
    page: Option<u64>,
    per_page: Option<u64>,
}

/// A page that there can be: the rows before it can be counted, in the database too.
pub(super) struct PageQuery {
    uri: Uri,
    /// From 1.
    number: u64,
    size: u64,
}

/// Some rows of a list.
pub(super) type Page<T> = Answered<Vec<T>>;

/// The result of a handler that lists rows.
pub(super) type Paged<T> = Result<Page<T>, ApiError>;

impl<T: JsonSchema> Output for Vec<T> {
    fn describe(operation: &mut Operation<'_>) {
        <Json<Vec<T>> as Output>::describe(operation);
        operation.header("Link", "Links to the other pages (RFC 8288)");
        operation.header("X-Total-Count", "Total number of rows on all pages");
    }
}

impl Input for PageQuery {
    fn describe(operation: &mut Operation<'_>) {
        let whole = |default: u64| json!({ "type": "integer", "minimum": 0, "default": default });
        operation.query("page", "Page number, starting at 1", whole(1));
        operation.query("per_page", "Rows per page; at most 10000 are returned", whole(DEFAULT_PER_PAGE));
    }
}

impl<S: Send + Sync> FromRequestParts<S> for PageQuery {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, ApiError> {
        Self::new(parts.uri.clone())
    }
}

impl PageQuery {
    fn new(uri: Uri) -> Result<Self, ApiError> {
        let malformed = |_| ApiError::bad("page and per_page must be whole numbers of at least 1");
        let Query(PageParameters { page, per_page }) = Query::try_from_uri(&uri).map_err(malformed)?;
        let number = page.unwrap_or(1).max(1);
        let size = per_page.unwrap_or(DEFAULT_PER_PAGE).clamp(1, MAX_PER_PAGE);
        if number.checked_mul(size).is_none_or(|rows| i64::try_from(rows).is_err()) {
            let problem = format!("there is no page {number}; the Link header of page 1 names the last page");
            return Err(ApiError::bad(problem));
        }
        Ok(Self { uri, number, size })
    }

    pub fn selection(&self) -> Selection {
        Selection::page(self.number, self.size)
    }

    /// The page of a list that is at hand.
    pub fn cut<T: Serialize>(&self, all: impl Iterator<Item = T>) -> Page<T> {
        let all: Vec<T> = all.collect();
        self.answer(self.of(&all), all.len() as u64)
    }

    pub fn of<'a, T>(&self, all: &'a [T]) -> &'a [T] {
        let end_of = |page: u64| usize::try_from(page * self.size).unwrap_or(usize::MAX).min(all.len());
        &all[end_of(self.number - 1)..end_of(self.number)]
    }

    /// A page, with links to the others as GitHub has them (RFC 8288).
    pub fn answer<T: Serialize>(&self, page: &[T], total: u64) -> Page<T> {
        let mut response = Json(page).into_response();
        response.headers_mut().insert("x-total-count", total.into());
        if let Ok(links) = HeaderValue::from_bytes(self.links(total).as_bytes()) {
            response.headers_mut().insert(header::LINK, links);
        }
        response.into()
    }

    fn links(&self, total: u64) -> String {
        let is_filter = |pair: &&str| !matches!(pair.split('=').next(), Some("" | "page" | "per_page"));
        let pairs = self.uri.query().unwrap_or_default().split('&');
        let filters: String = pairs.filter(is_filter).flat_map(|pair| [pair, "&"]).collect();
        let path = self.uri.path();
        let (at, size) = (self.number, self.size);
        let last = total.div_ceil(size).max(1);
        let links = [
            ("prev", (at > 1).then(|| (at - 1).min(last))),
            ("next", (at < last).then(|| at + 1)),
            ("first", Some(1)),
            ("last", Some(last)),
        ];
        let link =
            |relation, page| format!(r#"<{path}?{filters}page={page}&per_page={size}>; rel="{relation}""#);
        let known = links.into_iter().filter_map(|(relation, page)| Some(link(relation, page?)));
        known.collect::<Vec<_>>().join(", ")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn links_lead_to_the_other_pages() {
        let query = |uri| PageQuery::new(Uri::from_static(uri)).expect("a page");
        let relations = |query: PageQuery, total| {
            let links = query.links(total);
            links
                .split(", ")
                .map(|link| link.replace("</x?page=", "").replace("; rel=", " "))
                .collect::<Vec<_>>()
        };
        assert_eq!(
            relations(query("/x"), 25),
            [r#"2&per_page=10> "next""#, r#"1&per_page=10> "first""#, r#"3&per_page=10> "last""#]
        );
        assert_eq!(relations(query("/x?page=3"), 25)[0], r#"2&per_page=10> "prev""#);
        assert_eq!(query("/x?page=0&per_page=0").selection(), Selection::page(1, 1));
        assert_eq!(relations(query("/x?page=9&per_page=5"), 0).len(), 3);
    }
}
