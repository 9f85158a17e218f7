//! The manager's REST API, from its OpenAPI document: routes, parameters, and the fields of requests and responses.

use serde_json::Value;

use super::facts::{CHOICE, Facts, check_edits};

pub fn describe(document: &Value) -> Facts {
    let mut facts = Facts::default();
    for (path, methods) in entries(&document["paths"]) {
        for (method, operation) in entries(methods) {
            add_operation(&mut facts, &format!("{} {path}", method.to_uppercase()), operation);
        }
    }
    for (name, schema) in entries(&document["components"]["schemas"]) {
        add_schema(&mut facts, &format!("schema {name}"), schema);
    }
    facts
}

fn add_operation(facts: &mut Facts, route: &str, operation: &Value) {
    facts.add(route, "route");
    for parameter in items(&operation["parameters"]) {
        let name = format!("{route} {} {}", text(&parameter["in"]), text(&parameter["name"]));
        add_schema(facts, &name, &parameter["schema"]);
    }
    add_content(facts, &format!("{route} body"), &operation["requestBody"]);
    for (status, response) in entries(&operation["responses"]).filter(|(status, _)| !status.ends_with("XX")) {
        let name = format!("{route} {status}");
        facts.add(&name, "empty");
        add_content(facts, &name, response);
        entries(&response["headers"]).for_each(|(header, _)| facts.add(format!("{name} {header}"), "header"));
    }
}

fn add_content(facts: &mut Facts, name: &str, message: &Value) {
    for (media_type, content) in entries(&message["content"]) {
        match media_type.as_str() {
            "application/json" => add_schema(facts, name, &content["schema"]),
            other => facts.add(name, other),
        }
    }
}

/// Ignores whether a value may be null.
fn add_schema(facts: &mut Facts, name: &str, schema: &Value) {
    let choices: Vec<_> = items(&schema["anyOf"]).filter(|choice| choice["type"] != "null").collect();
    if let [only] = choices[..] {
        return add_schema(facts, name, only);
    }
    let types = items(&schema["type"]).chain([&schema["type"]]).filter_map(Value::as_str);
    let named = schema["$ref"].as_str().and_then(|reference| reference.rsplit('/').next());
    let types: Vec<_> = types.filter(|kind| *kind != "null").chain(named).collect();
    facts.add(name, if types.is_empty() { "any".to_owned() } else { types.join(" or ") });
    for value in items(&schema["enum"]).filter_map(Value::as_str) {
        facts.add(format!("{name} {value}"), CHOICE);
    }
    for (field, schema) in entries(&schema["properties"]) {
        add_schema(facts, &format!("{name}.{field}"), schema);
    }
    for (index, schema) in items(&schema["prefixItems"]).enumerate() {
        add_schema(facts, &format!("{name}[{index}]"), schema);
    }
    for (keyword, suffix) in [("items", "[]"), ("additionalProperties", ".*")] {
        if schema[keyword].is_object() {
            add_schema(facts, &format!("{name}{suffix}"), &schema[keyword]);
        }
    }
}

fn entries(object: &Value) -> impl Iterator<Item = (&String, &Value)> {
    object.as_object().into_iter().flatten()
}

fn items(array: &Value) -> impl Iterator<Item = &Value> {
    array.as_array().into_iter().flatten()
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap()
}

#[test]
fn changes_of_the_api_are_found() {
    let document = r#"{
        "paths": {"/ping": {"get": {}}, "/jobs": {"post": {
            "parameters": [{"in": "query", "name": "wait", "schema": {"type": "boolean"}}],
            "requestBody": {"content": {"application/json": {"schema": {"properties": {"count": {"type": ["number", "null"]}}}}}},
            "responses": {"204": {}}
        }}},
        "components": {"schemas": {"Job": {"properties": {"ids": {"type": "array", "items": {"type": "integer"}}}}}}
    }"#;
    check_edits(
        document,
        |text| describe(&serde_json::from_str(text).unwrap()),
        &[
            (r#""get": {}"#, r#""get": {}, "put": {}"#, &[]),
            (r#""get""#, r#""put""#, &["GET /ping: route removed"]),
            ("wait", "block", &["POST /jobs query wait: boolean removed"]),
            ("number", "string", &["POST /jobs body.count: changed from number to string"]),
            ("204", "202", &["POST /jobs 204: empty removed"]),
            ("integer", "string", &["schema Job.ids[]: changed from integer to string"]),
        ],
    );
}
