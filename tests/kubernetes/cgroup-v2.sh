#!/bin/bash
# The chart on an emulated node with cgroup v2 and the kubelet's systemd driver, and the limits that only cgroup v2 shows.
# n1 is the emulated node, with Debian 13's kernel or that in KERNEL_PACKAGE. n2 runs the manager, the scheduler and the seed.
# BIN should have release builds, because emulation is slow.
if [ -z "${LAB:-}" ]; then
    set -euo pipefail
    (
        ARCHITECTURE=amd64
        # shellcheck source=../long/guest/machine.sh
        source "$(dirname "$0")/../long/guest/machine.sh"
        prepare_machine
    )
fi
export NODES="n2 n1=guest"
# AKS's threshold, which is the highest of the providers.
EVICTION_BYTES=$((750 << 20))
export KUBELET_ARGS="--eviction-hard memory.available<$EVICTION_BYTES"
# shellcheck source=steps.sh
source "$(dirname "$0")/steps.sh"
# shellcheck source=model-pods.sh
source "$HERE/model-pods.sh"
PEER_MEMORY_BYTES=$((64 << 20))
# shellcheck disable=SC2016 # The container's shell expands the variable.
READ_ALL='for file in /small-*; do cat $file >/dev/null && echo read & done; wait'
PEER_GROUP=/sys/fs/cgroup/system.slice/d7y-peer.service

n1() { cluster on n1 "$@"; }

# start NAME IMAGE: starts a pod on n1.
start() {
    run_on_node "$1" "$2" '"nodeName": "n1"'
    kubectl wait --for condition=Ready "pod/$1" --timeout "${TIMEOUT}s" >/dev/null
}

# compressible NAME MIB: writes a file of the image `large`, with no two chunks alike. The guest decrypts less than 1 MB/s.
compressible() { seq -f "$1 %0$((1022 - ${#1}))g" $(($2 << 10)) >"images/large/$1"; }

# has_file POD IMAGE FILE
has_file() { has "^$(md5sum <"images/$2/$3" | cut -c-32) " kubectl exec "$1" -- md5sum "/$3"; }

# Prints the directory of the cgroup of a pod's container.
group_of() { n1 find /sys/fs/cgroup/kubepods.slice -name "cri-containerd-$(containers "$1" | sed 's|.*/||').scope"; }

oom_kills() { n1 sed -n 's/^oom_kill //p' "$1/memory.events"; }

peer_metric() { metrics n1 | awk -v name="d7y_peer_$1" '$1 == name { printf "%.0f\n", $2 }'; }

# peer_has METRIC OPERATOR NUMBER
peer_has() { is "$(peer_metric "$1")" "$2" "$3"; }

# kubelet_stats FILTER: prints a part of the statistics on which the kubelet bases evictions.
kubelet_stats() { kubectl get --raw '/api/v1/nodes/n1/proxy/stats/summary?only_cpu_and_memory=true' | jq -er "$1"; }

# working_set POD: prints it once the kubelet has seen the pages of /data.
working_set() {
    local filter=".pods[] | select(.podRef.name == \"$1\") | .containers[0].memory | select(.usageBytes >= $DATA_BYTES) | .workingSetBytes"
    await kubelet_stats "$filter"
    kubelet_stats "$filter"
}

# The peer frees inodes when it removes layers, so each call takes those that are free.
condition_without_inodes() {
    n1 sh -c 'mkdir -p /mnt/data/others && ! seq -f /mnt/data/others/%g 1024 | xargs touch 2>/dev/null' && condition n1 message
}

step "$(n1 uname -sr), $(n1 containerd --version)"
is "$(n1 stat -fc %T /sys/fs/cgroup)" = cgroup2fs
if [[ $(n1 uname -r) = 6.1.* ]]; then layers=/run/d7y/fuse/; else layers=/run/d7y/m/; fi
kubectl cordon n1 >/dev/null
for image in plain app; do make_image $image; done
start plain plain &
publish
cluster node_image "$IMAGE_TAG"
mkdir -p images/large
for file in killed=2 limited=72 evicted=80 small-{1..32}=2; do compressible "${file%=*}" "${file#*=}"; done
cluster push large:1 base images/large
wait $!
repository org/open 2 3000000
start_hub

step "A pod on overlayfs reads a file from the disk"
n1 sh -c 'sync; echo 1 >/proc/sys/vm/drop_caches'
has_file plain plain data

step "Install the chart. The node downloads only what is read"
# On a busy machine the guest can miss a seed's reply, and would then spend minutes on a whole layer from the registry.
values=(--set-string 'node.nodeSelector.kubernetes\.io/hostname=n1' --set image.nodeRepository=registry.test/d7y-node
    --set "node.peer.fetch.background=false,node.peer.fetch.originFallbackAfter=${TIMEOUT}s"
    --set "node.peer.hub.endpoint=$HUB_URL,node.peer.store.directory=/mnt/data/peer")
release install "${values[@]}"
rolled_out
await_swarm n1
await_driver n1

step "A pod starts lazily in a systemd scope, and a pod gets a model volume"
IMAGE=large model_pod large "$(from 'source: "hf://org/open"')" 'sleep inf' 'nodeName: n1'
start app app
app=$(containers app)
has "lowerdir=$layers" layers app
has '/kubepods-besteffort.slice/' group_of app
has_file app app data
has_model large org/open

step "A file that was read once is as little a part of the working set as on overlayfs"
plain=$(working_set plain) lazy=$(working_set app)
echo "        overlayfs: $plain bytes, d7y: $lazy bytes, after reading $DATA_BYTES"
is "$lazy" -le $((plain + DATA_BYTES / 4))

