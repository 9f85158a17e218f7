#!/bin/bash
# One fault for each kind of repair. The running agent repairs each by itself.
export NODES="n1 n2"
# shellcheck source=steps.sh
source "$(dirname "$0")/steps.sh"
CLOSED=status-taint.cluster-autoscaler.kubernetes.io/d7y-unavailable

step "Install into a namespace with a quota on limits, beside a pod whose node label is gone and one whose shim stalls"
publish
for image in app moved fallback; do make_image $image; done
kubectl create namespace d7y >/dev/null
kubectl -n d7y create quota team --hard limits.memory=16Gi >/dev/null
kubectl label node n1 central=yes >/dev/null
kubectl label node n2 pool=old >/dev/null
run_on_node selects busybox '"nodeName": "n2", "nodeSelector": {"pool": "old"}'
await kubectl exec selects -- true
kubectl label node n2 pool- >/dev/null
run_on_node stalled busybox '"nodeName": "n1"'
await kubectl exec stalled -- true
stalled=$(containers stalled)
# The shim is silent for the first 15 s of containerd's restart. containerd's default timeouts are 2 and 5 s.
# shellcheck disable=SC2016 # The node's shell expands the variables.
cluster on n1 bash -c 'shim=$(pgrep -n containerd-shim) old=$(pidof containerd)
    while [ -d "/proc/$old" ]; do sleep 0.02; done
    kill -STOP "$shim" && sleep 15 && kill -CONT "$shim"' &
stall=$!
values=(--set node.checkInterval=5s --set node.resources.limits.memory=1Gi)
for daemon in manager scheduler seed; do values+=(--set "$daemon.resources.limits.memory=1Gi,$daemon.nodeSelector.central=yes"); done
release install "${values[@]}"
rolled_out
wait $stall
await kubectl exec stalled -- true
is "$(containers stalled)" = "$stalled"
is "$(starts n2 kubelet)" = 1
kubectl exec selects -- true
has 'node/n2 .*default/selects' kubectl get events --field-selector reason=D7yKubeletNotRestarted
is -z "$(kubectl get events --field-selector source=d7y | sed -n '/systemctl start/p')"
has 'shim.load.? = .1m0s' cluster on n2 containerd config dump

step "The kubelet restarts once that pod is gone"
kubectl delete pod selects >/dev/null
await has '^2$' starts n2 kubelet
await_state n2 Ready
deploy app app
app=$(containers app)

step "A unit is disabled, a program is deleted, and the startup taint returns"
cluster on n2 systemctl --quiet disable d7y-peer
cluster on n2 rm /usr/local/bin/d7y-peer
kubectl taint node n2 "$STARTUP_TAINT=true:NoSchedule" >/dev/null
await cluster on n2 systemctl is-enabled d7y-peer
await cluster on n2 test -x /usr/local/bin/d7y-peer
await has '^taints:$' taints n2

step "The snapshotter's settings are damaged"
cluster on n2 sh -c 'echo "[" >>/etc/d7y/snapshotter.yaml; ! systemctl restart d7y-snapshotter' 2>/dev/null
await cluster on n2 systemctl is-active d7y-snapshotter
await_state n2 Ready
reads app app

step "The manager's Service gets another address"
kubectl -n d7y delete service d7y-manager >/dev/null
release upgrade "${values[@]}"
address=$(kubectl -n d7y get service d7y-manager -o 'jsonpath={.spec.clusterIP}')
for node in n1 n2; do await has "$address:" cluster on $node cat /etc/d7y/peer.yaml; done
rolled_out
await_swarm n1 n2
deploy moved moved
reads moved moved
await served_once moved

step "The snapshotter cannot start: the node closes, and then starts pods without d7y"
drop_ins=/run/systemd/system/d7y-snapshotter.service.d
cluster on n2 mkdir -p $drop_ins
printf '[Service]\nExecStart=\nExecStart=/bin/sh -c "exit 78"\n' | cluster on n2 tee $drop_ins/broken.conf >/dev/null
cluster on n2 sh -c 'systemctl daemon-reload; ! systemctl restart d7y-snapshotter' 2>/dev/null
await has "$CLOSED" taints n2
await has 'node/n2' kubectl get events --field-selector reason=D7yStoodDown
await has '^taints:$' taints n2
run_on_node fallback fallback '"nodeSelector": {"kubernetes.io/hostname": "n2"}'
reads fallback fallback
is "$(layers fallback | grep -vc /d7y/)" = 1
# The driver of model volumes still answers. It lists this source, which is no model, and lets the pod go.
volume='{"name": "model", "csi": {"driver": "d7y.io", "volumeAttributes": {"source": "oci://registry.test/busybox:1"}}}'
kubectl create -f - >/dev/null <<END
{apiVersion: v1, kind: Pod, metadata: {name: model}, spec: {nodeName: n2, volumes: [$volume],
  containers: [{name: app, image: "registry.test/busybox:1", volumeMounts: [{name: model, mountPath: /model}]}]}}
END
await has 'rpc error.*oci://registry.test/busybox:1: ' kubectl get events --field-selector involvedObject.name=model
kubectl delete pod model --timeout "${TIMEOUT}s" >/dev/null

step "d7y returns when the fault ends"
cluster on n2 sh -c "rm $drop_ins/broken.conf; systemctl daemon-reload"
await_state n2 Ready
await fails inactive cluster on n2 systemctl is-active d7y-volumes
reads app app
is "$(containers app)" = "$app"
has '^No resources found' kubectl -n d7y get leases
step "Done"
