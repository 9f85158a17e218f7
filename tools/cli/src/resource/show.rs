//! The manager's answers: lists as tables, all else in YAML.

use std::io::{self, Write};
use std::process::ExitCode;

use anyhow::Result;
use clap::ValueEnum;
use serde_json::Value;

use crate::status::table::aligned;

#[derive(ValueEnum, Clone, Copy, Debug, PartialEq, Eq)]
pub enum Form {
    Text,
    Json,
    Yaml,
}

/// Nothing for an empty answer. A reader that has seen enough, as `head` has, is no failure.
pub fn print(answer: &Value, form: Form, columns: &[&str]) -> Result<ExitCode> {
    let text = match (form, answer) {
        (_, Value::Null) => String::new(),
        (Form::Json, _) => format!("{answer:#}\n"),
        (Form::Text, Value::Array(rows)) if !columns.is_empty() => table(rows, columns),
        (Form::Text | Form::Yaml, _) => serde_saphyr::to_string(answer)?,
    };
    match io::stdout().write_all(text.as_bytes()) {
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => Err(error.into()),
        _ => Ok(ExitCode::SUCCESS),
    }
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
