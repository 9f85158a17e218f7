# A ModelPack is preheated, and is there for a mount and for Dragonfly's DownloadTask.
. "$(dirname "$0")/lab.sh"
random w 5000001; touch empty
registry
oras push --plain-http $REGISTRY/model:1 --artifact-type application/vnd.cncf.model.manifest.v1+json {w,empty}:application/vnd.cncf.model.weight.v1.raw
printf '%s\n' "$CLUSTER" "$ORIGINS" "directory: $HOME/manager" 'initialRootPassword: correct horse battery' 'rest: {listen: 127.0.0.1:8080}' >manager.yaml
MEMBER='manager: {address: 127.0.0.1:65003}'
printf '%s\n' "$CLUSTER" "$MEMBER" >scheduler.yaml
for daemon in manager scheduler; do d7y-$daemon --config $daemon.yaml >$daemon.log 2>&1 & done
await curl -s 127.0.0.1:8001/healthy
peer seed; peer one
for port in 4102 4202; do await sh -c "curl -s 127.0.0.1:$port/metrics | grep 'scheduler_connected 1'"; done

d7y login --password-stdin http://127.0.0.1:8080 <<<'correct horse battery'
d7y preheat oci://$REGISTRY/model:1 --scope all-peers
before="$(received one seed) $(received one origin)"
is "$before" != "0 0"
at one mount oci://$REGISTRY/model:1 m
cmp m/w w

at one dfdaemon --socket dfdaemon.sock & await test -S dfdaemon.sock
# download URL PATH: says the call's status.
download() {
    python3 -c '
import sys
field = lambda number, value: bytes([number << 3 | 2, len(value) & 127 | 128, len(value) >> 7]) + value
request = field(1, field(1, sys.argv[1].encode()) + field(11, sys.argv[2].encode()))
sys.stdout.buffer.write(len(request).to_bytes(5, "big") + request)' "$@" |
        curl -sS --http2-prior-knowledge --unix-socket dfdaemon.sock -H content-type:application/grpc --data-binary @- -o /dev/null -D - \
            localhost/dfdaemon.v2.DfdaemonDownload/DownloadTask | sed -n 's/grpc-status: \([0-9]*\).*/\1/p'
}
blob=blobs/sha256:$(sha256 w)
is "$(download "http://$REGISTRY/v2/model/$blob" ~/got) $(download "http://$REGISTRY/v2/other/$blob" ~/none) $(download "http://$REGISTRY/v2/model/$blob" none)" = "0 2 3"
cmp got w; is ! -e none
is "$(received one seed) $(received one origin)" = "$before"
