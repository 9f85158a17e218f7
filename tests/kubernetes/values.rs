//! `helm template` and `helm lint`. They contact no cluster.

use std::path::Path;
use std::process::Command;

const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");
const EVERYTHING: &str = "networkPolicy.enabled=true,networkPolicy.nodeCIDRs={10.0.0.0/16},monitoring.serviceMonitor=true,\
    monitoring.alertRules=true,monitoring.dashboard=true,monitoring.labels.release=prometheus,manager.replicas=2,\
    manager.database.existingSecret=database,manager.tlsSecret=tls,warmUp.images={registry.example/app:1},\
    node.endpoints.hub=true,image.pullSecrets={pull},existingSecret=own,follow={registry.example/app},\
    commonLabels.release=own,manager.ingress.enabled=true,manager.ingress.host=d7y.example";

const GOSSIP: &str = "gossip.enabled=true,gossip.layerTrust=members";

/// Returns Helm's output, or its errors.
fn helm(program: &Path, command: &str, values: &str) -> Result<String, String> {
    let chart = Path::new("deploy/helm");
    let mut helm = Command::new(program);
    helm.env_clear().current_dir(ROOT).args(command.split(' ')).arg(chart).args(["--namespace", "d7y"]);
    // `install` takes its version from the client, or from a cluster.
    helm.args(if command.starts_with("install") { &[][..] } else { &["--kube-version", "1.34.0"] });
    let output = helm.args(["--set", values]).output().expect("helm starts");
    let [out, errors] =
        [output.stdout, output.stderr].map(|text| String::from_utf8_lossy(&text).into_owned());
    if output.status.success() { Ok(out) } else { Err(errors + &out) }
}

/// The rendered objects of one kind.
fn objects<'a>(rendered: &'a str, kind: &str) -> Vec<&'a str> {
    rendered.split("\n---\n").filter(|object| object.contains(&format!("\nkind: {kind}\n"))).collect()
}

/// The value of the first line with this key.
fn field<'a>(object: &'a str, key: &str) -> &'a str {
    object.lines().find_map(|line| line.trim().strip_prefix(key)?.strip_prefix(": ")).expect(key)
}

