#!/bin/bash
# A failure on one node stops the rollout. Then: a retry, a failed upgrade and its rollback, a new node with the startup taint, an eviction, and reboots.
# shellcheck source=steps.sh
source "$(dirname "$0")/steps.sh"
# shellcheck source=volumes.sh
source "$HERE/volumes.sh"

step "The first node fails, and is left as it was"
publish
make_image app
make_image warm
occupy n1 4000
kubectl label node n1 wanted=yes >/dev/null
# The API server writes the default class into the manager's claim, where a rollback must leave it.
kubectl apply -f - >/dev/null <<END
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: {name: local, annotations: {storageclass.kubernetes.io/is-default-class: "true"}}
provisioner: kubernetes.io/no-provisioner
END
release install --set node.parallel=1 --set node.nodeSelector.wanted=yes --set 'warmUp.images={registry.test/warm:1}' \
    --set manager.volumeSize=1Gi --set seed.volumeSize=1Gi --wait=hookOnly &
installing=$!
await has '^local Pending$' kubectl -n d7y get pvc d7y-manager -o 'jsonpath={.spec.storageClassName} {.status.phase}'
fails 'has no volume yet, so delete it first' helm template d7y "$CHART" -n d7y --is-upgrade --dry-run=server \
    --set manager.volumeSize=20Gi,seed.volumeSize=1Gi
local_volumes n2 1Gi 1Gi
wait $installing
await_state n1 Failed
has 'the node is as it was' condition n1 message
await has 'Warning +D7yFailed' kubectl describe node n1
await is_clean n1
is -z "$(kubectl get nodes -l d7y.io/installed -o name)"

step "The second node does not begin"
kubectl label node n2 wanted=yes >/dev/null
await_state n2 Halted
has 'because n1 failed' condition n2 message
fails 'No such file' cluster on n2 ls /etc/d7y

step "When the fault ends, the rollout continues"
cluster on n1 systemctl stop occupy
rolled_out
has '^No resources found' kubectl -n d7y get leases
await_swarm n1 n2
deploy app app
app=$(containers app)

step "An upgrade fails on one node and does not reach the other; helm rollback"
for node in n1 n2; do occupy $node 4006; done
release upgrade --reuse-values --set node.endpoints.hub=true
await has 'Failed' kubectl get nodes -o "jsonpath={.items[*].status.conditions[?(@.type=='D7yReady')].reason}"
is "$({ condition n1 reason && echo && condition n2 reason; } | sort | xargs)" = "Failed Ready"
reads app app
helm rollback d7y -n d7y --timeout "${TIMEOUT}s" >/dev/null
rolled_out
has '^No resources found' kubectl -n d7y get leases
is "$(containers app)" = "$app"

step "A new node has the warm-up image when it loses its startup taint"
KUBELET_ARGS="--register-with-taints $STARTUP_TAINT=true:NoSchedule --node-labels wanted=yes" cluster boot n3
await_state n3 Ready
await has '^taints:$' taints n3
has 'has the 1 image' kubectl -n d7y logs --tail -1 "$(kubectl -n d7y get pods -l app.kubernetes.io/component=node --field-selector spec.nodeName=n3 -o name)"
has 'registry.test/warm|sha256' cluster on n3 d7y task ls

step "A node reboots while the registry is down"
reads app app
cluster registry stop
cluster reboot n1
await has ' [1-9]$' kubectl get pods -l app=app --field-selector spec.nodeName=n1 -o 'jsonpath=restarts {.items[0].status.containerStatuses[0].restartCount}'
reads app app
cluster registry start
rolled_out

step "A pod that writes more than its limit of ephemeral storage is evicted"
kubectl apply -f - >/dev/null <<END
apiVersion: v1
kind: Pod
metadata: {name: writer}
spec:
  nodeName: n3
  terminationGracePeriodSeconds: 0
  containers:
    - {name: writer, image: "registry.test/app:1", command: [sh, -c, "cp /data /tmp/copy && sleep inf"], resources: {limits: {ephemeral-storage: 4Mi}}}
END
await has '^Evicted$' kubectl get pod writer -o 'jsonpath={.status.reason}'
kubectl delete pod writer >/dev/null

step "After helm uninstall and a reboot, nothing is left, and the pod starts without d7y"
uninstall
cluster reboot n1
await is_clean n1
reads app app
step "Done"
