#!/bin/bash
# The script of `cargo xtask bench volume`. Pods on n2 load a model of SHARDS times MIB, and n1 has the seed.
# Each pod prints `result KIND SECONDS COPIES`: the time from its creation until it has read every weight, and the origin's copies.
# LINK_MBIT, FLOW and ORIGIN_CONNECTION are the network's limits, and BENCH is d7y-bench.
export NODES='n1 n2' DISK=24G
# shellcheck source=steps.sh
source "$(dirname "$0")/steps.sh"
# shellcheck source=model-pods.sh
source "$HERE/model-pods.sh"
LOADERS=$(realpath "${D7Y_TARGET_DIR:-$HERE/../../target}/tools/judges")
BYTES=$((SHARDS * MIB << 20))

# measure KIND VOLUME COMMAND: the pod stays until `remove`. Its image is an empty shell around the node's /usr and the loaders.
measure() {
    local began ended
    cluster on n2 sync; sync
    : >repos/requests
    began=$EPOCHREALTIME
    kubectl create -f - >/dev/null <<END
apiVersion: v1
kind: Pod
metadata: {name: $1}
spec:
  nodeSelector: {kubernetes.io/hostname: n2}
  terminationGracePeriodSeconds: 0
  containers:
    - name: server
      image: registry.test/shell:1
      command: [/usr/bin/sh, -c, '$3 $BYTES && sleep inf']
      env:
        - {name: PATH, value: "$LOADERS/bin:/usr/bin"}
        - {name: HF_ENDPOINT, value: "$HUB_URL"}
        - {name: HF_HUB_DISABLE_XET, value: "1"}
        - {name: AWS_ENDPOINT_URL, value: "$STORE_URL"}
        - {name: AWS_ACCESS_KEY_ID, value: store}
        - {name: AWS_SECRET_ACCESS_KEY, value: secret}
        - {name: AWS_REGION, value: us-east-1}
        - {name: AWS_EC2_METADATA_DISABLED, value: "true"}
        - {name: RUNAI_STREAMER_S3_USE_VIRTUAL_ADDRESSING, value: "0"}
      volumeMounts: [{name: model, mountPath: /model}, {name: usr, mountPath: /usr}, {name: loaders, mountPath: "$LOADERS"}]
  volumes: [{name: model, $2}, {name: usr, hostPath: {path: /usr}}, {name: loaders, hostPath: {path: /share/loaders}}]
END
    kubectl wait --for condition=Ready "pod/$1" --timeout "${TIMEOUT}s" >/dev/null
    read -r _ ended < <(timeout "$TIMEOUT" kubectl logs -f "$1" | grep -m1 '^loaded ') || { kubectl logs "$1" >&2 && false; }
    awk "BEGIN { print \"result $1\", $ended - $began, $(sent_of safetensors) / $BYTES }"
}

# use_cubic PID: it is the default of the usual cloud images. A namespace may choose it only for its routes.
use_cubic() { nsenter -t "$1" -n sh -c 'ip route | sed "s/ linkdown//; s/.*/route change & congctl cubic/" | ip -batch -'; }

remove() { kubectl delete pod "$@" >/dev/null; }
is_unused() { ! cluster on n2 pgrep -f 'd7y mount --volume'; }
load() { echo "python $LOADERS/weights.py $*"; }

with_d7y() {
    local volume
    volume=$(from "source: 'hf://$(pinned "$1")'")
    measure new "$volume" "$(load safetensors /model)"
    remove new
    await is_unused
    await cluster on n2 d7y task rm "hf://$1/"
    measure seeded "$volume" "$(load safetensors /model)"
    cluster on n2 d7y why seeded
    measure second "$volume" "$(load safetensors /model)"
    remove seeded second
    await is_unused
    await cluster on n2 d7y task rm "hf://$1/"
}

without_d7y() {
    measure runai 'emptyDir: {}' "$(load runai "s3://$1/")"
    remove runai
    measure hf 'hostPath: {path: /var/lib/model, type: DirectoryOrCreate}' "hf download $1 --local-dir /model && $(load safetensors /model)"
    measure local 'hostPath: {path: /var/lib/model}' "$(load safetensors /model)"
    remove hf local
    cluster on n2 rm -r /var/lib/model
}

step "Install"
cp -al "$LOADERS" share/loaders 2>/dev/null || cp -aT "$LOADERS" share/loaders
cp "$HERE/weights.py" share/loaders/
mkdir -p images/shell
for name in bin lib lib64; do ln -s "usr/$name" "images/shell/$name"; done
cluster push shell:1 images/shell
use_cubic $$
FIRST_BYTE_MS=30 HUB_RATE=$ORIGIN_CONNECTION start_hub
publish
kubectl label node n1 central=yes >/dev/null
values=(--set "node.peer.hub.endpoint=$HUB_URL")
for daemon in manager scheduler seed; do values+=(--set "$daemon.nodeSelector.central=yes"); done
release install "${values[@]}"
rolled_out
await_swarm n1 n2
await_driver n2
for peer in $(pgrep -x d7y-peer); do
    use_cubic "$peer"
    "$BENCH" limit-flows "$peer" 4000 "$FLOW"
done
for node in n1 n2; do shape $node "${LINK_MBIT}mbit"; done
# The first pod pulls the image, and reads the loaders into the page cache.
BYTES=0 measure warm-up 'emptyDir: {}' "$(load safetensors /model)" >/dev/null
remove warm-up

orders=(with_d7y without_d7y)
for round in $(seq "$ROUNDS"); do
    step "Round $round"
    model=org/model-$round
    mkdir -p "repos/$model"
    "$LOADERS/bin/python" "$HERE/weights.py" write "repos/$model" "$SHARDS" "$MIB"
    # The hub hashes a file when it first describes it.
    for path in "repos/$model"/*; do curl -sSfI "$HUB_URL/$model/resolve/main/${path##*/}" >/dev/null; done
    for at in 0 1; do "${orders[(at + round) % 2]}" "$model"; done
    rm -r "repos/$model"
done
