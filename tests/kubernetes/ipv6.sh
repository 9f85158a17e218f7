#!/bin/bash
# The chart with its default addresses on a cluster whose first IP family is IPv6, with a manager and with gossip.
export IP_FAMILIES=${IP_FAMILIES:-6}
# shellcheck source=steps.sh
source "$(dirname "$0")/steps.sh"

# starts_lazily IMAGE: on both nodes, with one copy from the registry.
starts_lazily() {
    make_image "$1"
    deploy "$1" "$1"
    reads "$1" "$1"
    is "$(layers "$1" | grep -c 'lowerdir=/run/d7y/')" = 2
    await served_once "$1"
    kubectl delete deployment "$1" --cascade=foreground >/dev/null
}

has '^[0-9a-f:]+$' kubectl get service kubernetes -o 'jsonpath={.spec.clusterIP}'
publish

step "With a manager"
release install
rolled_out
await_swarm n1 n2
starts_lazily managed
uninstall
for node in n1 n2; do await is_clean $node; done

step "With gossip"
release install --set gossip.enabled=true,gossip.layerTrust=members
kubectl -n d7y rollout status daemonset/d7y-node --timeout "${TIMEOUT}s" >/dev/null
for node in n1 n2; do
    await has '^d7y_peer_gossip_members 2$' metrics $node
    await has '^d7y_peer_scheduler_connected 1$' metrics $node
done
starts_lazily gossiped
step "Done"
