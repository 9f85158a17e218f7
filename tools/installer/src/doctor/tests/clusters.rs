use std::fs;

use d7y_identity::IndexKey;
use serde_json::json;

use super::site::Site;
use super::{NOBODY, Node, Row};
use crate::doctor::check::State::{Failed, Warning};

const COPY_KEY: &str = "scp -p FIRST-HOST:DIR/index.key DIR/index.key && systemctl restart d7y-peer  \
     # where `d7y cluster init` was run";
const COPY_KEY_TO_SEED: &str = "on seed: scp -p FIRST-HOST:DIR/index.key DIR/index.key && systemctl restart d7y-peer  \
     # where `d7y cluster init` was run";

/// As `d7y cluster init` does it.
fn name_the_seeds_key(node: &mut Node, site: &Site) {
    let secret = fs::read_to_string(&site.secret).unwrap();
    let file = node.at("cluster.secret");
    fs::write(&file, format!("{secret}\n{}\n", IndexKey::generate().line())).unwrap();
    node.peer["cluster"]["secretFile"] = json!(file);
}

pub const ROWS: &[Row] = &[
    Row {
        what: "the kubelet asks containerd for images",
        broken: |node, _| fs::write(node.at("kubelet.yaml"), "kind: KubeletConfiguration\n").unwrap(),
        bad: &[(
            "kubelet.images",
            Warning,
            "set `imageServiceEndpoint: unix://DIR/images.sock` in DIR/kubelet.yaml; systemctl restart kubelet",
        )],
    },
    Row {
        what: "the kubelet asks d7y",
        broken: |node, _| {
            let endpoint = format!("imageServiceEndpoint: unix://{}\n", node.at("images.sock").display());
            fs::write(node.at("kubelet.yaml"), endpoint).unwrap();
        },
        bad: &[],
    },
    Row {
        what: "the manager is away, and was never there",
        broken: |node, _| node.peer["manager"]["address"] = json!(NOBODY),
        bad: &[
            ("manager", Warning, "on 127.0.0.1: systemctl start d7y-manager"),
            ("scheduler", Warning, "d7y doctor  # again, once a scheduler has registered with the manager"),
        ],
    },
    Row {
        what: "an uninstall is pending, and the rest of the cluster is gone",
        broken: |node, _| {
            node.is_uninstalling = true;
            node.peer["manager"]["address"] = json!(NOBODY);
            node.peer["scheduler"] = json!({"address": NOBODY});
            node.peer["seeds"] = json!([NOBODY]);
        },
        bad: &[("uninstall", Warning, "journalctl -u d7y-uninstall")],
    },
    Row {
        what: "a cluster that the manager does not know",
        broken: |node, site| {
            node.peer["manager"]["cluster"] = json!("moon");
            node.peer["scheduler"] = json!({"address": site.scheduler});
        },
        bad: &[(
            "manager",
            Warning,
            "set `manager.cluster: NAME OF ONE OF ITS CLUSTERS` in DIR/peer.yaml; systemctl restart d7y-peer",
        )],
    },
    Row {
        what: "the scheduler is away",
        broken: |node, _| node.peer["scheduler"] = json!({"address": NOBODY}),
        bad: &[("scheduler", Warning, "on 127.0.0.1: systemctl start d7y-scheduler")],
    },
    Row {
        what: "a seed is away",
        broken: |node, _| node.peer["seeds"] = json!([NOBODY]),
        bad: &[("seed", Warning, "on 127.0.0.1: systemctl start d7y-peer")],
    },
    Row {
        what: "the cluster's secret was not copied to this host",
        broken: |node, site| {
            node.peer["cluster"] = json!({"secretFile": node.at("cluster.secret")});
            node.peer["manager"] = json!({});
            node.peer["scheduler"] = json!({"address": site.scheduler});
        },
        bad: &[(
            "cluster.secret",
            Failed,
            "d7y cluster init --file DIR/cluster.secret  # on the first host; the other hosts join with a token or get a copy",
        )],
    },
    Row {
        what: "the scheduler is another cluster's",
        broken: |node, site| {
            fs::write(node.at("cluster.secret"), "77".repeat(32)).unwrap();
            node.peer["cluster"] = json!({"secretFile": node.at("cluster.secret")});
            (node.peer["manager"], node.peer["seeds"]) = (json!({}), json!([]));
            node.peer["scheduler"] = json!({"address": site.scheduler});
        },
        bad: &[(
            "scheduler",
            Warning,
            "on 127.0.0.1: systemctl restart d7y-scheduler  # once it has this host's cluster.secretFile",
        )],
    },
    Row {
        what: "anybody may read what the peer has",
        broken: |node, _| node.peer["cluster"]["plaintext"] = json!(true),
        bad: &[(
            "cluster.secret",
            Warning,
            "set `cluster.plaintext: false` in DIR/peer.yaml; systemctl restart d7y-peer",
        )],
    },
    Row {
        what: "no key of a seed is trusted",
        broken: |node, site| {
            node.peer["indexTrust"]["publicKeys"] = json!([]);
            fs::copy(&site.secret, node.at("cluster.secret")).unwrap();
            node.peer["cluster"]["secretFile"] = json!(node.at("cluster.secret"));
        },
        bad: &[(
            "index.trust",
            Warning,
            "d7y cluster init --file DIR/cluster.secret  # on the first host; then copy the files that it lists to the other hosts",
        )],
    },
    Row {
        what: "the cluster's file names the key of its seeds, and nothing else does",
        broken: |node, site| {
            node.peer["indexTrust"]["publicKeys"] = json!([]);
            name_the_seeds_key(node, site);
        },
        bad: &[],
    },
    Row {
        what: "a seed without the key that the cluster's file names",
        broken: |node, site| {
            node.peer["role"] = json!("seed");
            name_the_seeds_key(node, site);
        },
        bad: &[("index.trust", Warning, COPY_KEY)],
    },
    Row {
        what: "a seed gives what another key than the listed one has signed",
        broken: |node, site| node.peer["observability"] = json!({"listen": [site.doubting]}),
        bad: &[("index.trust", Warning, COPY_KEY_TO_SEED)],
    },
    Row {
        what: "its key is listed since, and the peer was not restarted",
        broken: |node, site| {
            node.peer["observability"] = json!({"listen": [site.doubting]});
            node.peer["indexTrust"]["publicKeys"] = json!([super::site::DOUBTED]);
        },
        bad: &[("index.trust", Warning, "systemctl restart d7y-peer")],
    },
];
