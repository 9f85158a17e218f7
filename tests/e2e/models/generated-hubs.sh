# shellcheck shell=bash disable=SC2034
# Starts the cluster for generated_hubs.py, which compares every way to read a model with hf.
# usage: generated-hubs.sh [--minutes N] [--seed S] [--cases N]
# Each command has its own time limit.
export LIMIT=0
. "$(dirname "$0")/lab.sh"
. "$HERE/driver.sh"
printf '%s\n' "$CLUSTER" "$ORIGINS" "directory: $HOME/manager" 'initialRootPassword: correct horse battery' 'rest: {listen: 127.0.0.1:8080}' >manager.yaml
MEMBER='manager: {address: 127.0.0.1:65003}' HUB_ENDPOINT=http://127.0.0.1:8100 STORE=512MiB
printf '%s\n' "$CLUSTER" "$MEMBER" >scheduler.yaml
for daemon in manager scheduler; do d7y-$daemon --config $daemon.yaml >$daemon.log 2>&1 & done
await curl -s 127.0.0.1:8001/healthy
peer seed; HUB='listen: 127.0.0.1:4201' peer one
for port in 4102 4202; do await sh -c "curl -s 127.0.0.1:$port/metrics | grep 'scheduler_connected 1'"; done
d7y login --password-stdin http://127.0.0.1:8080 <<<'correct horse battery' 2>login.log
sed 's/one.sock/none.sock/' one.yaml >none.yaml
start_driver
export DRIVER HF_HUB_DISABLE_TELEMETRY=1 HF_HUB_DISABLE_UPDATE_CHECK=1 HF_HUB_DISABLE_PROGRESS_BARS=1
# A finding shows its own lines of the logs.
trap - ERR EXIT
python3 -uB "$HERE/generated_hubs.py" "$@"
