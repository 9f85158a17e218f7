//! The body of a request, in JSON and in the shape that its schema has.

use axum::Json;
use axum::extract::{FromRequest, Request};
use http::StatusCode;
use schemars::JsonSchema;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::error::ApiError;
use super::openapi::{Input, JSON, Operation, taken};

/// As axum's `Json`, but as JSON Schema has it where serde differs: a list is not the fields of a struct in their order, and 3.0 is an
/// integer.
pub(super) struct Sent<T>(pub T);

impl<S: Send + Sync, T: DeserializeOwned + JsonSchema> FromRequest<S> for Sent<T> {
    type Rejection = ApiError;

    async fn from_request(request: Request, state: &S) -> Result<Self, ApiError> {
        let refused =
            |why: axum::extract::rejection::JsonRejection| ApiError::new(why.status(), why.body_text());
        let Json(mut value) = Json::<Value>::from_request(request, state).await.map_err(refused)?;
        fit(&mut value, &taken::<T>())?;
        // From text, for a refusal that names the field.
        Ok(Self(Json::<T>::from_bytes(value.to_string().as_bytes()).map_err(refused)?.0))
    }
}

fn fit(value: &mut Value, schema: &Value) -> Result<(), ApiError> {
    match value {
        Value::Array(_) if schema.get("properties").is_some() => Err(ApiError::new(
            StatusCode::UNPROCESSABLE_ENTITY,
            "the request body has an array where an object is expected",
        )),
        Value::Array(items) => items.iter_mut().try_for_each(|item| fit(item, &schema["items"])),
        Value::Object(fields) => {
            fields.iter_mut().try_for_each(|(name, field)| fit(field, &schema["properties"][name]))
        }
        Value::Number(number) if number.is_f64() => {
            // Rust writes a whole one without its point.
            *number =
                number.as_f64().and_then(|it| it.to_string().parse().ok()).unwrap_or_else(|| number.clone());
            Ok(())
        }
        _ => Ok(()),
    }
}

impl<T: JsonSchema> Input for Sent<T> {
    fn describe(operation: &mut Operation<'_>) {
        operation.object["requestBody"] =
            json!({ "required": true, "content": { JSON: { "schema": taken::<T>() } } });
    }
}
