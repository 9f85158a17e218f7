//! The effective configuration as YAML, each value with its origin.

use std::fmt::Write;

use serde::Serialize;
use serde_json::Value;

use super::Loaded;
use super::overlay::Origins;

impl<T: Serialize> Loaded<T> {
    /// As YAML, each value with where it comes from. Secrets are masked by their type.
    pub fn to_yaml(&self) -> Result<String, serde_json::Error> {
        let mut text = String::new();
        write_section(&serde_json::to_value(&self.config)?, &mut Vec::new(), &self.origins, &mut text);
        Ok(text)
    }
}

fn write_section(value: &Value, path: &mut Vec<String>, origins: &Origins, text: &mut String) {
    let Value::Object(entries) = value else { return };
    for (key, inner) in entries {
        let indent = "  ".repeat(path.len());
        path.push(key.clone());
        match inner {
            Value::Object(keys) if !keys.is_empty() => {
                let _ = writeln!(text, "{indent}{key}:");
                write_section(inner, path, origins, text);
            }
            _ => {
                let origin = origins.of(path).map_or_else(|| "default".to_owned(), ToString::to_string);
                let _ = writeln!(text, "{indent}{key}: {}  # {origin}", flow(inner));
            }
        }
        path.pop();
    }
}

/// On one line. JSON is YAML; text is bare where a reader gets the same text.
pub fn flow(value: &Value) -> String {
    match value {
        Value::String(text) if is_plain(text) => text.clone(),
        other => other.to_string(),
    }
}

fn is_plain(text: &str) -> bool {
    let harmless = text.chars().all(|c| c.is_ascii_alphanumeric() || "._/:+-@".contains(c));
    harmless && super::parse_value(text).is_some_and(|read| read == text)
}
