# Sourced first by each script here, which then runs in namespaces of its own, in an empty directory: its processes, mounts, ports and
# files end with it. BIN has d7y's programs, TOOLS what `cargo xtask test` has installed.
set -Eeuo pipefail
HERE=$(dirname "$(realpath "${BASH_SOURCE[0]}")")
if [ $$ != 1 ]; then
    BIN=$(realpath "${BIN:-$HERE/../../../target/debug}") TOOLS=$(realpath "${TOOLS:-$HERE/../../../target/tools}")
    [ "${1:-}" != --without-passthrough ] || exec python3 "$HERE/without-passthrough.py" bash "$0" "${@:2}"
    exec timeout --foreground -s KILL "${LIMIT:-300}" unshare --net --pid --mount-proc --kill-child env -i LANG=C.UTF-8 HOME=/run/lab \
        JUDGES="$TOOLS/judges/bin" \
        PATH="$BIN:$TOOLS/python/bin:$TOOLS/rclone/bin:$TOOLS/seaweedfs/bin:$TOOLS/oras/bin:/usr/bin:/usr/sbin" bash "$(realpath "$0")" "$@"
fi
trap 'echo "FAILED ${BASH_SOURCE[0]##*/}:$LINENO (${BASH_LINENO[*]}): $BASH_COMMAND" >&2' ERR
trap '[ $? = 0 ] || tail -n 8 ./*.log >&2' EXIT
trap 'exit 1' INT TERM
ip link set lo up
mount -t tmpfs lab /run
mkdir -p ~/www && cd
HTTP=http://127.0.0.1:8000 REGISTRY=127.0.0.1:5000
d7y cluster init --file ~/keys/cluster.secret &>/dev/null
CLUSTER="cluster: {secretFile: $HOME/keys/cluster.secret}"
ORIGINS="origin: {registries: [{host: 127.0.0.1}, {host: $REGISTRY, scheme: http}]}"
declare -A PORT=([seed]=41 [one]=42 [two]=43) PID

await() {
    local end=$((SECONDS + 90))
    until "$@" >/dev/null 2>&1; do
        ((SECONDS < end)) || { echo "never: $*" >&2; return 1; }
        sleep 0.05
    done
}
is() { [ "$@" ] || { echo "not so: $*" >&2; return 1; }; }
# refused WORDS COMMAND...: it fails, and says so.
refused() { ! "${@:2}" >/dev/null 2>said && grep -q -- "$1" said || { cat said >&2; return 1; }; }
# A response that ranges replace loses its socket buffers. On loopback they could hold half of a test's file.
small_socket_buffers() { echo 4096 131072 524288 | tee /proc/sys/net/ipv4/tcp_{r,w}mem >/dev/null; }
# Prints yes or no. A kernel with FUSE passthrough knows this ioctl, and refuses it for a descriptor without a mount.
passthrough() {
    local reply
    reply=$(python3 -c 'import fcntl; fcntl.ioctl(0, 0x4010E501, bytes(16))' </dev/fuse 2>&1) || true
    if [[ $reply = *PermissionError* ]] && grep -q fuse_passthrough_mmap /proc/kallsyms; then echo yes; else echo no; fi
}
random() { mkdir -p "$(dirname "$1")" && head -c "$2" /dev/urandom >"$1"; }

# peer seed|one|two [LINE OF YAML]...
peer() {
    cat >"$1.yaml" <<END
peerId: $1
${MEMBER:-standalone: true}
$([[ $1 != seed* ]] || echo "role: seed")
$([[ $1 = seed && ! -v SEEDS ]] || echo "seeds: [${SEEDS:-127.0.0.1:4100}]")
$CLUSTER
indexTrust: {signingKeyFile: $HOME/$([[ $1 != seed* ]] || echo keys/)index.key}
store: {directory: $HOME/$1, limit: ${STORE:-8GiB}, keepFreePercent: 0}
local: {socket: $HOME/$1.sock}
transfer: {listen: 127.0.0.1:${PORT[$1]}00}
observability: {listen: [127.0.0.1:${PORT[$1]}02]}
$ORIGINS
hub: {endpoint: ${HUB_ENDPOINT:-$HTTP/hub}, modelscopeEndpoint: $HTTP/ms, ${HUB:-}}
$([[ ! -v PATIENCE ]] || echo "fetch: {originFallbackAfter: $PATIENCE}")
$(printf '%s\n' "${@:2}")
END
    start "$1"
}
start() {
    d7y-peer --config "$1.yaml" >>"$1.log" 2>&1 &
    PID[$1]=$!
    await curl -s "127.0.0.1:${PORT[$1]}02/healthy"
}
crash() { kill -9 "${PID[$1]}" && ! wait "${PID[$1]}" 2>/dev/null; }
at() { d7y "${@:2}" --peer "$1.yaml"; }
SLOW='rates: {backToSource: 1MiB}'
hurry() { sed -i /^rates/d "$1.yaml" && kill -HUP "${PID[$1]}"; }
# received PEER origin|seed|node
received() { curl -s "127.0.0.1:${PORT[$1]}02/metrics" | awk -v name="d7y_peer_received_bytes_total{source=\"$2\"}" '$1 == name {n = $2} END {print n ? n : 0}'; }

