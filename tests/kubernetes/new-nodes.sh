#!/bin/bash
# Nodes that join after the installation, without a taint of their own: with the agent alone, with a preloaded image, with d7y in their user data,
# with a full disk, and while d7y's image cannot be pulled.
export NODES=n1 DISCARD="n2 n4 n6"
# shellcheck source=steps.sh
source "$(dirname "$0")/steps.sh"

# first_pod_is_lazy NODE[=FAMILY]: a pod waits for the node, which then boots.
first_pod_is_lazy() {
    local node=${1%=*}
    run_on_node "first-$node" app "\"nodeSelector\": {\"kubernetes.io/hostname\": \"$node\"}"
    KUBELET_ARGS="--node-labels d7y=yes" cluster boot "$1"
    reads "first-$node" app
    has 'lowerdir=/run/d7y/' layers "first-$node"
    is -z "$(kubectl get events --field-selector "involvedObject.name=first-$node,type=Warning" --no-headers 2>&1 | sed '/FailedScheduling\|^No resources/d')"
    await_state "$node" Ready
    has '^taints:$' taints "$node"
}

# is_without_containers NODE IMAGE
is_without_containers() { is -z "$(cluster on "$1" ctr -n k8s.io containers ls -q "image==registry.test/$2:1")"; }

step "Install"
publish
cluster node_image "$IMAGE_TAG"
make_image app
kubectl label node n1 d7y=yes central=yes >/dev/null
values=(--set "node.checkInterval=10s,node.nodeSelector.d7y=yes,image.nodeRepository=registry.test/d7y-node")
for daemon in manager scheduler seed; do values+=(--set "$daemon.nodeSelector.central=yes"); done
release install "${values[@]}"
rolled_out
await_swarm n1

step "A new node's first pod starts lazily, after one restart of containerd"
first_pod_is_lazy n2
is "$(starts n2 containerd)" = 2
retire n2

step "A new node keeps a preloaded image that the registry has deleted"
make_image preloaded
KUBELET_ARGS="--register-with-taints $STARTUP_TAINT=true:NoSchedule" cluster boot n6
run_on_node preload preloaded '"nodeName": "n6"'
reads preload preloaded
kubectl delete pod preload >/dev/null
await is_without_containers n6 preloaded
untag preloaded
kubectl label node n6 d7y=yes >/dev/null
await_state n6 Ready
run_on_node preloaded preloaded '"nodeName": "n6"'
reads preloaded preloaded
is "$(starts n6 containerd)" = 2
retire n6

step "With d7y in the user data of an EKS node, neither containerd nor the kubelet restarts"
install_in_user_data
first_pod_is_lazy n3=eks
is "$(starts n3 containerd) $(starts n3 kubelet)" = "1 1"
await served_once app
retire n3

step "A node that is too full for d7y's copies takes no Lease, and gets d7y once it has space"
mkdir images/large
head -c 200M /dev/urandom >images/large/data
cluster push large:1 base images/large
cluster boot n4
run_on_node large large '"nodeName": "n4"'
await kubectl exec large -- true
# The agent's image must not come out of the space that is left.
kubectl run d7y --image "registry.test/d7y-node:$IMAGE_TAG" --restart Never --overrides '{"spec": {"nodeName": "n4"}}' >/dev/null
await has '^Succeeded$' kubectl get pod d7y -o 'jsonpath={.status.phase}'
read -r size free < <(cluster on n4 df -B1 --output=size,avail / | tail -n 1)
cluster on n4 fallocate -l $((free - size * 26 / 100)) /filler
kubectl label node n4 d7y=yes >/dev/null
await_state n4 Failed
has 'free disk space' condition n4 message
has '^No resources found' kubectl -n d7y get leases
cluster on n4 rm /filler
await_state n4 Ready
retire n4

step "A node whose agent cannot start opens without d7y"
release upgrade "${values[@]}" --set warmUp.timeout=15s
rolled_out
untag d7y-node
KUBELET_ARGS="--node-labels d7y=yes --register-with-taints $STARTUP_TAINT=true:NoSchedule" cluster boot n5
await has '^taints:$' taints n5
is -z "$(condition n5 reason)"
step "Done"
