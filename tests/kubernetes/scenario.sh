#!/bin/bash
# Installs the chart with no values, starts a Deployment lazily on two nodes, upgrades, preheats a chart and uninstalls. No running pod is restarted.
# n2 uses the EROFS driver. n1 discards the blobs of unpacked layers, as EKS and GKE do.
export DISCARD=n1
# shellcheck source=steps.sh
source "$(dirname "$0")/steps.sh"
# shellcheck source=own-node.sh
source "$HERE/own-node.sh"
# shellcheck source=pipeline.sh
source "$HERE/pipeline.sh"

step "Push d7y's image, and start a Deployment without d7y"
publish
for image in old first app warm; do make_image $image; done
deploy old old
old=$(containers old)
untag old

step "helm install d7y CHART -n d7y --create-namespace"
drop_ins=/run/systemd/system/d7y-snapshotter.service.d
cluster on n2 mkdir -p $drop_ins
printf '[Service]\nEnvironment=D7Y_SNAPSHOTTER__DRIVER=erofs\n' | cluster on n2 tee $drop_ins/erofs.conf >/dev/null
fails 'no default StorageClass' release install --set persistence.enabled=auto
release install
rolled_out
for node in n1 n2; do is "$(condition $node status)" = True; done
# n1 has discarded the image's blobs, and the registry has deleted it.
deploy kept old
reads kept old
kubectl delete deployment kept >/dev/null
await_swarm n1 n2
has '^n1 +node +valid' in_manager d7y cluster hosts

step "An agent can change only d7y's keys of its own Node"
agent_changes_only_its_own_keys

step "A Deployment starts lazily on both nodes"
deploy first first
first=$(containers first)
is "$(layers first | grep -c 'lowerdir=/run/d7y/')" = 2
is "$(cluster on n1 grep -c ' /run/d7y/.* erofs ' /proc/mounts || true)" = 0
cluster on n2 grep -q ' /run/d7y/.* erofs ' /proc/mounts
# In the agent's pod, these commands describe the node.
has '^ok +containerd.config' kubectl -n d7y exec daemonset/d7y-node -- d7y doctor --no-sandbox
has 'first-.*registry.test/first' kubectl -n d7y exec daemonset/d7y-node -- d7y why first

step "helm upgrade, with other settings for the nodes' peers and a warm-up list, and a new manager"
release upgrade --set node.peer.store.limit=2GiB --set 'warmUp.images={registry.test/warm:1}'
# The manager has no volume, so it loses its database.
kubectl -n d7y delete pod -l app.kubernetes.io/component=manager >/dev/null
rolled_out
for node in n1 n2; do has '^d7y_peer_store_limit_bytes 2147483648$' metrics $node; done
reads first first

step "Another image starts lazily on both nodes, with one copy from the registry"
await_swarm n1 n2
deploy app app
app=$(containers app)
is "$(layers app | grep -c 'lowerdir=/run/d7y/')" = 2
reads app app
await served_once app
served_once app

step "helm template | d7y preheat -f -, and the chart's pod starts although the registry has lost the layer"
preheats_a_chart

step "Both nodes have got the warm-up image"
for node in n1 n2; do await has "$(layer_of warm | cut -c -12)" cluster on $node d7y task ls; done
served_once warm

step "An uninstall that cannot keep an image changes nothing"
snapshots=/var/lib/containerd/io.containerd.snapshotter.v1.overlayfs/snapshots
state() { cluster on n1 bash -c 'cat /etc/containerd/config.toml; systemctl show -P MainPID containerd; ctr -n k8s.io images ls -q'; }
before=$(state)
cluster on n1 chattr +i $snapshots
fails 'cannot keep the image' cluster on n1 d7y uninstall
cluster on n1 chattr -i $snapshots
is "$(state)" = "$before"
has 'keep the image registry.test/app:1' cluster on n1 d7y uninstall --dry-run
has 'Using d7y: .*pod default/app-' cluster on n1 d7y uninstall --dry-run

step "helm uninstall, after the registry has deleted an image that pods use"
untag app
uninstall
for node in n1 n2; do is -z "$(condition $node status)"; done
is -z "$(kubectl get csidrivers,validatingadmissionpolicies,validatingadmissionpolicybindings -o name)"
reads app app
reads old old
# The manager, the scheduler and the seed are gone, which is no fault now.
await has '^warning +uninstall' bash -c 'cluster on n1 d7y doctor >log/doctor && cat log/doctor'
has '^n1 +uninstall pending' bash -c 'cluster on n1 d7y status >log/status && cat log/status'
is -z "$(grep -hE -- 'manager|scheduler|kubectl|-> d7y setup$' log/{doctor,status} || true)"
is "$(containers old) $(containers first) $(containers app)" = "$old $first $app"

step "Start the same image without d7y, and delete the pods that use d7y"
deploy new app
is "$(layers new | grep -vc /d7y/)" = 2
kubectl delete deployment first app >/dev/null
for node in n1 n2; do await is_clean $node; done
await has 'd7y is removed from this host' cluster on n1 journalctl --no-pager
is -z "$(cluster on n1 journalctl --no-pager | grep 'd7y cluster revoke' || true)"
reads new app
step "Nothing of d7y is left on the nodes"
