#!/bin/bash
# The script of `cargo xtask bench boot`. A pod waits for a new EKS node with a link of 1 Gbit/s, and reads a tenth of an image of MB megabytes.
# Each boot prints its timeline, and then `result KIND PULL OUTPUT`: the seconds from the kubelet's start to the pod's pull and first output.
export NODES=n1 DISCARD=n1 DISK=24G
# shellcheck source=steps.sh
source "$(dirname "$0")/steps.sh"
LAYERS=4

# submit POD NODE
submit() {
    kubectl run "$1" --image registry.test/large:1 --labels "app=$1" --command \
        --overrides "{\"spec\": {\"nodeSelector\": {\"kubernetes.io/hostname\": \"$2\"}, \"terminationGracePeriodSeconds\": 0}}" \
        -- sh -c 'cat /read* >/dev/null && echo first output && sleep inf' >/dev/null
}

await_output() {
    kubectl wait --for condition=Ready "pod/$1" --timeout "${TIMEOUT}s" >/dev/null
    await has 'first output' kubectl logs "$1"
}

# Prints the lines of the boot's logs, each after its Unix time.
events() {
    local time text
    cluster on n2 journalctl -o short-unix | grep -E ': Started (containerd|kubelet|d7y)|msg="PullImage' |
        sed -E 's/ n2 [^ ]+ / /; s/time="[^"]*" level=info //'
    {
        kubectl logs --timestamps "$1"
        kubectl -n d7y get pods --field-selector spec.nodeName=n2 -o name | xargs -r kubectl -n d7y logs --timestamps
    } | while read -r time text; do echo "$(date -d "$time" +%s.%N) $text"; done
}

# measure KIND POD
measure() {
    local labels=
    [ "$1" = plain ] || labels="--node-labels d7y=yes"
    [ "$1" != unheld ] || labels+=,unheld=yes
    rm -f share/user-data
    [[ $1 != installed && $1 != unheld ]] || install_in_user_data
    submit "$2" n2
    sync
    { await ip link show n2 && shape n2 1gbit; } &
    KUBELET_ARGS=$labels cluster boot n2=eks
    wait $!
    await_output "$2"
    [ "$1" = plain ] || has 'lowerdir=/run/d7y/' layers "$2"
    events "$2" | sort -n | awk -v kind="$1" '
        !zero && /Started kubelet/ { zero = $1 }
        !zero || output { next }
        !pull && /PullImage .*large:1/ { pull = $1 - zero }
        / first output/ { output = $1 - zero }
        { $1 = sprintf("%6.1f", $1 - zero); print substr($0, 1, 140) }
        END { print "result", kind, pull, output }'
    echo "        the registry has sent $(($(cluster served large) / 1000000)) MB so far"
    retire n2
}

step "Install, and start the image once on another node"
publish
cluster node_image "$IMAGE_TAG"
for layer in $(seq $LAYERS); do
    mkdir -p "images/$layer"
    head -c "$((MB * 100 / LAYERS))KB" /dev/urandom >"images/$layer/read$layer"
    head -c "$((MB * 900 / LAYERS))KB" /dev/urandom >"images/$layer/unread$layer"
done
# No level makes random bytes smaller.
GZIP_LEVEL=0 cluster push large:1 base images/*
rm -r images
kubectl label node n1 d7y=yes central=yes >/dev/null
values=(--set "node.nodeSelector.d7y=yes,image.nodeRepository=registry.test/d7y-node")
values+=(--set-json 'manager.config.newNodes.selector=["d7y=yes", "!unheld"]')
for daemon in manager scheduler seed; do values+=(--set "$daemon.nodeSelector.central=yes"); done
release install "${values[@]}"
rolled_out
await_swarm n1
submit earlier n1
await_output earlier
await has '^d7y_peer_incomplete_image_layers 0' metrics n1

kinds=(plain agent installed unheld)
for round in $(seq "$ROUNDS"); do
    for at in 0 1 2 3; do
        kind=${kinds[(at + round - 1) % 4]}
        step "Round $round: $kind"
        measure "$kind" "$kind-$round"
    done
done
