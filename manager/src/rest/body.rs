//! The body of a request, in JSON and in the shape that its schema has.
//!
//! A parser's message may repeat a password, and means little to a user. So a refusal is explained from the schema, by [`Fault`].

use std::net::IpAddr;

use axum::Json;
use axum::extract::{FromRequest, Request};
use http::StatusCode;
use schemars::transform::{RecursiveTransform, Transform};
use schemars::{JsonSchema, Schema};
use serde::de::DeserializeOwned;
use serde_json::{Map, Value, json};

use super::error::ApiError;
use super::openapi::{Input, JSON, Operation, taken};

/// Keeps a message short.
const MAX_NAMED_KEYS: usize = 8;

/// As axum's `Json`, but as JSON Schema has it where serde differs: a list is not the fields of a struct in their order, and 3.0 is an
/// integer.
pub(super) struct Sent<T>(pub T);

/// The first place at which a value departs from its schema. It never repeats a value.
pub(crate) struct Fault {
    field: String,
    pub message: String,
}

impl<S: Send + Sync, T: DeserializeOwned + JsonSchema> FromRequest<S> for Sent<T> {
    type Rejection = ApiError;

    async fn from_request(request: Request, state: &S) -> Result<Self, ApiError> {
        let Json(mut value) = Json::<Value>::from_request(request, state).await.map_err(|why| {
            let problem = match why.status() {
                StatusCode::PAYLOAD_TOO_LARGE => "the request body must have at most 1 MiB",
                StatusCode::UNSUPPORTED_MEDIA_TYPE => {
                    "the request needs the header Content-Type: application/json"
                }
                _ => "the request body is not valid JSON",
            };
            ApiError::new(why.status(), problem)
        })?;
        let schema = body_schema::<T>();
        if fit(&mut value, &schema)
            && let Ok(parsed) = serde_json::from_str(&value.to_string())
        {
            return Ok(Self(parsed));
        }
        let fault = Fault::find(&value, &schema, "")
            .unwrap_or_else(|| Fault::new("", "has a value in the wrong format; see /api/v1/openapi.json"));
        Err(fault.with_status(StatusCode::UNPROCESSABLE_ENTITY))
    }
}

/// A schema's transform for a request of other programs: the keys in `words` may have any value, and other unknown keys are refused.
pub(super) fn ignoring(words: &'static str) -> impl FnMut(&mut Schema) {
    move |schema: &mut Schema| {
        schema.insert("additionalProperties".to_owned(), false.into());
        let known = schema.ensure_object().entry("properties").or_insert_with(|| json!({}));
        for key in words.split_whitespace() {
            known[key] = json!({ "deprecated": true, "description": "Ignored. Harbor or Dragonfly's clients send it." });
        }
    }
}

/// A body that refuses unknown keys refuses them in its nested objects too. Their types cannot say so, because they are also stored.
fn body_schema<T: JsonSchema>() -> Value {
    fn close(schema: &mut Schema) {
        if schema.get("properties").is_some() {
            schema.ensure_object().entry("additionalProperties").or_insert(false.into());
        }
    }
    let mut value = taken::<T>();
    if value["additionalProperties"] == false
        && let Ok(schema) = <&mut Schema>::try_from(&mut value)
    {
        RecursiveTransform(close).transform(schema);
    }
    value
}

impl Fault {
    /// `field` is the dotted key of `value`, and is empty for a whole request.
    pub(crate) fn of<T: JsonSchema>(value: &Value, field: &str) -> Option<Self> {
        Self::find(value, &taken::<T>(), field)
    }

    pub(super) fn new(field: &str, problem: &str) -> Self {
        let subject = if field.is_empty() { "the request" } else { field };
        Self { field: field.to_owned(), message: format!("{subject} {problem}") }
    }

    pub(super) fn with_status(self, status: StatusCode) -> ApiError {
        ApiError::new(status, self.message).about(&self.field)
    }

    pub(super) fn find(value: &Value, schema: &Value, field: &str) -> Option<Self> {
        let schema = match schema["anyOf"].get(0) {
            Some(_) if value.is_null() => return None,
            first => first.unwrap_or(schema),
        };
        if let Some(expected) = expected(value, schema) {
            return Some(Self::new(field, &format!("must be {expected}")));
        }
        match value {
            Value::Array(items) => (items.iter().enumerate())
                .find_map(|(at, item)| Self::find(item, &schema["items"], &dotted(field, &at.to_string()))),
            Value::Object(fields) => Self::in_object(fields, schema, field),
            _ => None,
        }
    }

