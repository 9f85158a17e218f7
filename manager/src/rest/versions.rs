//! Optimistic concurrency: `ETag` and `If-Match` (RFC 9110, 8.8.3 and 13.1.1).

use std::convert::Infallible;

use axum::Json;
use axum::extract::FromRequestParts;
use axum::response::{IntoResponse, Response};
use d7y_manager_db::DbError;
use http::header;
use http::request::Parts;
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::json;
use sha2::{Digest, Sha256};

use super::error::ApiError;
use super::openapi::{Input, Operation, Output};

/// One resource, with its entity tag.
pub(super) struct Tagged<T>(pub T);

/// The result of a handler that shows one resource.
pub(super) type Shown<T> = Result<Tagged<T>, ApiError>;

/// The entity tags of which a resource has to have one to be changed; none for any.
pub(super) struct IfMatch(Vec<String>);

fn tag(view: &impl Serialize) -> String {
    format!("\"{}\"", hex::encode(&Sha256::digest(json!(view).to_string())[..16]))
}

impl IfMatch {
    /// The row that the database is to find unchanged, where the caller insists; `view` is how the caller has seen it.
    pub fn seen<'a, M>(&self, row: &'a M, view: &impl Serialize) -> Result<Option<&'a M>, ApiError> {
        if self.0.is_empty() || self.0 == ["*"] {
            return Ok(None);
        }
        if self.0.contains(&tag(view)) { Ok(Some(row)) } else { Err(DbError::Changed.into()) }
    }
}

impl<S: Send + Sync> FromRequestParts<S> for IfMatch {
    type Rejection = Infallible;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Infallible> {
        let lines = parts.headers.get_all(header::IF_MATCH).iter();
        let tags = lines.flat_map(|line| line.as_bytes().split(|byte| *byte == b','));
        Ok(Self(tags.map(|tag| String::from_utf8_lossy(tag).trim().to_owned()).collect()))
    }
}

impl<T: Serialize> IntoResponse for Tagged<T> {
    fn into_response(self) -> Response {
        ([(header::ETAG, tag(&self.0))], Json(self.0)).into_response()
    }
}

impl Input for IfMatch {
    fn describe(operation: &mut Operation<'_>) {
        operation.parameter(json!({
            "name": "If-Match",
            "in": "header",
            "description": "The ETag from an earlier read. The request fails with 412 if the resource has changed since",
            "schema": { "type": "string" },
        }));
    }
}

impl<T: JsonSchema> Output for Tagged<T> {
    fn describe(operation: &mut Operation<'_>) {
        <Json<T> as Output>::describe(operation);
        operation.header("ETag", "For If-Match");
    }
}
