#!/bin/bash
# A node whose containerd has a data disk. d7y follows it, a move fails, the chart moves both directories, and the uninstall finds them.
export NODES=n1
# shellcheck source=steps.sh
source "$(dirname "$0")/steps.sh"
GOSSIP=gossip.enabled=true,gossip.layerTrust=members

step "Install beside containerd's data"
# /share becomes the data disk. On this machine's own disk, the kubelet would evict pods if less than 15 % of that were free.
mkfs.ext4 -q -m 0 data-disk 5G >/dev/null
mount -o loop data-disk share
cluster reboot n1
cluster on n1 bash -ec 'systemctl stop kubelet containerd
    mv /var/lib/containerd /share/containerd
    ln -s /share/containerd /var/lib/containerd
    systemctl start containerd kubelet'
publish
make_image app
release install --set "$GOSSIP"
await_state n1 Ready
await has '^d7y_peer_scheduler_connected 1$' metrics n1
deploy app app 1
has 'lowerdir=/run/d7y/.*upperdir=/share/containerd/d7y/snapshotter/' layers app
reads app app
is -e share/containerd/d7y/peer/format
# The kubelet must measure the data disk for its images.
await has "\"imageFs\":\{[^}]*\"capacityBytes\":$(($(stat -fc '%b * %S' share)))," \
    bash -c 'kubectl get --raw /api/v1/nodes/n1/proxy/stats/summary | tr -d " \n"'
is -z "$(kubectl get events --field-selector reason=D7ySetupWarning -o 'jsonpath={.items[*].message}' | sed -n '/systemctl start/p')"

step "A move fails under a running pod, whose image the registry no longer has; helm rollback"
untag app
running=$(containers app)
# The peer cannot start after the copy.
occupy n1 4006
release upgrade --set "$GOSSIP,node.peer.store.directory=/share/store,node.endpoints.hub=true"
await_state n1 Failed
has 'the node is as it was' condition n1 message
has 'move /share/containerd/d7y/peer to /share/store' kubectl -n d7y logs --tail -1 -l app.kubernetes.io/component=node
is -e share/containerd/d7y/peer/format -a ! -e share/store
reads app app
helm rollback d7y -n d7y --timeout "${TIMEOUT}s" >/dev/null
await_state n1 Ready

step "Move the store, and choose an existing directory for the snapshots"
mkdir share/snapshots
release upgrade --set "$GOSSIP,node.peer.store.directory=/share/store,node.snapshotter.rootDirectory=/share/snapshots"
await has 'reboot this host to move' kubectl get events --field-selector reason=D7ySetupWarning
await_state n1 Ready
is -e share/store/format -a ! -e share/containerd/d7y/peer -a ! -e share/snapshots/format
reads app app
is "$(containers app)" = "$running"

step "The snapshots move at the next boot"
cluster reboot n1
await has 'lowerdir=/run/d7y/.*upperdir=/share/snapshots/' layers app
reads app app
is ! -e share/containerd/d7y
await cluster on n1 d7y doctor

step "The uninstall deletes only the directory that setup has made"
touch share/snapshots/theirs
kubectl delete deployment app --cascade=foreground >/dev/null
uninstall
await is_clean n1
is ! -e share/store -a -e share/snapshots/theirs
step "Done"