step "A process that exceeds a volume's memory limit is killed, and the volume stays"
scope=/sys/fs/cgroup$(n1 sed 's/^0:://' "/proc/$(n1 pgrep -of 'd7y mount --volume')/cgroup")
is "$(n1 cat "$scope/memory.max")" = $((1 << 30))
has '^[0-9]+$' n1 cat "${scope%/*}/memory.max"
fails '' n1 sh -c "echo 0 >$scope/cgroup.procs && exec dd if=/dev/zero of=/dev/null bs=1100M count=1"
is "$(oom_kills "$scope")" = 1
n1 sh -c 'echo 1 >/proc/sys/vm/drop_caches'
has_model large org/open

step "A container's cgroup is killed while it waits for data, and the next container reads the same file correctly"
group=$(group_of large) killed=$(containers large)
n1 bash -ec "systemctl kill -s STOP d7y-peer
    (echo 0 >$group/cgroup.procs && exec dd if=/proc/\$(head -1 $group/cgroup.procs)/root/killed of=/dev/null bs=1M) &
    until readlink /proc/\$!/fd/0 | grep -q killed && grep -qs 'folio_\|fuse_' /proc/\$!/wchan; do kill -0 \$!; done
    echo 1 >$group/cgroup.kill
    systemctl kill -s CONT d7y-peer
    wait \$! || test \$? = 137" 2>log/killed
await has '^137 true$' kubectl get pod large -o 'jsonpath={.status.containerStatuses[0].lastState.terminated.exitCode} {.status.containerStatuses[0].ready}'
is "$(containers large)" != "$killed"
has_file large large killed

step "helm upgrade restarts both daemons under the running pods"
snapshotter=$(n1 systemctl show -P MainPID d7y-snapshotter)
release upgrade "${values[@]}" --set node.peer.store.limit=2GiB,node.snapshotter.idleMounts=10s,node.checkInterval=20s
rolled_out
is "$(n1 systemctl show -P MainPID d7y-snapshotter)" != "$snapshotter"
await peer_has store_limit_bytes = $((2 << 30))
n1 sh -c 'echo 1 >/proc/sys/vm/drop_caches'
has_file app app data
has_model large org/open

step "32 readers that wait for data fit into a memory limit of 16 MiB"
group=$(group_of large)
n1 systemctl set-property --runtime "${group##*/}" MemoryMax=16M
is "$(n1 cat "$group/memory.max")" = $((16 << 20))
is "$(kubectl exec large -- sh -c "$READ_ALL" | grep -c read)" = 32
n1 systemctl set-property --runtime "${group##*/}" MemoryMax=infinity

step "On a slow disk, a pod reads more than the peer's memory.max, and the write buffer stays within it"
peer=$(n1 systemctl show -P MainPID d7y-peer)
n1 systemctl set-property --runtime d7y-peer "MemoryMax=$PEER_MEMORY_BYTES" 'IOWriteBandwidthMax=/dev/vdc 200K'
is "$(n1 cat $PEER_GROUP/memory.max)" = $PEER_MEMORY_BYTES
has_file large large limited
peer_has discarded_bytes_total -gt 0
peer_has buffered_bytes -le $((PEER_MEMORY_BYTES / 8))
is "$(oom_kills $PEER_GROUP)" = 0

step "The write buffer gives its memory to a pod that would otherwise cross the kubelet's eviction threshold"
n1 systemctl set-property --runtime d7y-peer MemoryMax=infinity
has_file large large evicted
buffered=$(peer_metric buffered_bytes)
is "$buffered" -ge $((48 << 20))
# The kubelet's own figure can be seconds old, so this computes it in the same way.
# shellcheck disable=SC2016 # awk expands the fields.
available=$(n1 cat /proc/meminfo /sys/fs/cgroup/memory.stat | awk '{ n[$1] = $2 }
    END { printf "%.0f\n", n["MemTotal:"] * 1024 - n["anon"] - n["file"] + n["inactive_file"] }')
taken=$((available + buffered / 4 - EVICTION_BYTES))
# dd keeps its block while nothing reads the pipe.
kubectl exec large -- sh -c "(dd if=/dev/zero bs=$taken count=1 | (head -c 1 >/tmp/taken; sleep inf)) >/dev/null 2>&1 &"
await kubectl exec large -- test -s /tmp/taken
await kubelet_stats ".pods[] | select(.podRef.name == \"large\" and .containers[0].memory.workingSetBytes >= $taken)"
await kubelet_stats ".node.memory.availableBytes | select(. > $EVICTION_BYTES)"
echo "        the pod took $taken of $available available bytes; the buffer went from $buffered to $(peer_metric buffered_bytes)"
peer_has buffered_bytes -lt $((buffered / 2))
is -z "$(kubectl get events -A -o name --field-selector reason=EvictionThresholdMet)"
is "$(n1 systemctl show -P MainPID d7y-peer)" = "$peer"
n1 systemctl set-property --runtime d7y-peer IOWriteBandwidthMax=
n1 rm -r /run/systemd/system.control/d7y-peer.service.d
kubectl delete pod large --timeout "${TIMEOUT}s" >/dev/null
# shellcheck disable=SC2016 # The node's shell runs the commands.
n1 sh -c 'ctr -n k8s.io images rm $(ctr -n k8s.io images ls -q | grep /large) '"$(skopeo inspect --raw docker://registry.test/large:1 | jq -r .config.digest)" >/dev/null

step "The Node's condition names a lack of inodes while it lasts"
await has 'no free inodes' condition_without_inodes
is "$(condition n1 status)" = False
n1 rm -r /mnt/data/others
await_state n1 Ready

step "helm uninstall"
uninstall
has_file app app data
is "$(containers app)" = "$app"
kubectl delete pod app --timeout "${TIMEOUT}s" >/dev/null
await is_clean n1
step "Done"
