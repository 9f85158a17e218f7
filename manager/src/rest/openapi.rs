//! Handlers that describe themselves in OpenAPI, by the types of their arguments and their answer.

use std::marker::PhantomData;

use axum::extract::{Path, Query, State};
use axum::response::{IntoResponse, Response};
use axum::{Extension, Json};
use http::{HeaderMap, HeaderValue, StatusCode, Uri};
use schemars::generate::SchemaSettings;
use schemars::transform::{RecursiveTransform, Transform};
use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde_json::{Value, json};

use super::error::ApiError;

pub(super) const JSON: &str = "application/json";
/// Proxies limit the size of a response's headers.
const MAX_HEADER_CHARS: usize = 500;

/// One operation while it is being described.
pub(super) struct Operation<'a> {
    /// Has the schemas of all answers, by name.
    pub answers: &'a mut SchemaGenerator,
    /// The Operation Object (OpenAPI 3.1, 4.8.10).
    pub object: Value,
}

/// A handler's argument.
pub(super) trait Input {
    fn describe(_: &mut Operation<'_>) {}
}

/// A handler's answer.
pub(super) trait Output {
    fn describe(_: &mut Operation<'_>) {}
}

/// A handler; `T` are its arguments as axum has them.
pub(super) trait Signature<T> {
    fn describe(operation: &mut Operation<'_>);
}

/// An answer that was made of a `T`, or of an error.
pub(super) struct Answered<T>(Response, PhantomData<fn() -> T>);

/// A list, after the reasons why it may be wrong or lack rows. Any reasons become the header `X-Incomplete`.
pub(super) struct Incomplete<T>(pub Vec<String>, pub T);

/// The schema of what is read as a `T`, whole and without references.
pub(super) fn taken<T: JsonSchema>() -> Value {
    let settings = SchemaSettings::draft2020_12().with(|it| it.inline_subschemas = true);
    let mut schema = settings.into_generator().subschema_for::<T>();
    RecursiveTransform(bound_integer).transform(&mut schema);
    schema.to_value()
}

/// Validators do not know the formats uint32 and uint64, and would accept numbers that the API refuses.
fn bound_integer(schema: &mut Schema) {
    for (name, maximum) in [("uint32", u32::MAX.into()), ("uint64", u64::MAX)] {
        if schema.get("format").is_some_and(|format| format == name) && schema.get("maximum").is_none() {
            schema.insert("maximum".to_owned(), maximum.into());
        }
    }
}

impl Operation<'_> {
    pub fn parameter(&mut self, parameter: Value) {
        if let Value::Array(all) = &mut self.object["parameters"] {
            all.push(parameter);
        }
    }

    /// One that may be left out.
    pub fn query(&mut self, name: &str, description: &str, schema: Value) {
        self.parameter(json!({ "name": name, "in": "query", "description": description, "schema": schema }));
    }

    pub fn answers<T: JsonSchema>(&mut self, media_type: &str) {
        self.object["responses"]["200"]["content"][media_type] =
            json!({ "schema": self.answers.subschema_for::<T>() });
    }

    /// Of the answer.
    pub fn header(&mut self, name: &str, description: &str) {
        self.object["responses"]["200"]["headers"][name] =
            json!({ "description": description, "schema": { "type": "string" } });
    }
}

impl<T> Input for State<T> {}
impl<T> Input for Extension<T> {}
impl<T> Input for Option<Extension<T>> {}
impl<T> Input for Path<T> {}
impl Input for Uri {}
impl Input for HeaderMap {}

impl<T: JsonSchema> Input for Query<T> {
    fn describe(operation: &mut Operation<'_>) {
        let all = taken::<T>();
        for (name, schema) in all["properties"].as_object().into_iter().flatten() {
            let mut schema = schema.clone();
            // A query has no null.
            if let Some(first) = schema["type"].get(0).cloned() {
                schema["type"] = first;
            }
            let is_required = all["required"].as_array().is_some_and(|names| names.contains(&json!(name)));
            operation.parameter(json!({
                "name": name,
                "in": "query",
                "required": is_required,
                "description": schema["description"].as_str().unwrap_or_default(),
                "schema": schema,
            }));
        }
    }
}

impl Output for StatusCode {}

impl Output for &'static str {
    fn describe(operation: &mut Operation<'_>) {
        operation.answers::<String>("text/plain");
    }
}

impl<T: JsonSchema> Output for Json<T> {
    fn describe(operation: &mut Operation<'_>) {
        operation.answers::<T>(JSON);
    }
}

impl<T: Output> Output for Result<T, ApiError> {
    fn describe(operation: &mut Operation<'_>) {
        T::describe(operation);
    }
}

/// With headers or an extension.
impl<Parts, T: Output> Output for (Parts, T) {
    fn describe(operation: &mut Operation<'_>) {
        T::describe(operation);
    }
}

impl<T: Output> Output for Answered<T> {
    fn describe(operation: &mut Operation<'_>) {
        T::describe(operation);
    }
}

impl<T> From<Response> for Answered<T> {
    fn from(response: Response) -> Self {
        Self(response, PhantomData)
    }
}

impl<T> IntoResponse for Answered<T> {
    fn into_response(self) -> Response {
        self.0
    }
}

impl<T: Output> Output for Incomplete<T> {
    fn describe(operation: &mut Operation<'_>) {
        T::describe(operation);
        operation.header("X-Incomplete", "Why the list may be wrong or lack rows; absent if it is complete");
    }
}

impl<T: IntoResponse> IntoResponse for Incomplete<T> {
    fn into_response(self) -> Response {
        let mut text = self.0.join(". ").replace(|letter: char| !letter.is_ascii_graphic(), " ");
        text.truncate(MAX_HEADER_CHARS);
        let value = HeaderValue::from_bytes(text.as_bytes()).ok().filter(|value| !value.is_empty());
        (value.map(|value| [("x-incomplete", value)]), self.1).into_response()
    }
}

macro_rules! signatures {
    ($([$($argument:ident)*])*) => {$(
        impl<Handler, Answer, Mark, $($argument: Input),*> Signature<(Mark, $($argument,)*)> for Handler
        where
            Handler: FnOnce($($argument),*) -> Answer,
            Answer: Future<Output: Output>,
        {
            fn describe(operation: &mut Operation<'_>) {
                $(<$argument as Input>::describe(operation);)*
                <Answer::Output as Output>::describe(operation);
            }
        }
    )*};
}

signatures!([] [A] [A B] [A B C] [A B C D] [A B C D E]);
