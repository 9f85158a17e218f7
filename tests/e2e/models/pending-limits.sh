# shellcheck shell=bash
# A manager with 128 MiB, which the chart requests, survives pending pods whose hub exceeds the limits of a listing. A large model still gets its job.
. "$(dirname "$0")/lab.sh"
URL=http://127.0.0.1:8200 MEMORY=$((128 << 20))
python3 "$HERE/excessive.py" 127.0.0.1 2>origin.log &
await curl -s $URL

# The API server answers the manager's one watch with the lines that are written to descriptor 3.
account=/var/run/secrets/kubernetes.io/serviceaccount
mkdir -p $account && echo token >$account/token
openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=api -keyout api.key -out $account/ca.crt \
    -addext basicConstraints=CA:FALSE -addext subjectAltName=IP:127.0.0.1 2>api.log
mkfifo watch && exec 3<>watch
openssl s_server -quiet -accept 127.0.0.1:6443 -cert $account/ca.crt -key api.key <watch >api.log 2>&1 &
await sh -c 'ss -Hltn | grep :6443'

ORIGINS="origin: {registries: [{host: '127.0.0.1:8200', scheme: http}]}"
printf '%s\n' "$CLUSTER" "$ORIGINS" "directory: $HOME/manager" 'initialRootPassword: correct horse battery' 'rest: {listen: 127.0.0.1:8080}' \
    'pendingPods: {enabled: true}' >manager.yaml
# The limit counts the stack of each thread.
TOKIO_WORKER_THREADS=2 KUBERNETES_SERVICE_HOST=127.0.0.1 KUBERNETES_SERVICE_PORT=6443 \
    prlimit --data=$MEMORY d7y-manager --config manager.yaml >manager.log 2>&1 &
manager=$!
await curl -s 127.0.0.1:8001/healthy
await grep 'GET /api/v1/pods?watch' api.log
# Without a seed, the manager lists nothing.
MEMBER='manager: {address: 127.0.0.1:65003}' peer seed
await sh -c "curl -s 127.0.0.1:8001/metrics | grep 'd7y_manager_members{kind=\"seed\"} 1'"
d7y login --password-stdin http://127.0.0.1:8080 <<<'correct horse battery'

# pod CASE: each pod has a namespace of its own, so that the limits of a namespace skip none of them.
pod() {
    printf '{"type": "ADDED", "object": {"metadata": {"uid": "%s", "namespace": "%s", "name": "server"}, %s, %s}}\n' "$1" "$1" \
        '"status": {"conditions": [{"type": "PodScheduled", "status": "False"}]}' \
        '"spec": {"volumes": [{"csi": {"driver": "d7y.io", "volumeAttributes": {"source": "hf://org/case-'"$1"'", "endpoint": "'$URL'/hub"}}}]}'
}
{
    printf 'HTTP/1.1 200 OK\r\n\r\n'
    # Huge responses, and then many pods whose pages never end. A usual model has up to 50 files, and `large` has 500.
    for answer in objects body error name fields{1..8} large; do pod "$answer"; done
} >&3

# The manager takes the pods in their order.
has_ended() { ! kill -0 $manager || grep 'running a preheat job' manager.log; }
await has_ended
kill -0 $manager
is "$(d7y job ls | grep -o 'case-[a-z]*')" = case-large
# The manager has not skipped the listings.
is "$(awk '$1 == "lo:" {print $2}' /proc/net/dev)" -gt $((MEMORY / 2))
