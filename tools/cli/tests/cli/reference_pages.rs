//! Generates the reference pages from the daemons' own types.

use d7y_chassis::metrics::{Described, DescribedLabel};

use crate::reference_keys::reference;

/// The command that rewrites the pages.
pub const UPDATE: &str = "D7Y_UPDATE_DOCS=1 cargo xtask test d7y-cli the_references_are_up_to_date";

const CONFIGURATION: &str = "\
Each daemon reads one YAML file (`--config PATH`). Environment variables override the file, and the command line overrides
both: `store.limit` of `d7y-peer` is also `D7Y_PEER__STORE__LIMIT=200GiB` and `--set store.limit=200GiB`. `--check-config`
reports every error with its line and column, and checks the secrets, keys, directories, addresses and stored data that the start
needs. It writes nothing, and without `--config` it checks the daemon's file in `/etc/d7y`. `--print-config` shows each effective
value and its source, with secrets masked.
A manager can set the keys marked *SIGHUP* for all peers and schedulers of a cluster (`PATCH /api/v1/clusters/ID`). The file
overrides the manager's values.

A *size* is `64MiB`, `1.5GB` or a number of bytes. A *duration* has a unit: `500ms`, `30s`, `5m`. A *secret* is quoted text
that is never shown. A running daemon applies the keys marked *SIGHUP* when it is reloaded (`systemctl reload`). All other keys
need a restart, and the log lists those that have changed.

In the YAML file, a secret can be read from a file of its own: `secretAccessKey: {fromFile: /etc/d7y/s3.secret}`. The path is
absolute, the file has at most 64 KiB, and it is UTF-8. A byte-order mark, blank lines around the secret and its final newline are
dropped. Spaces on the secret's own line are kept. Only the daemon's user needs to read that file, so the YAML
file can stay readable for users who run `d7y`.
";

const METRICS: &str = "\
Each daemon serves OpenMetrics text at `/metrics`. A histogram has the series `_bucket`, `_sum` and `_count`. The tables
list all values of a label, and each of these series exists from the daemon's start. If they give examples (\"such as\"), a series appears
with its first value. `deploy/helm/files/dashboard.json` is a Grafana dashboard of the most important metrics.
";

pub fn configuration() -> String {
    let sections = [
        reference::<d7y_peer::Config>(&d7y_peer::DAEMON),
        reference::<d7y_snapshotter::Config>(&d7y_snapshotter::DAEMON),
        reference::<d7y_scheduler::Config>(&d7y_scheduler::DAEMON),
        reference::<d7y_manager::Config>(&d7y_manager::DAEMON),
    ];
    format!("{}\n{}\n", head("Configuration", CONFIGURATION), sections.join("\n").trim_end())
}

pub fn metrics() -> String {
    let mut page = head("Metrics", METRICS);
    for (daemon, metrics) in [
        (d7y_peer::DAEMON, d7y_peer::described_metrics()),
        (d7y_snapshotter::DAEMON, d7y_snapshotter::described_metrics()),
        (d7y_scheduler::DAEMON, d7y_scheduler::described_metrics()),
        (d7y_manager::DAEMON, d7y_manager::described_metrics()),
    ] {
        page += &format!(
            "\n## {}\n\n| Metric | Kind | Labels | What |\n|---|---|---|---|\n",
            daemon.name.as_str()
        );
        for Described { name, kind, labels, help } in metrics {
            let labels: Vec<_> = labels.iter().map(label).collect();
            page += &format!("| `{name}` | {kind} | {} | {help} |\n", labels.join("; "));
        }
    }
    page
}

pub fn openapi() -> String {
    format!("{:#}\n", d7y_manager::openapi())
}

fn head(title: &str, introduction: &str) -> String {
    format!("# {title}\n\n<!-- Generated. To update: {UPDATE} -->\n\n{introduction}")
}

/// `source`: node, origin, seed
fn label(DescribedLabel { name, values, are_all }: &DescribedLabel) -> String {
    format!("`{name}`: {}{}", if *are_all { "" } else { "such as " }, values.join(", "))
}
