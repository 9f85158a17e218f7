#!/bin/bash
# Upgrades from the chart of the last release under running pods, and refuses the values that cannot change.
# The chart comes from git. OLD_BIN names that release's programs; without it, the old chart runs today's.
# shellcheck source=steps.sh
source "$(dirname "$0")/steps.sh"
# shellcheck source=volumes.sh
source "$HERE/volumes.sh"
# shellcheck source=own-node.sh
source "$HERE/own-node.sh"
# shellcheck source=model-pods.sh
source "$HERE/model-pods.sh"
OLD=$(cut -c -8 "$HERE/../compat/release.txt")

generations() { kubectl -n d7y get daemonsets,deployments,statefulsets -o 'jsonpath={.items[*].metadata.generation}'; }

step "Install the chart of $OLD, and start a Deployment lazily"
publish
make_image app
make_image later
repository org/open 2 3000000
start_hub
cluster image old "${OLD_BIN:-$BIN}"
mkdir old
git -c safe.directory='*' -C "$HERE/../.." archive "$OLD" deploy docs/reference/configuration.md | tar -x -C old
local_volumes n1 1Gi 1Gi
CHART=old/deploy/helm release install --set image.repository=registry.test/d7y,image.tag=old,node.peer.store.limit=2GiB \
    --set "node.peer.hub.endpoint=$HUB_URL" \
    --set persistence.storageClass=local,manager.volumeSize=1024Mi,seed.volumeSize=1024Mi,scheduler.replicas=1 2>/dev/null
rolled_out
await_swarm n1 n2
deploy app app
is "$(layers app | grep -c 'lowerdir=/run/d7y/')" = 2
app=$(containers app)

step "Start a pod with a model volume, and read one of its two shards"
await_driver n1
volume=$(from 'source: "hf://org/open"')
model_pod early "$volume" 'sleep inf' 'nodeName: n1'
await has "^$(sha256sum <repos/org/open/model-1.bin | cut -c-64) " kubectl exec early -- sha256sum /model/model-1.bin
await has_volumes 1 2
await has '://' containers early
early=$(containers early)

step "A value that cannot change is refused before anything changes"
before=$(generations)
for change in seed.volumeSize=500Gi persistence.storageClass=other persistence.enabled=false manager.volumeSize=500Mi manager.volumeSize=5Gi mode=mirror; do
    fails "${change%=*}" release upgrade --reuse-values --set "image.tag=$IMAGE_TAG,$change"
done
fails 'run helm uninstall instead' release upgrade --reuse-values --set uninstall=true
is "$(generations)" = "$before"

step "helm upgrade --reuse-values, which lacks the values that were added since"
release upgrade --reuse-values --set "image.tag=$IMAGE_TAG"
rolled_out
await_swarm n1 n2
reads app app
deploy later later
is "$(layers later | grep -c 'lowerdir=/run/d7y/')" = 2
reads later later
agent_changes_only_its_own_keys

step "The old mount serves both shards, a second pod gets the same model, and both pods can be deleted"
has_model early org/open
model_pod late "$volume" 'sleep inf' 'nodeName: n1'
has_model late org/open
is "$(containers early)" = "$early"
kubectl delete pod early --timeout "${TIMEOUT}s" >/dev/null
has_model late org/open
kubectl delete pod late --timeout "${TIMEOUT}s" >/dev/null
await has_volumes 0 0

step "helm uninstall"
uninstall
is -z "$(condition n1 reason)$(condition n2 reason)"
is "$(containers app)" = "$app"
kubectl delete deployment app later >/dev/null
for node in n1 n2; do await is_clean $node; done
step "Done"
