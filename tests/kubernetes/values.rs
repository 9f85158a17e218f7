//! `helm template` and `helm lint`. They contact no cluster.

use std::path::Path;
use std::process::Command;

const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");
const EVERYTHING: &str = "networkPolicy.enabled=true,networkPolicy.nodeCIDRs={10.0.0.0/16},monitoring.serviceMonitor=true,\
    monitoring.alertRules=true,monitoring.dashboard=true,monitoring.labels.release=prometheus,manager.replicas=2,\
    manager.database.existingSecret=database,manager.tlsSecret=tls,warmUp.images={registry.example/app:1},\
    node.endpoints.hub=true,image.pullSecrets={pull},existingSecret=own";

const GOSSIP: &str = "gossip.enabled=true,gossip.layerTrust=members";

/// Returns Helm's output, or its errors.
fn helm(program: &Path, command: &str, values: &str) -> Result<String, String> {
    let mut helm = Command::new(program);
    helm.env_clear().current_dir(ROOT).args(command.split(' ')).args(["deploy/helm", "--namespace", "d7y"]);
    // `install` takes its version from the client, or from a cluster.
    helm.args(if command.starts_with("install") { &[][..] } else { &["--kube-version", "1.34.0"] });
    let output = helm.args(["--set", values]).output().expect("helm starts");
    let [out, errors] =
        [output.stdout, output.stderr].map(|text| String::from_utf8_lossy(&text).into_owned());
    if output.status.success() { Ok(out) } else { Err(errors + &out) }
}

#[test]
fn chart_passes_lint_and_renders_deterministically() {
    let Some(program) = crate::tool("helm") else { return };
    for values in ["", "mode=mirror", "persistence.enabled=false", EVERYTHING, GOSSIP] {
        helm(&program, "lint --strict", values).unwrap();
        let rendered = helm(&program, "template d7y", values).unwrap();
        assert_eq!(rendered, helm(&program, "template d7y", values).unwrap());
        assert!(!rendered.contains("\nkind: Secret\n"), "{values}");
    }
}

#[test]
fn values_select_what_is_rendered() {
    let Some(program) = crate::tool("helm") else { return };
    let optional =
        ["kind: NetworkPolicy", "kind: ServiceMonitor", "kind: PrometheusRule", "grafana_dashboard"];
    let table: [(&str, &[&str], &[&str]); 9] = [
        (GOSSIP, &["--gossip-secrets=", "key: index.key"], &["StatefulSet", "Deployment", "d7y-manager"]),
        (
            "gossip.enabled=true,gossip.layerTrust=listed,mode=mirror",
            &["d7y-gossip.d7y.svc:4007"],
            &["key: index.key", "d7y-manager"],
        ),
        ("", &["kind: PodDisruptionBudget", "volumeClaimTemplates", "type: Recreate", "hostPID"], &optional),
        (EVERYTHING, &optional, &["type: Recreate", "claimName", "\"configmaps\",\"secrets\""]),
        ("mode=mirror", &["--mirror=", "hostPath"], &["privileged", "hostPID", "pre-delete"]),
        ("mode=mirror,mirror.certsDirectory=", &["--mirror="], &["hostPath", "runAsUser: 0"]),
        (
            "registryCA=-----BEGIN CERTIFICATE-----",
            &["  registry-ca.crt: ", "SSL_CERT_FILE", "key: registry-ca.crt"],
            &[],
        ),
        ("persistence.enabled=false", &["10GiB"], &["PersistentVolumeClaim"]),
        ("image.tag=20270101,node.peer.proxy.block={a$(B)}", &["d7y:20270101\"", "a$$(B)"], &[]),
    ];
    for (values, present, absent) in table {
        let rendered = helm(&program, "template d7y", values).unwrap();
        present.iter().for_each(|text| assert!(rendered.contains(text), "{values} renders no {text}"));
        absent.iter().for_each(|text| assert!(!rendered.contains(text), "{values} renders {text}"));
    }
}

#[test]
fn two_schedulers_are_spread_and_replaced_one_at_a_time() {
    let Some(program) = crate::tool("helm") else { return };
    let rendered = helm(&program, "template d7y --show-only templates/scheduler.yaml", "").unwrap();
    for text in ["replicas: 2", "preStop", "podAntiAffinity", "topology.kubernetes.io/zone"] {
        assert!(rendered.contains(text), "{text}");
    }
    let budgets = helm(&program, "template d7y --show-only templates/policies.yaml", "").unwrap();
    assert!(
        budgets.split("---").any(|one| one.contains("d7y-scheduler") && one.contains("maxUnavailable: 1"))
    );
}

