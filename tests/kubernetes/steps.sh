# shellcheck shell=bash
# Steps and checks that the chart's scenarios share. A scenario sources this file first, and then runs in a new cluster.
set -Eeuo pipefail
HERE=$(dirname "$(realpath "${BASH_SOURCE[0]}")")
[ -n "${LAB:-}" ] || exec "$HERE/cluster.sh" run bash "$(realpath "$0")" "$@"

# No step asserts a time. This deadline, in seconds, only ends a scenario that is stuck.
export TIMEOUT=${TIMEOUT:-600}
CHART=$LAB/d7y.tgz
IMAGE_TAG=$(sed -n 's/^appVersion: //p' "$HERE/../../deploy/helm/Chart.yaml")
DATA_BYTES=$((8 << 20))
export STARTUP_TAINT=startup-taint.cluster-autoscaler.kubernetes.io/d7y
cd "$LAB"
trap 'echo "FAILED at ${BASH_SOURCE[0]##*/}:$LINENO (from ${BASH_LINENO[*]}): $BASH_COMMAND" >&2' ERR
trap '[ $? = 0 ] || kubectl -n d7y logs --prefix --all-containers --ignore-errors --tail 30 -l app.kubernetes.io/name=d7y | sed /sea_orm/d >&2' EXIT

step() { printf '%4d s  %s\n' "$SECONDS" "$*"; }

is() { test "$@" || { echo "expected: $*" >&2 && return 1; }; }

# has PATTERN COMMAND...: the command succeeds and prints a line that matches.
has() {
    local output
    output=$("${@:2}" 2>&1) && grep -qE -- "$1" <<<"$output" && return
    echo "expected $1 from ${*:2}: $output" >&2
    return 1
}

# fails PATTERN COMMAND...: the command fails and prints a line that matches.
fails() {
    local output
    ! output=$("${@:2}" 2>&1) && grep -qE -- "$1" <<<"$output" && return
    echo "expected a failure with $1 from ${*:2}: $output" >&2
    return 1
}

# Like `cluster await`, but also for shell functions.
await() {
    local deadline=$((SECONDS + TIMEOUT)) output
    until output=$("$@" 2>&1); do
        [ "$SECONDS" -lt "$deadline" ] || { echo "timed out waiting for $*: $output" >&2 && return 1; }
        sleep 1
    done
}

# Pushes d7y's image, and packages the chart with that image as its default, as the guide describes.
publish() { publish_from "$HERE/../.." "$BIN" "$IMAGE_TAG"; }

