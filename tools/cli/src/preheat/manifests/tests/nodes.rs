//! The rules that choose a pod's nodes, and those that the gate cannot evaluate.

use super::*;

fn first(input: &str) -> Wanted {
    read_with(input, &[]).unwrap().items.remove(0)
}

#[test]
fn rules_are_unknown_unless_they_are_listed() {
    let affinity = |kind: &str, rule: &str| {
        pod(&format!("affinity: {{{kind}: {{{rule}DuringSchedulingIgnoredDuringExecution: [{{a: b}}]}}}}"))
    };
    let port = |port: &str, fields: &str| {
        pod(&format!("initContainers: [{{image: r.io/a:1, ports: [{{{port}}}]}}], {fields}"))
    };
    let template = "template: {spec: {containers: [{image: r.io/a:1}]}}";
    for (input, expected) in [
        (
            pod(
                "serviceAccountName: a, priorityClassName: b, schedulerName: default-scheduler, resourceClaims: [], x: null",
            ),
            "",
        ),
        (pod("volumes: [{name: a, configMap: {name: a}}, {name: b, emptyDir: {}}]"), ""),
        (
            pod("volumes: [{name: a, persistentVolumeClaim: {claimName: a}}, {ephemeral: {a: b}}]"),
            "ephemeral persistentVolumeClaim",
        ),
        (affinity("podAntiAffinity", "preferred"), ""),
        (affinity("podAntiAffinity", "required"), "podAntiAffinity"),
        (affinity("podAffinity", "required"), "podAffinity"),
        (affinity("nodeAffinity", "future"), "nodeAffinity"),
        (pod("topologySpreadConstraints: [{whenUnsatisfiable: ScheduleAnyway}]"), ""),
        (pod("topologySpreadConstraints: [{whenUnsatisfiable: DoNotSchedule}]"), "topologySpreadConstraints"),
        (port("containerPort: 80, hostPort: 0", ""), ""),
        (port("hostPort: 80", ""), "hostPort"),
        (port("containerPort: 80", "hostNetwork: true"), "hostPort"),
        (pod("tolerations: [{key: a}, {operator: Exists}]"), ""),
        (pod("tolerations: [{key: a, operator: Gt, value: 1}]"), "tolerations"),
        (
            pod("schedulerName: volcano, resourceClaims: [{name: a}], future: 1"),
            "future resourceClaims schedulerName",
        ),
        (pod("runtimeClassName: known"), ""),
        (pod("runtimeClassName: other"), "RuntimeClass other"),
        (
            object("apps/v1", "StatefulSet", &format!("{{volumeClaimTemplates: [{{}}], {template}}}")),
            "volumeClaimTemplates",
        ),
        (object("argoproj.io/v1alpha1", "Rollout", &format!("{{{template}}}")), ""),
        (object("ray.io/v1", "RayCluster", &format!("{{head: {{{template}}}}}")), "operator"),
    ] {
        assert_eq!(Vec::from_iter(first(&input).unknown).join(" "), expected, "{input}");
    }
}

#[test]
fn a_runtime_class_adds_its_selector_tolerations_and_overhead() {
    let workload = pod("runtimeClassName: known, nodeSelector: {a: b}");
    assert_eq!(first(&workload).selector, "a=b,of=cluster");
    let class = "---\n{kind: RuntimeClass, metadata: {name: known}, overhead: {podFixed: {cpu: 250m}}, \
                 scheduling: {nodeSelector: {of: input}, tolerations: [{key: sandbox, operator: Exists}]}}";
    for (kind, tolerates) in [("Pod", true), ("DaemonSet", false)] {
        let found = first(&(workload.replace("Pod", kind) + class));
        let needs = found.pod.unwrap();
        assert_eq!(found.selector, "a=b,of=input");
        assert_eq!(
            (&needs["requests"], &needs["has_runtime_class"]),
            (&json!({ "cpu": 250 }), &json!(false))
        );
        assert_eq!(items(&needs["tolerations"]).any(|it| it["key"] == "sandbox"), tolerates, "{kind}");
    }
}

#[test]
fn requests_of_the_pod_replace_those_of_its_containers() {
    for (own, expected) in [
        ("", json!({ "cpu": 1000 })),
        ("requests: {cpu: 2}", json!({ "cpu": 2000 })),
        ("limits: {cpu: 3, memory: 4}", json!({ "cpu": 1000, "memory": 4000 })),
        ("limits: {memory: 4}, requests: {memory: 2}", json!({ "cpu": 1000, "memory": 2000 })),
    ] {
        let fields = format!(
            "initContainers: [{{image: r.io/a:1, resources: {{limits: {{cpu: 1}}}}}}], resources: {{{own}}}"
        );
        assert_eq!(first(&pod(&fields)).pod.unwrap()["requests"], expected, "{own}");
    }
}

#[test]
fn only_a_model_needs_d7y_on_every_node() {
    let Flags { args } = Flags::parse_from(["d7y", "-f", "-", "--allow-nodes-without-d7y"]);
    let found = read_with(model_pod("source: 'hf://a/b'"), &[]).unwrap();
    assert_eq!(
        Vec::from_iter(found.items.iter().map(|it| it.allows_nodes_without_d7y(&args))),
        [true, false]
    );
}