# nginx with www/, and www/signed/weights as the large file of both hubs. With DATED, it sends Last-Modified.
web() {
    [ -e www/signed/weights ] || random www/signed/weights 1
    sed "/ssl/d; ${DATED:+/# undated/d;} s/@HTTP@/${HTTP#*//}/; s/@COMMIT@/0123abc/; s/@DIGEST@/$(sha256 www/signed/weights)/; s/@BYTES@/$(size www/signed/weights)/" \
        "$HERE/../../integration/swarm/endpoints/nginx.conf" >nginx.conf
    nginx -e error.log -c nginx.conf -p ~ &
    await curl -s $HTTP/ping
}
# The bytes of files that it has sent under this path.
sent() { curl -s $HTTP/ping && awk -v path="$1" 'index($2, path) == 1 && $3 ~ /^20/ {n += $4} END {printf "%.0f\n", n}' access.log; }
sha256() { sha256sum "$1" | cut -c-64; }
size() { stat -c %s "$1"; }

registry() {
    echo "{version: 0.1, log: {level: error}, storage: {filesystem: {rootdirectory: $HOME/registry}}, http: {addr: '$REGISTRY'}, ${1:-}}" >registry.yaml
    docker-registry serve registry.yaml >registry.log 2>&1 &
    await curl -s $REGISTRY
}

# SeaweedFS at port 8333. It puts sockets into /tmp, below which its own program may lie.
store() {
    echo '{"identities": [{"name": "store", "credentials": [{"accessKey": "store", "secretKey": "store-secret-0123456"}], "actions": ["Admin"]}]}' >weed.json
    mkdir -p weed
    # Not seven volumes for each bucket: the suites make hundreds of buckets.
    local -x WEED_MASTER_VOLUME_GROWTH_COPY_1=1
    unshare --mount sh -c 'mount -t tmpfs lab /tmp && exec /proc/self/fd/3 "$@"' weed server -dir weed -ip 127.0.0.1 -master.peers none \
        -master.volumeSizeLimitMB 1024 -volume.max 5000 -s3 -s3.config weed.json 3<"$(which weed)" >weed.log 2>&1 &
    PID[store]=$!
    await curl -s 127.0.0.1:8333
    # Once it has a volume, it fails writes until it is 15 s old. The first of these makes that volume, and the second waits.
    await curl -fs '127.0.0.1:9333/dir/assign?collection=first'
    await curl -fs '127.0.0.1:9333/dir/assign?collection=second'
}
# gateway one|two [KEYS OF THE STORE]: at port 4201 or 4301, with the access keys admin, writer and reader.
gateway() {
    local key='{accessKeyId: %s, secretAccessKey: %s-secret-0123456, access: %s, buckets: ["%s"]},'
    peer "$1" "s3: {listen: 127.0.0.1:${PORT[$1]}01, keys: [$(printf "$key" admin admin admin '*' writer writer write models reader reader read models)]," \
        "  stores: [{buckets: ['*'], endpoint: 'http://127.0.0.1:8333', accessKeyId: store, secretAccessKey: store-secret-0123456, ${2:-}}]}"
}
# as KEY PORT
as() { export AWS_ACCESS_KEY_ID=$1 AWS_SECRET_ACCESS_KEY=$1-secret-0123456 AWS_REGION=us-east-1 {AWS,S3}_ENDPOINT_URL=http://127.0.0.1:$2; }