#[test]
fn chart_passes_lint_and_renders_deterministically() {
    let Some(program) = crate::tool("helm") else { return };
    for values in ["", "mode=mirror", "persistence.enabled=false", EVERYTHING, GOSSIP, "uninstall=true"] {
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
    let table: [(&str, &[&str], &[&str]); 19] = [
        (
            "node.podLabels.a=b,seed.podLabels.c=d,image.nodeTag=1@sha256:2",
            &["        a: b", "        c: d", "d7y:1@sha256:2"],
            &[],
        ),
        // A parent chart sets `enabled` for its condition.
        ("enabled=true", &["resourceNames: [d7y-preheat]"], &[]),
        ("origin.parallelRanges.cache=false,node.peer.labels.gpu=a100", &["parallelRanges", "a100"], &[]),
        ("node.peer.hub.endpoint=https://hub", &["requiresRepublish: true", "https://hub"], &["hubEndpoint"]),
        (GOSSIP, &["--gossip-secrets=", "key: index.key"], &["StatefulSet", "Deployment", "d7y-manager"]),
        (
            "gossip.enabled=true,gossip.layerTrust=listed,mode=mirror",
            &["d7y-gossip.d7y.svc:4007"],
            &["key: index.key", "d7y-manager"],
        ),
        ("", &["kind: PodDisruptionBudget", "volumeClaimTemplates", "type: Recreate", "hostPID"], &optional),
        (EVERYTHING, &optional, &["type: Recreate", "claimName", "[\"secrets\"],\"verbs\":[\"create\"]"]),
        // GKE needs the quota, and Argo CD does not pass the version that identifies GKE.
        ("", &["kind: ResourceQuota", "minReadySeconds", "resources: [pods], verbs: [watch]"], &[]),
        ("node.priorityClassName=,manager.pendingPods=null", &[], &["ResourceQuota", "verbs: [watch]"]),
        (
            "seed.priorityClassName=system-cluster-critical",
            &["-critical\",\"system-cluster-critical\"]"],
            &[],
        ),
        (
            "uninstall=true",
            &["\nkind: Job\n"],
            &["d7y-init", "APPLIED_WITHOUT_HOOKS", "PreDelete", "pre-delete"],
        ),
        (
            "node.peer.store.directory=/mnt/a,node.snapshotter.rootDirectory=/mnt/b",
            &["/mnt/a", "/mnt/b"],
            &[],
        ),
        ("mode=mirror,mirror.certsDirectory=/a:/b", &["path: \"/a\"", "path: \"/b\""], &["/etc/docker"]),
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

/// An agent that cannot start on a held node never removes the taint.
#[test]
fn agent_with_custom_tolerations_tolerates_the_startup_taints() {
    let Some(program) = crate::tool("helm") else { return };
    let rendered = helm(&program, "template d7y", "node.tolerations[0].key=gpu,warmUp.taint=own").unwrap();
    let [agent] = objects(&rendered, "DaemonSet")[..] else { panic!("expected one DaemonSet") };
    let tolerations = field(agent, "tolerations");
    assert!(tolerations.contains(r#"{"key":"gpu"}"#), "{tolerations}");
    for taint in ["own", "readiness.k8s.io/d7y", "startup-taint.cluster-autoscaler.kubernetes.io/d7y"] {
        let toleration = format!(r#"{{"key":"{taint}","operator":"Exists"}}"#);
        assert!(tolerations.contains(&toleration), "{tolerations} lacks {taint}");
    }
}

#[test]
fn volume_driver_requests_tokens_for_roles_and_pod_identity() {
    let Some(program) = crate::tool("helm") else { return };
    let rendered = helm(&program, "template d7y", "").unwrap();
    let [driver] = objects(&rendered, "CSIDriver")[..] else { panic!("expected one CSIDriver") };
    let (_, requests) = driver.split_once("\n  tokenRequests:\n").expect("the driver requests tokens");
    for audience in ["sts.amazonaws.com", "pods.eks.amazonaws.com"] {
        assert!(requests.contains(&format!("- {{audience: {audience},")), "{requests} lacks {audience}");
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

/// A sidecar keeps a hook's Job from finishing, and a strict mesh refuses the nodes' daemons.
#[test]
fn pods_stay_out_of_service_meshes_unless_asked() {
    let Some(program) = crate::tool("helm") else { return };
    let rendered = helm(&program, "template d7y", EVERYTHING).unwrap();
    let workloads = ["Deployment", "StatefulSet", "DaemonSet", "Job"].map(|kind| objects(&rendered, kind));
    for workload in workloads.concat() {
        for text in [r#""sidecar.istio.io/inject":"false""#, r#""linkerd.io/inject":"disabled""#] {
            assert!(workload.contains(text), "{} lacks {text}", field(workload, "name"));
        }
    }
    let asked = helm(&program, "template d7y", r"manager.podAnnotations.linkerd\.io/inject=enabled").unwrap();
    assert_eq!(asked.matches(r#""linkerd.io/inject":"enabled""#).count(), 1);
}

/// The agent tolerates all taints, and a pod that stays pending would hold up every rollout.
#[test]
fn agents_avoid_nodes_that_are_no_machines() {
    let Some(program) = crate::tool("helm") else { return };
    let rendered = helm(&program, "template d7y --show-only templates/node.yaml", "").unwrap();
    for value in ["fargate", "virtual-kubelet"] {
        assert!(rendered.contains(&format!("operator: NotIn, values: [{value}]")), "{value}");
    }
}

#[test]
fn rendered_uninstall_job_runs_only_as_a_hook() {
    let Some(program) = crate::tool("helm") else { return };
    let rendered = helm(&program, "template d7y", "").unwrap();
    let find = |kind, text| objects(&rendered, kind).into_iter().find(|one| one.contains(text)).expect(text);
    let (job, guard) = (find("Job", "d7y-uninstall"), find("ConfigMap", "name: d7y-applied"));
    assert_eq!([job, guard].map(|object| field(object, "argocd.argoproj.io/hook")), ["PreDelete", "Skip"]);
    assert!(job.contains("{name: d7y-applied, key: rendered") && guard.contains("data: {rendered:"));
    assert!(rendered.find(guard) < rendered.find(job), "kubectl creates objects in their order");
}

#[test]
fn rendered_jobs_survive_no_hooks_and_are_renamed_when_they_change() {
    let Some(program) = crate::tool("helm") else { return };
    let names = |values: &str| -> Vec<_> {
        let rendered = helm(&program, "template d7y --no-hooks", &format!("{EVERYTHING},{values}")).unwrap();
        let jobs = objects(&rendered, "Job");
        let phases: Vec<_> = jobs.iter().map(|job| field(job, "argocd.argoproj.io/hook")).collect();
        assert_eq!(phases, ["PreSync"]);
        jobs.iter().map(|job| field(job, "name").to_owned()).collect()
    };
    let (before, after) = (names("image.tag=1"), names("image.tag=2"));
    assert!(before.iter().all(|name| !after.contains(name)), "{before:?} {after:?}");
    assert_eq!(before, names("image.tag=1,node.parallel=9"));
}

#[test]
fn usual_values_reach_their_objects() {
    let Some(program) = crate::tool("helm") else { return };
    let terms = "node.affinity.nodeAffinity.requiredDuringSchedulingIgnoredDuringExecution.nodeSelectorTerms";
    let affinity = format!(
        "{terms}[0].matchExpressions[0].key=a,{terms}[0].matchExpressions[0].operator=Exists,\
         {terms}[1].matchExpressions[0].key=b,{terms}[1].matchExpressions[0].operator=DoesNotExist"
    );
    let ingress = "manager.ingress.enabled=true,manager.ingress.host=d7y.example";
    let plaintext = format!("{ingress},manager.config.rest.plaintext=true");
    // `--reuse-values` leaves out the defaults of newer keys.
    let absent = "follow=null,commonLabels=null,manager.service=null,manager.ingress=null,node.affinity=null,\
        node.serviceAccount=null,monitoring.interval=null,monitoring.serviceMonitor=true";
    for (values, kind, text, count) in [
        (affinity.as_str(), "DaemonSet", "values: [fargate]", 2),
        (affinity.as_str(), "ConfigMap", "kubernetes.io/os,a||kubernetes.io/os,!b", 1),
        ("commonLabels.team=a", "DaemonSet", "team: a", 2),
        ("commonLabels.team=a", "Deployment", "team: a", 2),
        (r"commonLabels.app\.kubernetes\.io/name=other", "Deployment", "name: other", 0),
        ("seed.serviceAccount.annotations.role=a", "ServiceAccount", r#""role":"a""#, 1),
        ("manager.service.type=NodePort", "Service", "type: NodePort", 1),
        ("monitoring.serviceMonitor=true,monitoring.interval=15s", "ServiceMonitor", "interval: 15s", 2),
        (ingress, "Ingress", r#"backend-protocol":"HTTPS""#, 2),
        (ingress, "Ingress", "service: {name: d7y-manager, port: {name: https}}", 1),
        (ingress, "Service", "{name: https, port: 8080, appProtocol: https}", 1),
        (plaintext.as_str(), "Service", "appProtocol: http}", 1),
        (absent, "ConfigMap", r#"follow.json: "[]""#, 1),
        ("", "DaemonSet", "[::]:4004", 1),
        ("node.snapshotter.metrics.listen=0.0.0.0:4104", "DaemonSet", "containerPort: 4104", 1),
        ("node.snapshotter.metrics.listen=127.0.0.1:4004", "Service", "4004", 0),
        ("mode=mirror", "Service", "4004", 0),
    ] {
        let rendered = helm(&program, "template d7y", values).unwrap();
        assert_eq!(objects(&rendered, kind).concat().matches(text).count(), count, "{values}: {text}");
    }
}

#[test]
fn the_warm_up_list_reaches_the_manager_without_replacing_its_pod() {
    let Some(program) = crate::tool("helm") else { return };
    let [none, two] = ["", "warmUp.images={nginx,[::1]:5000/team/a__b:1.2},follow={app:v*}"]
        .map(|values| helm(&program, "template d7y", values).unwrap());
    assert!(two.contains(r#"warm-up.txt: "nginx\n[::1]:5000/team/a__b:1.2""#), "{two}");
    assert!(two.contains(r#"follow.json: "[\"app:v*\"]""#), "{two}");
    assert_eq!(objects(&none, "Deployment"), objects(&two, "Deployment"));
}

#[test]
fn fixed_label_follows_only_the_values_that_cannot_change() {
    let Some(program) = crate::tool("helm") else { return };
    let label = |values| field(&helm(&program, "template d7y", values).unwrap(), "d7y.io/fixed").to_owned();
    // Installed clusters hold this value. With another, their API servers would refuse every upgrade.
    for values in ["", EVERYTHING, "seed.volumeSize=51200Mi,image.tag=2", "uninstall=true"] {
        assert_eq!(label(values), "\"4a2ea89cc8456baa\"", "{values}");
    }
    let changes = [
        "",
        "mode=mirror",
        GOSSIP,
        "gossip.enabled=true,gossip.layerTrust=listed",
        "persistence.enabled=false",
        "persistence.storageClass=fast",
        "seed.volumeSize=500Gi",
        "manager.volumeSize=1Gi",
    ];
    assert_eq!(std::collections::HashSet::from(changes.map(label)).len(), changes.len());
}

#[test]
fn only_data_without_a_volume_keeps_a_node_from_draining() {
    let Some(program) = crate::tool("helm") else { return };
    let count = |values, text| helm(&program, "template d7y", values).unwrap().matches(text).count();
    assert_eq!(["", EVERYTHING].map(|values| count(values, "emptyDir")), [0, 0]);
    // The manager's database and the seed's cache. The autoscaler may drop only the cache.
    assert_eq!(["emptyDir", "safe-to-evict"].map(|text| count("persistence.enabled=false", text)), [2, 1]);
}

#[test]
fn settings_that_name_a_default_directory_get_a_volume_there() {
    let Some(program) = crate::tool("helm") else { return };
    let state = "scheduler.config.cluster.stateFile=/var/lib/d7y/cluster.json";
    let own = "scheduler.extraVolumes[0].name=own,scheduler.extraVolumes[0].emptyDir.medium=Memory,\
        scheduler.extraVolumeMounts[0].name=own,scheduler.extraVolumeMounts[0].mountPath=/var/lib/d7y";
    let variable = "scheduler.extraEnv[0].name=D7Y_SCHEDULER__CLUSTER__STATE_FILE,\
        scheduler.extraEnv[0].value=/var/lib/d7y/cluster.json";
    let none = "scheduler.extraVolumes=null,scheduler.extraVolumeMounts=null";
    let directory = "manager.config.directory=/var/lib/d7y/manager";
    for (daemon, values, path, empty_dirs) in [
        ("scheduler", state, "/var/lib/d7y", 1),
        ("scheduler", &format!("{state},{none}"), "/var/lib/d7y", 1),
        ("scheduler", variable, "/var/lib/d7y", 1),
        ("scheduler", &format!("{state},{own}"), "/var/lib/d7y", 1),
        ("scheduler", "scheduler.config.cluster.stateFile=/run/d7y/cluster.json", "/run/d7y", 1),
        ("manager", &format!("{directory},manager.database.existingSecret=database"), "/var/lib/d7y", 1),
        ("manager", directory, "/var/lib/d7y", 0),
        ("seed", "seed.config.store.directory=/var/lib/d7y/store", "/var/lib/d7y", 0),
    ] {
        let command = format!("template d7y --show-only templates/{daemon}.yaml");
        let rendered = helm(&program, &command, values).unwrap();
        assert_eq!(rendered.matches(&format!(r#""mountPath":"{path}""#)).count(), 1, "{values}");
        assert_eq!(rendered.matches(r#""emptyDir""#).count(), empty_dirs, "{values}");
    }
}

#[test]
fn node_cidrs_do_not_lock_the_nodes_out_under_cilium() {
    let Some(program) = crate::tool("helm") else { return };
    let [dataplane, cilium] = ["", ",cilium.io/v2/CiliumNetworkPolicy"]
        .map(|kind| format!("template d7y --api-versions cilium.io/v2{kind}"));
    let count =
        |command, values| helm(&program, command, values).map(|all| all.matches("remote-node").count());
    assert_eq!(count(&cilium, EVERYTHING), Ok(3));
    assert_eq!(count("template d7y", EVERYTHING), Ok(0));
    assert_eq!(count(&dataplane, "networkPolicy.enabled=true"), Ok(0));
    assert!(count(&dataplane, EVERYTHING).unwrap_err().contains("networkPolicy.nodeCIDRs"));
}

/// Helm prints a line about each symbolic link, and Flux drops them from a Git repository.
#[test]
fn chart_has_no_symbolic_link() {
    let found = Command::new("find").current_dir(ROOT).args(["deploy/helm", "-type", "l"]).output().unwrap();
    assert!(found.status.success() && found.stdout.is_empty(), "{found:?}");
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
        ("gossip.enabled=true,gossip.layerTrust=listed,follow={a}", "follow"),
        ("follow={registry.example/*:1}", "/follow/0"),
        ("follow[0].name=a", "/follow/0"),
        ("manager.ingress.enabled=true", "manager.ingress.host"),
        ("seeds.replicas=2", "'seeds'"),
        ("seed.replicas=0", "/seed/replicas"),
        ("scheduler.replicas=9", "/scheduler/replicas"),
        ("seed.volumeSize=50GiB", "/seed/volumeSize"),
        ("node.parallel=many", "/node/parallel"),
        ("warmUp.images={registry.example/App:1}", "is not the name of an image"),
        ("warmUp.timeout=10", "/warmUp/timeout"),
        ("manager.replicas=2", "manager.database.existingSecret"),
        ("node.endpoints.proxy=true", "node.endpoints.proxy"),
        ("node.endpoints.s3=true", "node.endpoints.s3"),
        ("mode=mirror,node.configSecret=peer", "node.configSecret"),
        ("mode=mirror,node.peer.store.directory=/mnt/a", "node.peer.store.directory"),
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
fn alerts_fire_for_the_first_fault_and_end_after_it() {
    let read = |path| std::fs::read_to_string(Path::new(ROOT).join(path)).unwrap();
    let (rules, tested) = (read("deploy/helm/files/alerts.yaml"), read("tests/kubernetes/alerts.yaml"));
    for alert in rules.lines().filter_map(|line| line.trim().strip_prefix("- alert: ")) {
        assert!(tested.contains(&format!("alertname=\"{alert}\"")), "{alert} has no case");
    }
    let promtool = d7y_skip::tools().join("prometheus/usr/bin/promtool");
    if !promtool.exists() {
        return d7y_skip::test("Debian's prometheus");
    }
    let cases = Path::new(ROOT).join("tests/kubernetes/alerts.yaml");
    let output = Command::new(promtool).args(["test", "rules"]).arg(cases).output().expect("promtool starts");
    assert!(output.status.success(), "{output:?}");
}