    fn in_object(fields: &Map<String, Value>, schema: &Value, field: &str) -> Option<Self> {
        let (known, others) = (&schema["properties"], &schema["additionalProperties"]);
        let unknown = fields.keys().filter(|key| *others == false && known.get(key.as_str()).is_none());
        let unknown: Vec<_> = unknown.take(MAX_NAMED_KEYS).map(|key| dotted(field, key)).collect();
        if let Some(first) = unknown.first() {
            let usable = known.as_object().into_iter().flatten().filter(|(_, it)| it["deprecated"] != true);
            let usable: Vec<_> = usable.map(|(key, _)| key.as_str()).collect();
            let remedy = match usable.is_empty() {
                true => "this request takes none".to_owned(),
                false => format!("the known fields are {}", usable.join(", ")),
            };
            let plural = if unknown.len() == 1 { "" } else { "s" };
            let message = format!("unknown field{plural} {}; {remedy}", unknown.join(", "));
            return Some(Self { field: first.clone(), message });
        }
        if let Some(missing) = texts(&schema["required"]).find(|key| !fields.contains_key(*key)) {
            return Some(Self::new(&dotted(field, missing), "is required"));
        }
        fields.iter().find_map(|(key, value)| {
            Self::find(value, known.get(key.as_str()).unwrap_or(others), &dotted(field, key))
        })
    }
}

/// Describes what the schema asks for, if the value is something else. Members are not examined.
fn expected(value: &Value, schema: &Value) -> Option<String> {
    let mut types = schema["type"].as_str().into_iter().chain(texts(&schema["type"]));
    let kind = types.next();
    if value.is_null() && types.any(|it| it == "null") {
        return None;
    }
    let variants = schema["oneOf"].as_array().into_iter().flatten();
    let variants = variants.flat_map(|it| it["const"].as_str().into_iter().chain(texts(&it["enum"])));
    let mut choices: Vec<_> = texts(&schema["enum"]).chain(variants).collect();
    if !choices.is_empty() && !choices.iter().any(|choice| value.as_str() == Some(*choice)) {
        choices.retain(|choice| !choice.is_empty());
        return Some(format!("one of {}", choices.join(", ")));
    }
    let (fits, words) = match (kind?, schema["format"].as_str()) {
        ("integer", _) => return expected_integer(value, schema),
        ("string", Some("ip")) => {
            (value.as_str().is_some_and(|it| it.parse::<IpAddr>().is_ok()), "an IP address")
        }
        ("string", Some("size" | "duration")) => {
            (value.is_string() || value.is_number(), "a number with a unit")
        }
        ("string", _) => (value.is_string(), "text"),
        ("number", _) => (value.is_number(), "a number"),
        ("boolean", _) => (value.is_boolean(), "true or false"),
        ("array", _) => (value.is_array(), "a list"),
        ("object", _) => (value.is_object(), "an object with named fields"),
        _ => return None,
    };
    (!fits).then(|| words.to_owned())
}

fn expected_integer(value: &Value, schema: &Value) -> Option<String> {
    let whole = |it: &Value| it.as_i64().map(i128::from).or_else(|| it.as_u64().map(i128::from));
    let least = whole(&schema["minimum"]);
    let most = whole(&schema["maximum"]).or((schema["format"] == "int64").then_some(i128::from(i64::MAX)));
    let is_too_large = most.zip(value.as_f64()).is_some_and(|(most, number)| number >= most as f64);
    match (whole(value), least, most) {
        (Some(it), ..) if least.is_none_or(|least| it >= least) && most.is_none_or(|most| it <= most) => None,
        (_, _, Some(most)) if is_too_large => Some(format!("a whole number of at most {most}")),
        (_, Some(least), _) => Some(format!("a whole number of at least {least}")),
        _ => Some("a whole number".to_owned()),
    }
}

fn texts(list: &Value) -> impl Iterator<Item = &str> {
    list.as_array().into_iter().flatten().filter_map(Value::as_str)
}

fn dotted(parent: &str, key: &str) -> String {
    let key = key.replace(char::is_control, " ");
    if parent.is_empty() { format!("{key:.64}") } else { format!("{parent}.{key:.64}") }
}

/// Returns false if the value has a list in place of a struct, or a key that the schema refuses.
fn fit(value: &mut Value, schema: &Value) -> bool {
    match value {
        Value::Array(_) if schema.get("properties").is_some() => false,
        Value::Array(items) => items.iter_mut().all(|item| fit(item, &schema["items"])),
        Value::Object(fields) => fields.iter_mut().all(|(name, field)| {
            let known = schema["properties"].get(name).unwrap_or(&schema["additionalProperties"]);
            *known != false && fit(field, known)
        }),
        Value::Number(number) if number.is_f64() => {
            // Rust writes a whole one without its point.
            *number =
                number.as_f64().and_then(|it| it.to_string().parse().ok()).unwrap_or_else(|| number.clone());
            true
        }
        _ => true,
    }
}

impl<T: JsonSchema> Input for Sent<T> {
    fn describe(operation: &mut Operation<'_>) {
        operation.object["requestBody"] =
            json!({ "required": true, "content": { JSON: { "schema": body_schema::<T>() } } });
    }
}
