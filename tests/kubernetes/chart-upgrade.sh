#!/bin/bash
# Upgrades from the chart of the last release under running pods, and refuses the values that cannot change.
# The chart comes from git. OLD_BIN names that release's programs; without it, the old chart runs today's.
# shellcheck source=steps.sh
source "$(dirname "$0")/steps.sh"
# shellcheck source=volumes.sh
source "$HERE/volumes.sh"
# shellcheck source=own-node.sh
source "$HERE/own-node.sh"
OLD=$(cut -c -8 "$HERE/../compat/release.txt")

generations() { kubectl -n d7y get daemonsets,deployments,statefulsets -o 'jsonpath={.items[*].metadata.generation}'; }

step "Install the chart of $OLD, and start a Deployment lazily"
publish
make_image app
make_image later
cluster image old "${OLD_BIN:-$BIN}"
mkdir old
git -c safe.directory='*' -C "$HERE/../.." archive "$OLD" deploy docs/reference/configuration.md | tar -x -C old
local_volumes n1 1Gi 1Gi
CHART=old/deploy/helm release install --set image.repository=registry.test/d7y,image.tag=old,node.peer.store.limit=2GiB \
    --set persistence.storageClass=local,manager.volumeSize=1024Mi,seed.volumeSize=1024Mi,scheduler.replicas=1 2>/dev/null
rolled_out
await_swarm n1 n2
deploy app app
is "$(layers app | grep -c 'lowerdir=/run/d7y/')" = 2
app=$(containers app)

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

step "helm uninstall"
uninstall
is -z "$(condition n1 reason)$(condition n2 reason)"
is "$(containers app)" = "$app"
kubectl delete deployment app later >/dev/null
for node in n1 n2; do await is_clean $node; done
step "Done"
