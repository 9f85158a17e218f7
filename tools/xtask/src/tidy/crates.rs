//! Which crate may use which. Packages depend only downwards; daemons never depend on each other, except that the peer
//! embeds the scheduler for clusters that use gossip.

use super::sources::Tree;

/// Where a crate is, and the crates of ours that it uses outside of its tests.
const USES: &[(&str, &[&str])] = &[
    ("proto/api/types", &[]),
    ("peer/memory", &[]),
    ("peer/concurrency", &[]),
    ("tests/support/skip", &[]),
    ("tests/support/databases", &["skip"]),
    ("proto/runtime/identity", &["chassis"]),
    ("proto/api", &["identity", "types"]),
    ("proto/runtime/chassis", &["types"]),
    ("proto/api/volume", &[]),
    ("proto/image", &["types"]),
    ("proto/runtime/kubernetes", &["chassis", "identity"]),
    ("snapshotter/fuse", &["types"]),
    ("peer/core", &["types", "concurrency"]),
    ("peer/gossip", &["types"]),
    ("peer/transfer", &["chassis", "identity", "image", "memory", "types", "concurrency"]),
    ("peer/origin", &["chassis", "memory", "types", "concurrency"]),
    ("proto/api/peer-client", &["chassis", "proto", "types"]),
    ("peer/store", &["chassis", "image", "peer-core", "types"]),
    (
        "peer/engine",
        &[
            "chassis",
            "identity",
            "image",
            "manager-client",
            "memory",
            "origin",
            "peer-core",
            "proto",
            "store",
            "transfer",
            "types",
        ],
    ),
    ("scheduler/core", &["types"]),
    ("manager/core", &["types"]),
    ("manager/db", &["types"]),
    ("proto/api/manager-client", &["chassis", "identity", "proto", "types"]),
    ("snapshotter", &["chassis", "fuse", "image", "peer-client", "proto", "types", "volume"]),
    (
        "peer/config",
        &["chassis", "identity", "image", "manager-client", "origin", "peer-core", "proto", "store", "types"],
    ),
    (
        "peer",
        &[
            "chassis",
            "engine",
            "fuse",
            "gossip",
            "identity",
            "image",
            "manager-client",
            "origin",
            "peer-client",
            "peer-config",
            "peer-core",
            "proto",
            "scheduler",
            "store",
            "transfer",
            "types",
        ],
    ),
    ("scheduler", &["chassis", "identity", "manager-client", "proto", "scheduler-core", "types"]),
    (
        "manager",
        &["chassis", "identity", "kubernetes", "manager-core", "manager-db", "origin", "proto", "types"],
    ),
    ("tools/sources", &["origin", "peer-client", "proto", "types", "volume"]),
    ("tools/command", &["chassis", "peer-client", "peer-config", "sources", "types"]),
    (
        "tools/mount",
        &[
            "command",
            "fuse",
            "origin",
            "peer-client",
            "peer-config",
            "peer-core",
            "proto",
            "sources",
            "types",
            "volume",
        ],
    ),
    (
        "tools/installer",
        &[
            "chassis",
            "command",
            "fuse",
            "identity",
            "kubernetes",
            "manager-client",
            "origin",
            "peer",
            "peer-client",
            "proto",
            "snapshotter",
            "store",
            "types",
        ],
    ),
    (
        "tools/cli",
        &[
            "chassis",
            "command",
            "identity",
            "image",
            "installer",
            "kubernetes",
            "manager-client",
            "mount",
            "sources",
            "volume",
            "origin",
            "peer",
            "peer-client",
            "peer-core",
            "proto",
            "snapshotter",
            "store",
            "types",
        ],
    ),
    (
        "tools/bench",
        &["databases", "identity", "image", "manager-client", "proto", "rig", "store", "suites", "types"],
    ),
    ("tools/xtask", &["skip"]),
    ("tests", &["rig"]),
    ("tests/support/rig", &["image", "peer-client", "proto", "transfer", "types"]),
    ("tests/long/suites", &["rig"]),
    ("tests/support/features", &["bench", "chassis", "fuzz", "manager-client", "origin", "store"]),
    ("tests/sim", &["peer-core", "scheduler-core", "types", "concurrency"]),
    (
        "tests/fuzz",
        &[
            "chassis",
            "fuse",
            "gossip",
            "image",
            "manager",
            "origin",
            "peer",
            "peer-client",
            "proto",
            "scheduler",
            "snapshotter",
            "store",
            "transfer",
            "types",
        ],
    ),
];
const TABLE: &str = "USES in tools/xtask/src/tidy/crates.rs";

pub fn check(tree: &Tree) -> Vec<String> {
    let unknown = tree.with_extension("toml").filter_map(|(path, _)| {
        let place = path.strip_suffix("/Cargo.toml")?;
        let known = USES.iter().any(|(known, _)| *known == place);
        (!known).then(|| format!("{place} is a crate that {TABLE} does not have"))
    });
    let used = USES.iter().flat_map(|(place, allowed)| match tree.get(&format!("{place}/Cargo.toml")) {
        None => vec![format!("{place} is no crate any more; take it out of {TABLE}")],
        Some(manifest) => differences(place, &uses(manifest), allowed),
    });
    unknown.chain(used).collect()
}

fn differences(place: &str, used: &[&str], allowed: &[&str]) -> Vec<String> {
    let new = used.iter().filter(|name| !allowed.contains(name));
    let new = new.map(|name| format!("{place} uses d7y-{name}, which is not downwards ({TABLE})"));
    let gone = allowed.iter().filter(|name| !used.contains(name));
    new.chain(gone.map(|name| format!("{place} does not use d7y-{name} any more; take it out of {TABLE}")))
        .collect()
}

/// The dependencies of ours that a manifest has, without those of tests.
fn uses(manifest: &str) -> Vec<&str> {
    let mut in_dependencies = false;
    let mut found = Vec::new();
    for line in manifest.lines() {
        if line.starts_with('[') {
            in_dependencies = line == "[dependencies]" || line == "[build-dependencies]";
        } else if in_dependencies && let Some(rest) = line.strip_prefix("d7y-") {
            found.extend(rest.split(['.', ' ', '=']).next());
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dependencies_of_tests_do_not_count() {
        let manifest = "[package]\nname = \"d7y-a\"\n[dependencies]\nd7y-types.workspace = true\nserde = \"1\"\n\
                        d7y-b = { path = \"b\" }\n[dev-dependencies]\nd7y-c.workspace = true\n";
        assert_eq!(uses(manifest), ["types", "b"]);
        assert_eq!(differences("a", &["types", "b"], &["types", "b"]), Vec::<String>::new());
        assert_eq!(differences("a", &["b"], &["types"]).len(), 2);
    }
}
