#!/bin/bash
# A seed and a pool's node get the releases of a followed repository. Failures leave Events.
export NODES=n1
# shellcheck source=steps.sh
source "$(dirname "$0")/steps.sh"

jobs_of() { in_manager d7y job ls -o json | python3 -c 'import json, sys; [print(j["url"], j["state"]) for j in json.load(sys.stdin)]' | grep -c "^registry.test/$1 SUCCESS"; }
events() { kubectl -n d7y get events --field-selector "reason=$1"; }

step "Install"
publish
make_image private/app
release install --set-json 'follow=[{"image": "registry.test/app", "nodeSelector": {"pool": "warm"}}]' --set 'warmUp.images={registry.test/private/app:1}'
await_state n1 Ready
await_swarm n1
kubectl -n d7y get secret d7y -o 'jsonpath={.data.root-password}' | base64 -d | in_manager d7y login --password-stdin --scope all 2>/dev/null

step "A missing repository and a missing login leave Events, and the snapshotter's port answers"
await has 'Cannot follow registry.test/app:' events D7yFollowFailed
await has 'registry.test/private/app:1.*pullSecrets' events D7yPreheatFailed
has '^d7y_snapshotter_reads_total' curl -sSf --max-time 60 "http://$(cluster address n1):4004/metrics"

step "The seed gets the first release"
make_image app
await has '^1$' jobs_of app:1
served_once app

step "A node that joins the pool gets it from the seed"
kubectl label node n1 pool=warm >/dev/null
await has '^2$' jobs_of app:1
served_once app
step "Done"
