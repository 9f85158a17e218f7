//! The manager's answers: lists as tables, all else in YAML.

use std::process::ExitCode;

use anyhow::Result;
use serde_json::Value;

use crate::output::Form;
use crate::status::table::aligned;

/// Nothing for an empty answer.
pub fn print(answer: &Value, form: Form, columns: &[&str]) -> Result<ExitCode> {
    match (form, answer) {
        (_, Value::Null) => {}
        (Form::Text, Value::Array(rows)) if !columns.is_empty() => {
            form.print(answer, &table(rows, columns))?
        }
        (Form::Text, _) => Form::Yaml.print(answer, "")?,
        _ => form.print(answer, "")?,
    }
    Ok(ExitCode::SUCCESS)
}

fn table(rows: &[Value], columns: &[&str]) -> String {
    let is_plain = |name: &&str| rows.iter().all(|row| !row[*name].is_object() && !row[*name].is_array());
    let columns: Vec<_> = columns.iter().copied().filter(is_plain).collect();
    let head = columns.iter().map(|name| name.to_uppercase()).collect();
    let rows = rows.iter().map(|row| columns.iter().map(|name| cell(&row[*name])).collect());
    aligned(&std::iter::once(head).chain(rows).collect::<Vec<Vec<_>>>(), columns.len())
}

/// Texts are strangers', and a terminal obeys control characters.
fn cell(value: &Value) -> String {
    match value {
        Value::Null => "-".to_owned(),
        Value::String(text) if text.is_empty() => "-".to_owned(),
        Value::String(text) => text.replace(char::is_control, " "),
        other => other.to_string(),
    }
}
