//! The manager's answers: lists as tables, all else in YAML.

use std::process::ExitCode;

use anyhow::Result;
use d7y_command::output::Form;
use d7y_command::table::{aligned, amount};
use serde_json::{Value, json};

/// The API keeps Dragonfly's names for the types of peers. Tables show the manual's.
const PEER_TYPES: [(&str, &str); 2] = [("super", "seed"), ("normal", "node")];

/// The API's name for a filter's value, so that a value from a table works as a filter.
pub fn in_api<'a>(column: &str, given: &'a str) -> &'a str {
    PEER_TYPES
        .iter()
        .find(|(_, shown)| column == "type" && *shown == given)
        .map_or(given, |(in_api, _)| in_api)
}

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

/// Lists the records that a deletion has taken with it, if there are any.
pub fn print_deleted(gone: &[Value]) -> Result<ExitCode> {
    if !gone.is_empty() {
        Form::Text.print(&json!(gone), &format!("Also deleted:\n{}", table(gone, &["kind", "name"])))?;
    }
    Ok(ExitCode::SUCCESS)
}

/// `d7y live overview`: a row for each cluster, and then the problems.
pub fn overview(answer: &Value) -> String {
    let list = |value: &Value| value.as_array().cloned().unwrap_or_default();
    let (mut rows, mut problems) = (Vec::new(), list(&answer["problems"]));
    for cluster in list(&answer["clusters"]) {
        let (seeds, nodes) = (&cluster["seeds"], &cluster["nodes"]);
        let cached =
            [seeds, nodes].iter().filter_map(|sum| sum["store_bytes"].as_u64()).fold(0, u64::saturating_add);
        rows.push(json!({
            "cluster": cluster["name"], "schedulers": list(&cluster["schedulers"]).len(), "seeds": seeds["count"],
            "nodes": nodes["count"], "offline": cluster["offline"], "cached": amount(cached), "problems": cluster["problem_count"],
        }));
        for problem in list(&cluster["problems"]) {
            problems.push(
                json!({"cluster": cluster["name"], "peer": problem["peer"], "detail": problem["detail"]}),
            );
        }
    }
    let clusters =
        table(&rows, &["cluster", "schedulers", "seeds", "nodes", "offline", "cached", "problems"]);
    let problems = match problems.is_empty() {
        true => "No problems.\n".to_owned(),
        false => table(&problems, &["cluster", "peer", "detail"]),
    };
    format!("{clusters}\n{problems}\nAdd -o yaml for traffic, zones and start times.\n")
}

fn table(rows: &[Value], columns: &[&str]) -> String {
    let is_plain = |name: &&str| rows.iter().all(|row| !row[*name].is_object() && !row[*name].is_array());
    let columns: Vec<_> = columns.iter().copied().filter(is_plain).collect();
    let head =
        columns.iter().map(|name| if *name == "bio" { "description" } else { name }.to_uppercase()).collect();
    let rows = rows.iter().map(|row| columns.iter().map(|name| cell(name, &row[*name])).collect());
    aligned(&std::iter::once(head).chain(rows).collect::<Vec<Vec<_>>>(), columns.len())
}

/// Control characters are removed, because other users wrote these texts and a terminal would obey them.
fn cell(column: &str, value: &Value) -> String {
    if let Some((_, shown)) = PEER_TYPES.iter().find(|(in_api, _)| column == "type" && value == in_api) {
        return (*shown).to_owned();
    }
    match value {
        Value::Null => "-".to_owned(),
        Value::String(text) if text.is_empty() => "-".to_owned(),
        Value::String(text) => text.replace(char::is_control, " "),
        other => other.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tables_use_the_manuals_terms() {
        let rows = [json!({"type": "super", "bio": "normal"}), json!({"type": "normal", "bio": ""})];
        let text = table(&rows, &["type", "bio"]);
        let words: Vec<_> = text.split_whitespace().collect();
        assert_eq!(words, ["TYPE", "DESCRIPTION", "seed", "normal", "node", "-"]);
        let filters = [in_api("type", "seed"), in_api("type", "super"), in_api("name", "seed")];
        assert_eq!(filters, ["super", "super", "seed"]);
    }

    #[test]
    fn overview_has_a_row_for_each_cluster() {
        let text = overview(&json!({ "clusters": [{ "name": "default", "schedulers": [{}, {}] }] }));
        let words: Vec<_> = text.split_whitespace().take(9).collect();
        assert_eq!(
            words,
            ["CLUSTER", "SCHEDULERS", "SEEDS", "NODES", "OFFLINE", "CACHED", "PROBLEMS", "default", "2"]
        );
    }
}
