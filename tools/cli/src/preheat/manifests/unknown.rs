//! Finds the parts of a pod that may restrict its nodes in a way that the gate cannot evaluate.
//!
//! The lists name what is harmless, so a field that Kubernetes adds later counts as a restriction.

use std::collections::BTreeSet;

use serde_json::Value;

use super::needs::is_plain;
use super::pods::{CONTAINER_LISTS, fields, is_true, items, shown};

/// The fields of a pod spec that do not restrict its nodes, or that `selectors` and `needs` evaluate.
const KNOWN_FIELDS: &str = "activeDeadlineSeconds automountServiceAccountToken dnsConfig dnsPolicy enableServiceLinks hostAliases hostIPC \
    hostNetwork hostPID hostUsers hostname hostnameOverride imagePullSecrets nodeName nodeSelector os overhead preemptionPolicy priority \
    priorityClassName readinessGates resources restartPolicy runtimeClassName securityContext serviceAccount serviceAccountName \
    setHostnameAsFQDN shareProcessNamespace subdomain terminationGracePeriodSeconds";
/// The fields of a volume that the scheduler ignores.
const KNOWN_VOLUMES: &str = "name configMap csi downwardAPI emptyDir hostPath image nfs projected secret";

/// Returns names such as `podAffinity`. `spec` is a pod spec in `object`.
pub fn rules(object: &Value, spec: &Value, is_built_in: bool) -> BTreeSet<String> {
    if !is_built_in && !std::ptr::eq(spec, &object["spec"]["template"]["spec"]) {
        return ["operator".to_owned()].into();
    }
    let has = |list: &str, name: &str| list.split(' ').any(|it| it == name);
    let takes_port = |it: &Value| {
        is_true(&spec["hostNetwork"]) || (!it["hostPort"].is_null() && shown(&it["hostPort"]) != "0")
    };
    let mut unknown =
        Vec::from_iter(items(&object["spec"]["volumeClaimTemplates"]).map(|_| "volumeClaimTemplates"));
    for (name, value) in fields(spec) {
        match name {
            "affinity" => {
                unknown.extend(fields(value).filter(|(kind, rules)| restricts(kind, rules)).map(|it| it.0))
            }
            "volumes" => unknown
                .extend(items(value).flat_map(fields).map(|it| it.0).filter(|it| !has(KNOWN_VOLUMES, it))),
            "schedulerName" if *value == "default-scheduler" => {}
            "tolerations" if items(value).all(is_plain) => {}
            "topologySpreadConstraints"
                if items(value).all(|it| it["whenUnsatisfiable"] == "ScheduleAnyway") => {}
            _ if CONTAINER_LISTS.contains(&name) => unknown.extend(
                items(value).flat_map(|it| items(&it["ports"])).any(takes_port).then_some("hostPort"),
            ),
            _ => unknown.extend(Some(name).filter(|name| !has(KNOWN_FIELDS, name))),
        }
    }
    unknown.into_iter().map(|name| shown(&name.into())).collect()
}

/// A preference excludes no node, and `selectors` evaluates the required node affinity.
fn restricts(kind: &str, rules: &Value) -> bool {
    fields(rules).any(|(rule, _)| {
        rule != "preferredDuringSchedulingIgnoredDuringExecution"
            && (kind, rule) != ("nodeAffinity", "requiredDuringSchedulingIgnoredDuringExecution")
    })
}
