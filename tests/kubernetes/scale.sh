#!/bin/bash
# Measures the time from `kubectl scale` until a new pod is Ready on a node that lacks an image which the cluster has, first with overlayfs
# and then with d7y. A pod is Ready when COMMAND has ended in it. Page caches are warm, and all hosts share this machine's cores.
#
#   BIN=target/release XTASK=$PWD/target/debug/xtask bash tests/kubernetes/scale.sh oci:/ABSOLUTE/LAYOUT:TAG COMMAND...
#
# The image needs `sleep` and `grep`. RATE is the node's download link (500mbit), and ROUNDS the number of starts on each side (3).
[ $# -ge 2 ] || { sed -n '2,7s/^# \?//p' "$0" >&2 && exit 2; }
export NODES="n1 n2" DISK=${DISK:-30G}
# shellcheck source=steps.sh
source "$(dirname "$0")/steps.sh"
RATE=${RATE:-500mbit} ROUNDS=${ROUNDS:-3}
COMMAND=$(jq -cn '$ARGS.positional' --args -- "${@:2}")

on_ctr() { cluster on "$1" ctr -n k8s.io "${@:2}"; }

received() { ip -j -s link show n2 | jq '.[0].stats64.tx.bytes'; }

store_bytes() { metrics n2 | awk '$1 == "d7y_peer_store_bytes" { printf "%.0f\n", $2 }'; }

await_replicas() { kubectl wait --for "jsonpath={.status.readyReplicas}=$1" deployment/app --timeout "${TIMEOUT}s" >/dev/null; }

# Runs the first replica on n1.
start_first() {
    kubectl cordon n2 >/dev/null
    kubectl apply -f - >/dev/null <<END
apiVersion: apps/v1
kind: Deployment
metadata: {name: app}
spec:
  replicas: 1
  selector: {matchLabels: {app: app}}
  template:
    metadata: {labels: {app: app}}
    spec:
      terminationGracePeriodSeconds: 0
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - {topologyKey: kubernetes.io/hostname, labelSelector: {matchLabels: {app: app}}}
      containers:
        - {name: app, image: "registry.test/app:1", command: [sleep, inf], lifecycle: {postStart: {exec: {command: $COMMAND}}}}
END
    await_replicas 1
    kubectl uncordon n2 >/dev/null
}

has_no_app() { ! on_ctr "$1" containers ls | grep -F registry.test/app; }

# remove_image NODE: containerd knows the image by its tag, its digest and its id.
remove_image() {
    local digest
    await has_no_app "$1"
    digest=$(skopeo inspect --raw docker://registry.test/app:1 | sha256sum | cut -c-64)
    on_ctr "$1" images ls | awk -v digest="sha256:$digest" '$3 == digest { print $1 }' | xargs -r cluster on "$1" ctr -n k8s.io images rm --sync >/dev/null
}

store_is_back() { is "$(store_bytes)" -le "$(($1 + (1 << 20)))"; }

# has_whole_layers NODE: the node's peer has finished its background downloads.
has_whole_layers() {
    cluster on "$1" d7y task ls -o json | jq -e 'map(select(.kind == "layer")) | length > 0 and all(.piecesPresent == .pieces)'
}

# measure NAME: writes one line of milliseconds per round to the file NAME.
measure() {
    local round began before stored=
    [ "$1" = overlayfs ] || stored=$(store_bytes)
    for round in $(seq "$ROUNDS"); do
        before=$(received) began=$(date +%s%3N)
        kubectl scale deployment/app --replicas 2 >/dev/null
        await_replicas 2
        echo $(($(date +%s%3N) - began)) >>"$1"
        step "$1, round $round: $(tail -n 1 "$1") ms, $((($(received) - before) / 1000000)) MB received"
        is "$(layers app | awk '/lowerdir=\/run\/d7y\// { lazy++ } END { print lazy + 0 }')" = "$([ "$1" = d7y ] && echo 2 || echo 0)"
        kubectl annotate "$(kubectl get pods -l app=app --field-selector spec.nodeName=n2 -o name)" controller.kubernetes.io/pod-deletion-cost=-1 >/dev/null
        kubectl scale deployment/app --replicas 1 >/dev/null
        await_replicas 1
        remove_image n2
        [ -z "$stored" ] || await store_is_back "$stored"
    done
}

median() { sort -n "$1" | sed -n "$(((ROUNDS + 1) / 2))p"; }

step "Push the images"
skopeo copy -q --insecure-policy --dest-creds alice:secret "$1" docker://registry.test/app:1
publish
# This keeps the pause image on both nodes.
deploy idle busybox

tc qdisc replace dev n2 root tbf rate "$RATE" burst 256kb latency 20ms
start_first
measure overlayfs
kubectl delete deployment app >/dev/null
remove_image n1

step "Install d7y, with the seed on n1"
kubectl cordon n2 >/dev/null
release install
rolled_out
await_swarm n1 n2
kubectl delete deployment idle >/dev/null
kubectl uncordon n2 >/dev/null
deploy idle-lazy busybox
start_first
# A lazy pod is Ready before its node has the whole image.
await has_whole_layers n1
measure d7y

awk -v plain="$(median overlayfs)" -v lazy="$(median d7y)" -v rate="$RATE" \
    'BEGIN {
        printf "kubectl scale until Ready at %s, medians: overlayfs %.2f s, d7y %.2f s, ratio %.2f\n", rate, plain / 1000, lazy / 1000, lazy / plain
        printf "The target, a ratio of at most 0.3, is %s.\n", (lazy / plain <= 0.3 ? "met" : "MISSED")
    }'
