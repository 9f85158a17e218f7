#!/bin/bash
# A node loses an image that its registry has deleted. The agent records an Event, and the node stays Ready.
export NODES=n1
# shellcheck source=steps.sh
source "$(dirname "$0")/steps.sh"

step "Pull an image lazily"
publish
make_image app
release install --set gossip.enabled=true,gossip.layerTrust=members,node.checkInterval=2s
await_state n1 Ready
await has '^d7y_peer_scheduler_connected 1$' metrics n1
deploy app app 1
has 'lowerdir=/run/d7y/' layers app
kubectl delete deployment app --cascade=foreground >/dev/null

step "The registry deletes the image, and the node loses its layers"
untag app
cluster on n1 bash -ec 'systemctl stop d7y-peer; rm -r /var/lib/d7y/peer/layers/*; systemctl start d7y-peer'
await has 'Warning .*node/n1 .*registry.test/app.*no such blob' kubectl get events --field-selector reason=D7yImagesAtRisk
await_state n1 Ready
step "Done"
