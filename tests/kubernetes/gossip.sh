#!/bin/bash
# The smallest installation, in both modes: only the DaemonSet, whose peers find each other by gossip.
# shellcheck source=steps.sh
source "$(dirname "$0")/steps.sh"

# install_and_pull IMAGE MODE
install_and_pull() {
    local node
    release install --set "mode=$2,gossip.enabled=true,gossip.layerTrust=members"
    kubectl -n d7y rollout status daemonset/d7y-node --timeout "${TIMEOUT}s" >/dev/null
    has '^No resources found' kubectl -n d7y get deployments,statefulsets
    for node in n1 n2; do
        await has '^d7y_peer_gossip_members 2$' metrics $node
        await has '^d7y_peer_scheduler_connected 1$' metrics $node
    done
    deploy "$1" "$1"
    reads "$1" "$1"
    await served_once "$1"
}

publish
for image in lazy again mirrored; do make_image $image; done

step "In host mode, two nodes start an image lazily with one copy from the registry"
install_and_pull lazy host
is "$(layers lazy | grep -c 'lowerdir=/run/d7y/')" = 2
fails 'cannot change in an upgrade' release upgrade --set gossip.enabled=true,gossip.layerTrust=listed

step "After the namespace was deleted, a release with a new secret takes the nodes over"
secret() { cluster on n1 cat /etc/d7y/cluster.secret; }
old=$(secret)
kubectl delete namespace d7y --timeout "${TIMEOUT}s" >/dev/null
install_and_pull again host
is "$(secret)" != "$old"
for node in n1 n2; do is "$(condition $node reason)" = Ready; done
reads lazy lazy

step "helm uninstall fails while a node keeps d7y with a secret that no agent has marked"
secret >log/secret
openssl rand -hex 32 | cluster on n1 tee /etc/d7y/cluster.secret >/dev/null
fails "cannot uninstall from n1: .*another cluster's secret" helm uninstall d7y -n d7y --timeout "${TIMEOUT}s"
cluster on n1 tee /etc/d7y/cluster.secret <log/secret >/dev/null
kubectl -n d7y delete pod -l app.kubernetes.io/component=node --field-selector spec.nodeName=n1 >/dev/null
await has '^reason:$' kubectl get node n1 -o "jsonpath=reason:{.status.conditions[?(@.type=='D7yReady')].reason}"

step "helm uninstall leaves nothing on the nodes"
uninstall
kubectl delete deployment lazy again >/dev/null
for node in n1 n2; do await is_clean $node; done

step "In mirror mode, two nodes pull an image with one copy from the registry"
for node in n1 n2; do
    printf '[plugins."io.containerd.grpc.v1.cri".registry]\n  config_path = "/etc/containerd/certs.d"\n' |
        cluster on $node tee -a /etc/containerd/config.toml >/dev/null
    cluster on $node systemctl restart containerd
done
install_and_pull mirrored mirror
