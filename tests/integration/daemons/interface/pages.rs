//! Configuration keys and metrics, from the tables of the generated reference pages.

use super::facts::{CHOICE, Facts, check_edits};

/// Each key with its type, and each allowed value of a key that has a fixed set.
pub fn configuration(page: &str) -> Facts {
    let mut facts = Facts::default();
    for (daemon, key, cells) in rows(page) {
        let name = format!("{daemon} {key}");
        match cells[1].split_once('`') {
            Some((list_of, _)) => facts.add(&name, format!("{list_of}enum")),
            None => facts.add(&name, cells[1]),
        }
        for value in cells[1].split('`').skip(1).step_by(2) {
            facts.add(format!("{name} {value}"), CHOICE);
        }
    }
    facts
}

/// Each metric with its type, its labels, and the values of a label that has a fixed set.
pub fn metrics(page: &str) -> Facts {
    let mut facts = Facts::default();
    for (_, metric, cells) in rows(page) {
        facts.add(metric, cells[1]);
        for (label, values) in cells[2].split("; ").filter_map(|label| label.split_once(':')) {
            let (name, values) = (format!("{metric} {}", label.trim_matches('`')), values.trim());
            if !values.starts_with("such as") {
                values.split(", ").for_each(|value| facts.add(format!("{name} {value}"), CHOICE));
            }
            facts.add(name, "label");
        }
    }
    facts
}

/// The table rows that start with a name in backticks: the section's heading, the name, and all cells.
fn rows(page: &str) -> impl Iterator<Item = (&str, &str, Vec<&str>)> {
    page.split("\n## ").skip(1).flat_map(|section| {
        let heading = section.lines().next().unwrap();
        section.lines().filter_map(move |line| {
            let name = line.strip_prefix("| `")?.split('`').next()?;
            Some((heading, name, line.split('|').skip(1).map(str::trim).collect()))
        })
    })
}

#[test]
fn changes_of_keys_are_found() {
    check_edits(
        "\n## peer\n| `limit` *SIGHUP* | size | `0` | Help |\n| `role` | `node`, `seed` | `node` | Help |\n",
        configuration,
        &[
            ("`seed`", "`seed`, `relay`", &[]),
            (" *SIGHUP*", "", &[]),
            ("`limit`", "`quota`", &["peer limit: size removed"]),
            ("size", "integer", &["peer limit: changed from size to integer"]),
            (", `seed`", "", &["peer role seed: choice removed"]),
        ],
    );
}

#[test]
fn changes_of_metrics_are_found() {
    check_edits(
        "\n## peer\n| `up` | gauge |  | Help |\n| `reads` | counter | `result`: Hit, Miss; `host`: such as a | Help |\n",
        metrics,
        &[
            ("Miss", "Miss, Failed", &[]),
            ("such as a", "such as b", &[]),
            ("`up`", "`alive`", &["up: gauge removed"]),
            ("counter", "gauge", &["reads: changed from counter to gauge"]),
            (", Miss", "", &["reads result Miss: choice removed"]),
            ("; `host`: such as a", "", &["reads host: label removed"]),
        ],
    );
}
