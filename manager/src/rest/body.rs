//! The body of a request, in JSON and in the shape that its schema has.

use axum::Json;
use axum::extract::{FromRequest, Request};
use http::StatusCode;
use schemars::JsonSchema;
use serde::de::DeserializeOwned;
use serde_json::value::RawValue;
use serde_json::{Value, json};

use super::error::ApiError;
use super::openapi::{Input, JSON, Operation, taken};

/// As axum's `Json`, which would also read a list as the fields of a struct in their order.
pub(super) struct Sent<T>(pub T);

impl<S: Send + Sync, T: DeserializeOwned + JsonSchema> FromRequest<S> for Sent<T> {
    type Rejection = ApiError;

    async fn from_request(request: Request, state: &S) -> Result<Self, ApiError> {
        let refused =
            |why: axum::extract::rejection::JsonRejection| ApiError::new(why.status(), why.body_text());
        let Json(text) = Json::<Box<RawValue>>::from_request(request, state).await.map_err(refused)?;
        let Json(read) = Json::<T>::from_bytes(text.get().as_bytes()).map_err(refused)?;
        let Json(value) = Json::<Value>::from_bytes(text.get().as_bytes()).map_err(refused)?;
        match has_list_for_object(&value, &taken::<T>()) {
            true => Err(ApiError::new(
                StatusCode::UNPROCESSABLE_ENTITY,
                "the body has a list where fields belong",
            )),
            false => Ok(Self(read)),
        }
    }
}

fn has_list_for_object(value: &Value, schema: &Value) -> bool {
    match value {
        Value::Array(_) if schema.get("properties").is_some() => true,
        Value::Array(items) => items.iter().any(|item| has_list_for_object(item, &schema["items"])),
        Value::Object(fields) => {
            fields.iter().any(|(name, field)| has_list_for_object(field, &schema["properties"][name]))
        }
        _ => false,
    }
}

impl<T: JsonSchema> Input for Sent<T> {
    fn describe(operation: &mut Operation<'_>) {
        operation.object["requestBody"] =
            json!({ "required": true, "content": { JSON: { "schema": taken::<T>() } } });
    }
}
