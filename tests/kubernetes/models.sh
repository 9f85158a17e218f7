#!/bin/bash
# Model volumes under a real kubelet: credentials, Events, an upgrade, a history of faults, a reboot and an uninstall.
export NODES=n1
# shellcheck source=steps.sh
source "$(dirname "$0")/steps.sh"
# shellcheck source=model-pods.sh
source "$HERE/model-pods.sh"
# shellcheck source=volume-history.sh
source "$HERE/volume-history.sh"

restarts() { kubectl get pod "$1" -o 'jsonpath={.status.containerStatuses[0].restartCount}'; }
in_agent() { kubectl -n d7y exec daemonset/d7y-node -- d7y "$@"; }

step "Install"
repository org/open 2 $((33 << 20)); repository org/gated 2 3000000; repository org/waiting 1 3000000
mkdir repos/org/huge && truncate -s 300M repos/org/huge/model.bin
start_hub
publish
values=(--set "node.peer.hub.endpoint=$HUB_URL,node.peer.store.limit=256MiB,origin.registries[0].host=$HUB_HOST,origin.registries[1].host=origin.default.svc")
release install "${values[@]}"
rolled_out
await_swarm n1
await_driver n1
kubectl label namespace default pod-security.kubernetes.io/enforce=restricted >/dev/null

step "The example: a gated model in two pods, with one mount and one copy"
kubectl create secret generic hub --from-literal=HF_TOKEN=hf_good >/dev/null
sed 's|registry.example|registry.test|' "$HERE/../../deploy/kubernetes/examples/model.yaml" | kubectl apply -f - >/dev/null
kubectl rollout status deployment/model --timeout "${TIMEOUT}s" >/dev/null
for pod in $(kubectl get pods -l app=model -o name); do has_model "$pod" org/gated; done
has_volumes 2 2
is "$(sent_of /stored/org/gated)" -le 6300000

step "The mount has limits, alone and together with the others"
slice='system-d7y_volumes.slice'
property() { cluster on n1 systemctl show -P "$2" "$1"; }
scope=$(cluster on n1 ps -o unit:99= -p "$(cluster on n1 pgrep -of 'd7y mount --volume')")
is "$(property "$scope" Slice) $(property "$scope" MemoryMax) $(property "$scope" TasksMax)" = "$slice $((1 << 30)) 1024"
is "$(property "$scope" OOMPolicy)" != stop
is "$(property $slice TasksMax)" = 16384 -a "$(property $slice MemoryMax)" != infinity

step "Refusals are Events, and a service account opens a bucket"
kubectl create secret generic wrong --from-literal=HF_TOKEN=hf_wrong >/dev/null
role="source: 's3://org/gated', endpoint: '$STORE_URL', stsEndpoint: '$STORE_URL', roleArn: 'arn:aws:iam::1:role"
model_pod no-name "$(from 'source: "hf://org/missing"')" true
model_pod no-token "$(from 'source: "hf://org/gated"')" true
model_pod wrong-token "$(from 'source: "hf://org/gated"' wrong)" true
model_pod wrong-role "$(from "$role/others'")" true
model_pod too-large "$(from 'source: "hf://org/huge"')" true
model_pod of-node "$(from "source: 'http://$(cluster address n1):4002/metrics'")" true
model_pod role "$(from "$role/default', complete: 'true'")" 'sleep inf'
for expected in 'no-name check the name' 'no-token 401' 'wrong-token 401' 'wrong-role AccessDenied' 'too-large does not fit' \
    'of-node address of this machine'; do
    await has "^FailedMount .*${expected#* }" pod_events "${expected%% *}"
    pod_events "${expected%% *}" | sed -n 's/.* desc = /        /p'
done
has_model role org/gated
kubectl delete pod no-name no-token wrong-token wrong-role too-large of-node role >/dev/null
await has_volumes 2 2

step "The seed fetches the public model of a pod that waits for a node"
model_pod waiting "$(from 'source: "hf://org/waiting"')" 'sleep inf' 'nodeSelector: {pool: later}'
has_sent() { is "$(sent_of /stored/org/waiting)" -ge 3000000; }
await has_sent
kubectl label node n1 pool=later >/dev/null
has_model waiting org/waiting
is "$(sent_of /stored/org/waiting)" -le 3150000
kubectl delete pod waiting >/dev/null
kubectl delete deployment model --cascade=foreground >/dev/null
await has_volumes 0 0

step "A volume that reaches the memory limit gets an Event, and mounts once there is memory"
cluster on n1 systemctl set-property --runtime $slice MemoryMax=512K
model_pod starved "$(from 'source: "hf://org/waiting"')" 'sleep inf'
await has '^FailedMount .*lack of memory: a volume may use 1 GiB' pod_events starved
cluster on n1 systemctl set-property --runtime $slice MemoryMax=25%
has_model starved org/waiting
kubectl delete pod starved >/dev/null
await has_volumes 0 0

step "A server keeps reading through an upgrade and through crashes"
open=$(from "source: 'hf://$(pinned org/open)'")
model_pod server "$open" 'exec 3</model/model-1.bin; while cat /model/*.bin >/dev/null && [ ! -e /tmp/end ]; do sleep 1; done; exit 1'
has_model server org/open
await has 'org/open@.* 100 % .* default/server +complete' in_agent status
has 'The volume hf://org/open@.* of default/server delayed' in_agent why server
release upgrade "${values[@]}" --set node.peer.store.limit=300MiB,node.snapshotter.idleMounts=30s
rolled_out
for unit in d7y-snapshotter d7y-peer; do cluster on n1 systemctl kill -s KILL $unit; done
await_swarm n1
has_model server org/open
is "$(restarts server)" = 0

step "A pod keeps its model through a history of faults"
begin_history
run_history

step "After a reboot, the model loads while its hub is down, and a pod whose volume fails can be deleted"
model_pod bucket "$(from "$role/default'")" 'sleep inf'
has_model bucket org/gated
cluster on n1 sync
echo 503 >repos/fault
cluster reboot n1
has_model server org/open
await has '^FailedMount .*503' pod_events bucket
kubectl delete pod bucket --timeout "${TIMEOUT}s" >/dev/null
rm repos/fault
has_model history org/gated-h-0
kubectl delete pod history >/dev/null
await has_volumes 1 2
rolled_out

step "An uninstall breaks no pod, and the last pod takes the rest with it"
before=$(restarts server)
uninstall
has_model server org/open
is "$(restarts server)" = "$before"
cluster on n1 systemctl restart kubelet
await kubectl exec server -- touch /tmp/end
has_restarted() { is "$(restarts server)" -gt "$before"; }
await has_restarted
has_model server org/open
kubectl delete pod server --timeout "${TIMEOUT}s" >/dev/null
await is_clean n1
has_volumes 0 0
is -z "$(cluster on n1 ls /var/lib/kubelet/plugins_registry)"
kubectl delete csidriver d7y.io >/dev/null
step "Done"