# publish_from CHECKOUT PROGRAMS TAG
publish_from() {
    cluster image "$3" "$2"
    rm -rf chart
    cp -rL "$1/deploy/helm" chart
    sed -i 's|localhost/d7y|registry.test/d7y|' chart/values.yaml
    helm package chart --app-version "$3" --destination packaged >/dev/null
    mv packaged/*.tgz "$CHART"
}

# release install|upgrade [FLAG...]
# Without a StorageClass, an installation has no volumes unless a flag says otherwise.
release() {
    local volumes=()
    [[ $1 != install || $* == *persistence* || $(kubectl get storageclass -o name) ]] || volumes=(--set persistence.enabled=false)
    helm "$1" d7y "$CHART" -n d7y --create-namespace --timeout "${TIMEOUT}s" "${volumes[@]}" "${@:2}" >"$LAB/log/helm"
}

rolled_out() {
    local workload
    for workload in deployment/d7y-manager statefulset/d7y-{scheduler,seed} daemonset/d7y-node; do
        kubectl -n d7y rollout status "$workload" --timeout "${TIMEOUT}s" >/dev/null
    done
    # A kubelet that restarts may show its pods as Ready for a moment.
    await has '^(Ready *)*$' kubectl get nodes -o "jsonpath={.items[*].status.conditions[?(@.type=='D7yReady')].reason}"
}

uninstall() {
    helm uninstall d7y -n d7y --timeout "${TIMEOUT}s" >"$LAB/log/helm"
    await has '^No resources found' kubectl -n d7y get pods
}

# occupy NODE PORT: makes a daemon's start fail, until the unit `occupy` is stopped.
occupy() {
    cluster on "$1" systemd-run --quiet --collect --unit occupy busybox httpd -f -p "$2"
    await has ":$2 " cluster on "$1" ss -ltn
}

# condition NODE FIELD: prints a field of the agent's condition.
condition() { kubectl get node "$1" -o "jsonpath={.status.conditions[?(@.type=='D7yReady')].$2}"; }

await_state() { await has "^$2\$" condition "$1" reason; }

taints() { kubectl get node "$1" -o 'jsonpath=taints:{.spec.taints}'; }

# starts NODE UNIT: prints how often the unit has started since the node's boot.
starts() { cluster on "$1" journalctl --no-pager -o cat -b -u "$2" | grep -c "^Started $2"; }

metrics() { curl -sSf --max-time 60 "http://$(cluster address "$1"):4002/metrics"; }

# Waits until the nodes' peers and one seed have a scheduler. A pull before that would go to the registry.
await_swarm() {
    local node
    await has '^d7y_manager_members\{kind="seed"\} 1' pod_metrics manager 8001
    await has '^d7y_scheduler_peers\{role="seed"\} 1' pod_metrics scheduler 8000
    for node; do await has '^d7y_peer_scheduler_connected 1' metrics "$node"; done
}

# pod_metrics COMPONENT PORT
pod_metrics() {
    local address
    address=$(kubectl -n d7y get pods -l "app.kubernetes.io/component=$1" -o 'jsonpath={.items[0].status.podIP}')
    [[ $address != *:* ]] || address="[$address]"
    curl -sSf --max-time 60 "http://$address:$2/metrics"
}

in_manager() { kubectl -n d7y exec -i deployment/d7y-manager -- "$@"; }

# make_image NAME: pushes registry.test/NAME:1, which is busybox and a random file /data.
make_image() {
    mkdir -p "images/$1"
    head -c "$DATA_BYTES" /dev/urandom >"images/$1/data"
    cp -a base/. "images/$1"
    cluster push "$1:1" "images/$1"
}

# reads_data IMAGE COMMAND...: the container in which COMMAND runs its further arguments reads the image's /data correctly.
# The exit status carries the result, because nerdctl can lose the last output of a process that exits.
reads_data() { "${@:2}" sh -c "sha256sum /data | grep '^$(sha256sum <"images/$1/data" | cut -c-64) '"; }

# untag NAME: deletes the repository from the registry.
untag() { rm -r "registry/docker/registry/v2/repositories/$1"; }

# deploy NAME IMAGE [REPLICAS]: runs registry.test/IMAGE:1 on that many different nodes.
deploy() {
    kubectl apply -f - >/dev/null <<END
apiVersion: apps/v1
kind: Deployment
metadata: {name: $1}
spec:
  replicas: ${3:-2}
  selector: {matchLabels: {app: $1}}
  template:
    metadata: {labels: {app: $1}}
    spec:
      terminationGracePeriodSeconds: 0
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - {topologyKey: kubernetes.io/hostname, labelSelector: {matchLabels: {app: $1}}}
      containers: [{name: app, image: "registry.test/$2:1", command: [sleep, inf]}]
END
    kubectl rollout status "deployment/$1" --timeout "${TIMEOUT}s" >/dev/null
}

# run_on_node NAME IMAGE FIELDS: creates one pod of registry.test/IMAGE:1, whose spec has these further fields of JSON.
run_on_node() {
    kubectl run "$1" --image "registry.test/$2:1" --labels "app=$1" --overrides "{\"spec\": {$3, \"terminationGracePeriodSeconds\": 0}}" \
        --command -- sleep inf >/dev/null
}

# reads NAME IMAGE: every pod of the Deployment reads the right /data.
reads() {
    local pods pod expected
    pods=$(kubectl get pods -l "app=$1" -o name)
    expected=$(sha256sum <"images/$2/data")
    is -n "$pods"
    # The kubelet may just have been restarted.
    for pod in $pods; do await has "^${expected%% *} " kubectl exec "$pod" -- sha256sum /data; done
}

# Prints the ids of a Deployment's containers, which change if one is restarted.
containers() { kubectl get pods -l "app=$1" -o 'jsonpath={.items[*].status.containerStatuses[*].containerID}'; }

# layers NAME: prints the root mount of each pod of the Deployment, which names its snapshotter's directories.
layers() {
    local pod
    for pod in $(kubectl get pods -l "app=$1" -o name); do kubectl exec "$pod" -- grep ' / overlay ' /proc/mounts; done
}

# served_once IMAGE: the registry has sent the image's layer completely, and only once.
served_once() {
    local layer served
    layer=$(skopeo inspect --raw "docker://registry.test/$1:1" | python3 -c 'import json, sys; print(json.load(sys.stdin)["layers"][0]["size"])')
    served=$(cluster served "$1")
    echo "        the registry sent $served bytes for a layer of $layer bytes"
    is "$served" -ge "$layer" -a "$served" -le "$((layer * 105 / 100))"
}

# is_clean NODE: the node answers, and has nothing of d7y outside an installed package.
is_clean() {
    # shellcheck disable=SC2016 # The node's shell expands the patterns.
    is "$(cluster on "$1" bash -c 'ls -d /{etc,run,var/lib}/d7y /usr/local/bin/d7y* /etc/systemd/system/{d7y*,*.service.d/d7y.conf} \
            /run/systemd/system.control/*d7y* /etc/tmpfiles.d/d7y.conf /var/lib/containerd/io.containerd.snapshotter.v1.d7y
        [ -e /usr/bin/d7y ] || ls /usr/lib/tmpfiles.d/d7y.conf
        grep -l d7y /etc/containerd/config.toml /var/lib/kubelet/config.yaml
        grep -E "/(run|var/lib)/d7y[/ ]" /proc/mounts
        echo checked' 2>/dev/null)" = checked
}

# retire NODE: removes the machine, its Node and its pods.
retire() {
    cluster off "$1"
    kubectl delete node "$1" >/dev/null
    kubectl delete pods -A --force --field-selector "spec.nodeName=$1" &>/dev/null
    rm -r "${LAB:?}/$1"
}

# The EKS nodes that boot from now on install n1's programs before containerd starts.
install_in_user_data() {
    cluster on n1 cp /usr/local/bin/d7y{,-peer,-snapshotter} /share/
    printf '#!/bin/sh\n/share/d7y setup node --standalone\n' >share/user-data
    chmod +x share/user-data
}

# shape NODE RATE: limits what the node receives.
shape() { tc qdisc replace dev "$1" root tbf rate "$2" burst 256kb latency 50ms; }
