# A ModelPack is preheated, and is there for a mount and for Dragonfly's DownloadTask; then the files of hubs and of a directory.
. "$(dirname "$0")/lab.sh"
# The usual port is the manager's here.
HTTP=http://127.0.0.1:8100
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

curl -fs -u 'root:correct horse battery' -X PATCH --json "{\"warm_up\": [\"$REGISTRY/model:1\"]}" 127.0.0.1:8080/api/v1/clusters/1 >/dev/null
at one warm-up --on-failure hold --timeout 2m 2>warm-up.log
grep -q 'has the 1 image' warm-up.log
await sh -c "d7y preheat stat oci://$REGISTRY/model:1 | grep one,seed"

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

random www/signed/weights 3000001; random www/small/config.json 9
for n in $(seq 257); do random "www/many/$n" 9; done
echo '{"sha": "0123abc", "siblings": []}' >www/info.json
echo '[{"path": "config.json", "size": 9}]' >www/tree.json
echo '[{"path": "model.safetensors", "size": 3000001}]' >www/tree2.json
echo '{"Data": {"Files": [{"Path": "w", "Size": 3000001, "Sha256": "'"$(sha256 www/signed/weights)"'"}]}}' >www/files.json
web
refused "needs HF_TOKEN" at one preheat hf://org/model
export HF_TOKEN=hf_good MODELSCOPE_API_TOKEN=ms_good
at one preheat hf://org/model ms://org/model $HTTP/many/ -H 'Needless: yes' --scope all-peers 2>preheat.log
grep -q 'skipping ".*config.json"' preheat.log
before="$(received one seed) $(received one origin)"
at one get hf://org/model/model.safetensors; at one get ms://org/model -o ms; at one get -r $HTTP/many/ -o many
cmp model.safetensors www/signed/weights; cmp ms/w www/signed/weights; diff -r many www/many
is "$(received one seed) $(received one origin)" = "$before"
is "$(sent /signed/)" -lt 6000100
# The cluster has seen no token, and ended jobs have no signature.
is -z "$(grep -rl 'hf_good\|ms_good' manager* scheduler* seed* || true)"
cp -r manager copy
python - copy/*.db <<'END'
import sqlite3, sys
rows = str(sqlite3.connect(sys.argv[1]).execute("select reference from job_layer").fetchall())
assert "/signed/weights" in rows and "Signature=" not in rows
END