#[test]
fn kata_runtimes_reach_the_snapshotter_and_the_notes() {
    let Some(program) = crate::tool("helm") else { return };
    let runtime = "node.snapshotter.vm.runtimes[0]";
    let values = format!("{runtime}.name=io.containerd.kata.v2,{runtime}.rootfs=layerDisk");
    let [plain, kata] =
        ["", &values].map(|values| helm(&program, "install d7y --dry-run=client", values).unwrap());
    for text in ["layerDisk", "Confidential containers are not served lazily"] {
        assert!(kata.contains(text) && !plain.contains(text), "{text}");
    }
}

#[test]
fn bad_values_fail_with_their_key() {
    let Some(program) = crate::tool("helm") else { return };
    for (values, key) in [
        ("mode=pods", "/mode"),
        ("gossip.enabled=true", "gossip.layerTrust"),
        ("gossip.enabled=true,gossip.layerTrust=listed,warmUp.images={a:1}", "warmUp.images"),
        ("gossip.enabled=true,gossip.layerTrust=listed,seed.replicas=2", "seed.replicas"),
        ("seeds.replicas=2", "'seeds'"),
        ("seed.replicas=0", "/seed/replicas"),
        ("scheduler.replicas=9", "/scheduler/replicas"),
        ("seed.volumeSize=50GiB", "/seed/volumeSize"),
        ("node.parallel=many", "/node/parallel"),
        ("warmUp.timeout=10", "/warmUp/timeout"),
        ("manager.replicas=2", "manager.database.existingSecret"),
        ("node.endpoints.proxy=true", "node.endpoints.proxy"),
        ("node.endpoints.s3=true", "node.endpoints.s3"),
        ("mode=mirror,node.configSecret=peer", "node.configSecret"),
        ("node.peer.store.limits=1GiB", "node.peer.store.limits"),
        ("node.peer.store.limit=large", "node.peer.store.limit"),
        ("node.peer.store=1GiB", "node.peer.store"),
        ("node.snapshotter.driver=overlay", "node.snapshotter.driver"),
        ("node.snapshotter.vm.runtimes[0].rootfs=erofs", "node.snapshotter.vm.runtimes[0].rootfs"),
        ("scheduler.config.settle=3", "scheduler.config.settle"),
        ("manager.config.rest.plaintext=maybe", "manager.config.rest.plaintext"),
        ("origin.registries[0].hostname=a", "origin.registries[0].hostname"),
        ("seed.config.seeds=a:1", "seed.config.seeds"),
    ] {
        let error = helm(&program, "template d7y", values).expect_err(values);
        assert!(error.contains(key), "{values}: {error}");
    }
    let valid = "node.peer.store.limit=1.5GB,seed.config.store.limit=1073741824,node.snapshotter.driver=fuse,\
        scheduler.config.settle=1m 30s,origin.registries[0].host=a,origin.registries[0].mirrors={b},\
        node.peer.tracing.otlp.sampleRatio=1,node.endpoints.proxy=true,node.peer.proxy.open=true";
    helm(&program, "template d7y", valid).unwrap();
}

#[test]
fn alerts_use_metrics_that_exist() {
    let read = |path| std::fs::read_to_string(Path::new(ROOT).join(path)).unwrap();
    let (alerts, reference) = (read("deploy/helm/files/alerts.yaml"), read("docs/reference/metrics.md"));
    let words = alerts.split(|letter: char| !letter.is_ascii_alphanumeric() && letter != '_');
    let metrics: Vec<_> = words.filter(|word| word.starts_with("d7y_")).collect();
    assert!(metrics.len() >= 5, "{metrics:?}");
    for metric in metrics {
        assert!(reference.contains(&format!("`{metric}`")), "{metric}");
    }
}

#[test]
fn alert_fires_while_an_image_stays_at_risk() {
    let promtool = d7y_skip::tools().join("prometheus/usr/bin/promtool");
    if !promtool.exists() {
        return d7y_skip::test("Debian's prometheus");
    }
    let cases = Path::new(ROOT).join("tests/kubernetes/alerts.yaml");
    let output = Command::new(promtool).args(["test", "rules"]).arg(cases).output().expect("promtool starts");
    assert!(output.status.success(), "{output:?}");
}
