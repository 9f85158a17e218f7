#!/bin/bash
# The seed indexes the image of pods that wait for a node. A private image needs a stored login.
export NODES=n1
# shellcheck source=steps.sh
source "$(dirname "$0")/steps.sh"

# waiting NAME IMAGE REPLICAS: creates pods that fit on no node.
waiting() {
    kubectl create -f - >/dev/null <<END
apiVersion: apps/v1
kind: Deployment
metadata: {name: $1}
spec:
  replicas: $3
  selector: {matchLabels: {app: $1}}
  template:
    metadata: {labels: {app: $1}}
    spec:
      nodeSelector: {pool: $1}
      containers: [{name: app, image: "registry.test/$2:1", command: [sleep, inf]}]
END
}

job_states() { in_manager d7y job ls -o json | python3 -c 'import json, sys; [print(j["url"], j["state"], j["note"]) for j in json.load(sys.stdin)]'; }

step "Install"
publish
make_image app
make_image private/app
release install
await_state n1 Ready
await_swarm n1
kubectl -n d7y get secret d7y -o 'jsonpath={.data.root-password}' | base64 -d | in_manager d7y login --password-stdin --scope all 2>/dev/null

step "Five waiting pods cost one job and one copy"
waiting app app 5
await has '^registry.test/app:1 SUCCESS' job_states
is "$(job_states | grep -c '^registry.test/app:1')" = 1
served_once app
kubectl scale deployment app --replicas 1 >/dev/null
kubectl label node n1 pool=app >/dev/null
kubectl rollout status deployment/app --timeout "${TIMEOUT}s" >/dev/null
reads app app
served_once app

step "The job of a private image says that it lacks a login"
waiting private private/app 1
await has '^registry.test/private/app:1 FAILURE .*lacks a login' job_states
await has 'D7yPreheatFailed.*registry.test/private/app:1.*pullSecrets' kubectl describe pods -l app=private
step "Done"
