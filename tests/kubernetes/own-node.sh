# shellcheck shell=bash
# Checks the admission policy of the agents, on a cluster with the nodes n1 and n2.

# try_patch NODE[/status] PATCH: asks whether the API server would accept the patch with $token. kubectl would need to read nodes/status.
try_patch() {
    curl -sS --max-time 60 -X PATCH -H "Authorization: Bearer $token" -H 'Content-Type: application/strategic-merge-patch+json' -d "$2" \
        -w '\nstatus %{http_code}\n' "$server/api/v1/nodes/$1?dryRun=All"
}

agent_changes_only_its_own_keys() {
    local server pod token expected path patch
    local closed='"key": "status-taint.cluster-autoscaler.kubernetes.io/d7y-unavailable"' team='{"key": "team", "effect": "PreferNoSchedule"}'
    server=$(kubectl config view -o 'jsonpath={.clusters[0].cluster.server}')
    token=$(kubectl -n d7y create token d7y-node)
    await has 'only the Node on which' try_patch n1 '{"metadata": {"labels": {"d7y.io/installed": null}}}'

    pod=$(kubectl -n d7y get pods -l app.kubernetes.io/component=node --field-selector spec.nodeName=n1 -o 'jsonpath={.items[0].metadata.name}')
    token=$(kubectl -n d7y create token d7y-node --bound-object-kind Pod --bound-object-name "$pod")
    kubectl taint node n1 {team,"$STARTUP_TAINT",readiness.k8s.io/d7y}:PreferNoSchedule >/dev/null
    while IFS='|' read -r expected path patch; do await has "$expected" try_patch "$path" "$patch"; done <<END
^status 200|n1|{"metadata": {"labels": {"d7y.io/installed": null}, "annotations": {"d7y.io/revision": "other"}}}
^status 200|n1|{"spec": {"taints": [$team, {$closed, "effect": "NoSchedule"}]}}
^status 200|n1/status|{"status": {"conditions": [{"type": "D7yReady", "status": "False"}]}}
only the Node on which|n2|{"metadata": {"labels": {"d7y.io/installed": null}}}
only the Node on which|n2/status|{"status": {"conditions": [{"type": "D7yReady", "status": "False"}]}}
no labels except|n1|{"metadata": {"labels": {"pool": "gpu"}}}
no labels except|n1|{"metadata": {"labels": null}}
no labels except|n1/status|{"metadata": {"labels": {"kubernetes.io/hostname": "n2"}}}
no annotations except|n1|{"metadata": {"annotations": {"team": "a"}}}
no taints except|n1|{"spec": {"taints": null}}
no taints except|n1|{"spec": {"taints": [$team, {"key": "other", "effect": "NoSchedule"}]}}
no taints except|n1|{"spec": {"taints": [$team, {$closed, "effect": "NoExecute"}]}}
no conditions except|n1/status|{"status": {"conditions": [{"type": "Ready", "status": "False"}]}}
no conditions except|n1/status|{"status": {"conditions": null}}
Node's metadata|n1|{"metadata": {"finalizers": ["example.com/keep"]}}
Node's spec|n1|{"spec": {"unschedulable": true}}
Node's status|n1/status|{"status": {"allocatable": {"cpu": "999"}}}
END
    kubectl patch node n1 -p '{"spec": {"taints": null}}' >/dev/null
}
