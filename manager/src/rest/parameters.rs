//! Checks the path and the query of each request against the parameters that its route has in the OpenAPI document.
//!
//! A change with an unknown query parameter is refused, because ignoring a misspelt option could do more than was asked for. A read ignores
//! it, because clients add their own, such as `_=123` against caches.

use axum::extract::{Request, State};
use axum::middleware::Next;
use axum::response::Response;
use http::{Method, StatusCode, Uri};
use serde_json::{Map, Value, json};

use super::body::Fault;
use super::error::ApiError;

/// The state is the route's path and method.
pub(super) async fn check(
    State((path, method)): State<(String, Method)>,
    request: Request,
    next: Next,
) -> Result<Response, ApiError> {
    let found = path_fault(&path, request.uri()).or_else(|| query_fault(&path, &method, request.uri()));
    match found {
        Some(fault) => Err(fault.with_status(StatusCode::BAD_REQUEST)),
        None => Ok(next.run(request).await),
    }
}

fn path_fault(path: &str, uri: &Uri) -> Option<Fault> {
    let (_, id) = path.split('/').zip(uri.path().split('/')).find(|(part, _)| *part == "{id}")?;
    id.parse::<i64>().is_err().then(|| Fault::new("id", "in the address must be a whole number"))
}

fn query_fault(path: &str, method: &Method, uri: &Uri) -> Option<Fault> {
    let operation = &super::openapi()["paths"][path][method.as_str().to_lowercase()];
    let mut schema = json!({ "properties": {}, "required": [], "additionalProperties": false });
    for parameter in operation["parameters"].as_array()?.iter().filter(|it| it["in"] == "query") {
        schema["properties"][parameter["name"].as_str()?] = parameter["schema"].clone();
        if parameter["required"] == true {
            schema["required"].as_array_mut()?.push(parameter["name"].clone());
        }
    }
    let mut given = Map::new();
    for (key, text) in url::form_urlencoded::parse(uri.query().unwrap_or_default().as_bytes()) {
        if method.is_safe() && schema["properties"].get(&*key).is_none() {
            continue;
        }
        let typed = match schema["properties"][&*key]["type"].as_str() {
            Some("integer" | "boolean") => serde_json::from_str::<Value>(&text).ok(),
            _ => None,
        };
        if given.insert(key.to_string(), typed.unwrap_or_else(|| json!(text))).is_some() {
            return Some(Fault::new("", "has a query parameter twice"));
        }
    }
    Fault::find(&Value::Object(given), &schema, "")
}
