//! The Helm chart's values, from its JSON schema.

use serde_json::Value;

use super::facts::{CHOICE, Facts, check_edits};

/// Each value with each type and each fixed choice that it allows.
pub fn describe(schema: &str) -> Facts {
    let (schema, mut facts): (Value, _) = (serde_json::from_str(schema).unwrap(), Facts::default());
    add("values", &schema, &schema, &mut facts);
    facts
}

fn add(name: &str, value: &Value, schema: &Value, facts: &mut Facts) {
    if let Some(pointer) = value["$ref"].as_str().and_then(|target| target.strip_prefix('#')) {
        return add(name, schema.pointer(pointer).unwrap(), schema, facts);
    }
    let types = value["type"].as_array().map_or(std::slice::from_ref(&value["type"]), Vec::as_slice);
    types.iter().filter_map(Value::as_str).for_each(|kind| facts.add(format!("{name} {kind}"), "type"));
    for choice in value["enum"].as_array().into_iter().flatten() {
        facts.add(format!("{name} {choice}"), CHOICE);
    }
    for (key, inner) in value["properties"].as_object().into_iter().flatten() {
        add(&format!("{name}.{key}"), inner, schema, facts);
    }
    if value["items"].is_object() {
        add(&format!("{name}[]"), &value["items"], schema, facts);
    }
}

#[test]
fn changes_of_chart_values_are_found() {
    check_edits(
        r##"{"properties": {"mode": {"enum": ["host"]}, "tag": {"$ref": "#/name"}}, "name": {"type": "string"}}"##,
        describe,
        &[
            (r#""host""#, r#""host", "mirror""#, &[]),
            (r#""string""#, r#"["string", "integer"]"#, &[]),
            (r#""host""#, r#""node""#, &[r#"values.mode "host": choice removed"#]),
            (r#""string""#, r#""integer""#, &["values.tag string: type removed"]),
        ],
    );
}
