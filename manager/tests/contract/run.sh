#!/bin/sh
# run.sh MANAGER SCHEMATHESIS, in an empty directory, with a network and processes of its own: made-up registries cannot be reached.
set -eu
ip link set lo up
here=$(dirname "$0")
api=http://127.0.0.1:8080/api/v1
cat > manager.yaml <<END
{directory: data, initialRootPassword: schemathesis, rest: {listen: "127.0.0.1:8080"}, grpc: {listen: "127.0.0.1:65003"}}
END
"$1" --config manager.yaml 2> manager.log &
curl -sf -o /dev/null --retry 60 --retry-delay 1 --retry-all-errors -u root:schemathesis $api/user
export SCHEMATHESIS_HOOKS="$here/hooks.py" PYTHONDONTWRITEBYTECODE=1
# The seed is fixed, so that a finding is of the code and not of luck. The stream of events has no end.
"$2" --config-file "$here/schemathesis.toml" run $api/openapi.json --exclude-operation-id console.events \
    --max-examples "${D7Y_EXAMPLES:-5}" --seed "${D7Y_SEED:-1}" ${D7Y_PHASES:+--phases "$D7Y_PHASES"}
# Who was shut out on the way has tested nothing since.
for token in $(cat tokens); do
    curl -sSf -o /dev/null -H "Authorization: Bearer $token" $api/users
done
curl -sSf http://127.0.0.1:8001/metrics | grep answers_total
