//! The manager's answers: lists as tables, all else in YAML.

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
pub fn print(answer: &Value, form: Form, columns: &[&str]) -> Result<()> {
    match (form, answer) {
        (_, Value::Null) => Ok(()),
        (Form::Text, Value::Array(rows)) if !columns.is_empty() => form.print(answer, &table(rows, columns)),
        (Form::Text, _) => Form::Yaml.print(answer, ""),
        _ => form.print(answer, ""),
    }
}

/// Lists the records that a deletion has taken with it, if there are any.
pub fn print_deleted(gone: &[Value]) {
    if !gone.is_empty() {
        print!("Also deleted:\n{}", table(gone, &["kind", "name"]));
    }
}

/// `d7y live overview`: a row for each cluster, and then the problems.
pub fn overview(answer: &Value) -> String {
    let list = |value: &Value| value.as_array().cloned().unwrap_or_default();
    let (mut rows, mut problems) = (Vec::new(), list(&answer["problems"]));
    let figure = |value: &Value| if value.is_null() { json!("unknown") } else { value.clone() };
    for cluster in list(&answer["clusters"]) {
        let (seeds, nodes) = (&cluster["seeds"], &cluster["nodes"]);
        let cached = seeds["store_bytes"].as_u64().zip(nodes["store_bytes"].as_u64());
        let cached = json!(cached.map(|(seeds, nodes)| amount(seeds.saturating_add(nodes))));
        let schedulers = list(&cluster["schedulers"]).len();
        // Without a scheduler, every peer appears offline.
        let offline = json!(cluster["offline"].as_u64().filter(|_| schedulers > 0));
        rows.push(json!({
            "cluster": cluster["name"], "schedulers": schedulers, "seeds": figure(&seeds["count"]), "nodes": figure(&nodes["count"]),
            "offline": figure(&offline), "cached": figure(&cached), "problems": cluster["problem_count"],
        }));
        let cause = cluster["unknown"].as_str();
        if let Some(cause) = cause {
            problems
                .push(json!({"cluster": cluster["name"], "detail": format!("figures are unknown: {cause}")}));
        }
        // The cause replaces this problem, which has no detail.
        let is_shown = |problem: &Value| cause.is_none() || problem["kind"] != "no_scheduler";
        for problem in list(&cluster["problems"]).into_iter().filter(is_shown) {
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
    fn overview_without_a_scheduler_shows_unknown_figures_and_the_cause() {
        let sum = json!({ "count": 0, "store_bytes": 0 });
        let text = overview(&json!({ "clusters": [
            {
                "name": "east", "schedulers": [], "unknown": "no scheduler is connected", "seeds": null, "nodes": null,
                "offline": 3, "problem_count": 1, "problems": [{ "kind": "no_scheduler", "detail": "" }],
            },
            { "name": "west", "schedulers": [{}], "seeds": sum, "nodes": sum, "offline": 0, "problem_count": 0 },
        ] }));
        let lines: Vec<_> =
            text.lines().map(|line| Vec::from_iter(line.split_whitespace()).join(" ")).collect();
        assert_eq!(lines[1..3], ["east 0 unknown unknown unknown unknown 1", "west 1 0 0 0 0 B 0"]);
        assert_eq!(lines[5..7], ["east - figures are unknown: no scheduler is connected", ""]);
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
