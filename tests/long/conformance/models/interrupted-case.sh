# shellcheck shell=bash
# One case of interrupted.sh, with a new model, an empty seed and an empty node. It prints the copies that the origin sent.
# usage: interrupted-case.sh LOADER s3|hub|mirror|mount|volume direct|SECONDS
# With `direct`, the loader runs once without d7y. Otherwise it is killed in mid-download, and starts again after SECONDS.
LIMIT=600
. "$(dirname "$0")/../../../e2e/models/lab.sh"
# shellcheck source=../../../e2e/models/hub.sh
. "$HERE/hub.sh"
# shellcheck source=../../../e2e/models/driver.sh
. "$HERE/driver.sh"
loader=$1 route=$2 pause=$3 MODEL=repos/org/model ENDPOINT=127.0.0.1:4201
MAX_PERCENT=105
# The time for which the origin sends a file over one connection. If the rest of a file arrived soon after the kill,
# the test would miss a peer that gives up a download without clients and then starts from the beginning.
FILE_SECONDS=45

# Adds to hub.py the list of branches that llama.cpp requests, and a registry that redirects to its storage as Ollama's does.
start_front() {
    local pinned weights=$MODEL/model-F32.gguf config=repos/registry/config.json
    local type=application/vnd.docker.distribution.manifest.v2+json
    pinned=$(pinned org/model)
    mkdir repos/registry && echo '{"model_format": "gguf", "model_family": "llama"}' >$config
    local -A digest=([$weights]=$(jq -r '.[0].lfs.oid' listing.json) [$config]=$(sha256 $config))
    descriptor() { echo "{\"mediaType\": \"application/vnd.$1\", \"digest\": \"sha256:${digest[$2]}\", \"size\": $(size "$2")}"; }
    blob() { echo "location /v2/org/model/blobs/sha256:${digest[$1]} { return 307 $STORE_URL/stored/${1#repos/}?Signature=good; }"; }
    cat >nginx.conf <<END
daemon off; master_process off; pid nginx.pid; events {}
http { access_log access.log; server {
    listen ${HTTP#*//}; listen $REGISTRY;
    default_type application/json;
    location / { proxy_pass $HUB_URL; proxy_redirect off; }
    location = /api/models/org/model/refs { return 200 '{"branches": [{"name": "main", "targetCommit": "${pinned#*@}"}]}'; }
    location = /v2/ { return 200 '{}'; }
    location /v2/org/model/manifests/ {
        default_type $type;
        return 200 '{"schemaVersion": 2, "mediaType": "$type",
            "config": $(descriptor docker.container.image.v1+json $config),
            "layers": [$(descriptor ollama.image.model "$weights")]}';
    }
    $(blob $config)
    $(blob "$weights")
} }
END
    nginx -e error.log -c nginx.conf -p ~ &
    await curl -fs "$REGISTRY/v2/"
    HUB_ENDPOINT=$HTTP
}

start_origin() {
    local format=safetensors
    [[ $loader != @(llama.cpp|ollama) ]] || format=gguf
    mkdir -p $MODEL && "$JUDGES/python" "$HERE/../../long/conformance/models/generate.py" $format $MODEL
    BYTES=$(cat $MODEL/model* | wc -c) HUB_ENDPOINT=$HUB_URL
    local files=("$MODEL"/model*)
    HUB_RATE=$((BYTES / ${#files[@]} / FILE_SECONDS)) start_hub
    # The origin hashes the files for its first listing. On a busy machine that takes longer than clients wait for a response.
    curl -fsS "$HUB_URL/api/models/org/model/tree/main" -o listing.json
    [ $format != gguf ] || start_front
}

start_cluster() {
    local store="{buckets: [org], endpoint: '$STORE_URL', accessKeyId: store, secretAccessKey: store-secret-0123456}"
    peer seed
    HUB="listen: $ENDPOINT" peer one "mirror: {listen: $ENDPOINT, defaultRegistry: '$REGISTRY'}" \
        "s3: {listen: $ENDPOINT, stores: [$store]," \
        "  keys: [{accessKeyId: reader, secretAccessKey: reader-secret-0123456, access: read, buckets: [org]}]}"
    [ "$route" != volume ] || start_driver
}

# Sets `source` and the loader's environment.
point_at_origin() {
    case $route in
    s3) source=s3://org/model && as store 8101 ;;
    # The origin announces Xet hashes, but has no Xet server.
    hub) source=hf://org/model && export HF_ENDPOINT=$HUB_ENDPOINT HF_HUB_DISABLE_XET=1 ;;
    # Ollama needs a redirect to another host name.
    mirror) source=http://localhost:${REGISTRY#*:}/org/model:1 ;;
    mount | volume)
        source=downloaded
        find $MODEL -type f -printf "$HUB_URL/org/model/resolve/main/%f\n" |
            xargs -n 1 -P 0 curl -fsSL --remote-name --create-dirs --output-dir $source
        ;;
    esac
}

point_at_d7y() {
    case $route in
    s3) source=s3://org/model && as reader "${ENDPOINT#*:}" ;;
    hub) source=hf://org/model && export HF_ENDPOINT=http://$ENDPOINT ;;
    mirror) source=http://$ENDPOINT/org/model:1 ;;
    mount) source=mounted && at one mount hf://org/model $source 2>>mount.log ;;
    volume) source=pods/server/mount ;;
    esac
}

# prepare_loader first|last: the loader imports its libraries and waits at the gate, so that the imports do not lengthen a pause.
prepare_loader() {
    setsid bash "$HERE/../../long/conformance/models/load.sh" "$loader" "$source" &>"loader-$1.log" &
    PID[$1]=$!
}

# A volume downloads from the moment it is published, so that must wait until the loader is ready to read.
start_loader() {
    { [[ $route != volume || $pause = direct ]] || publish server source=hf://org/model >&2; } >gate
}

# Prints a lower bound of the bytes that the origin has sent. Its log has a response only after the response has ended.
progress() {
    ss -Htin state established sport = :8101 | grep -o 'bytes_acked:[0-9]*' |
        awk -F: -v logged="$(sent_of model-)" '{ open += $2 } END { printf "%.0f\n", (open > logged ? open : logged) }' || true
}
is_due() { (($(progress) >= BYTES / 3)) || ! kill -0 "${PID[first]}"; }
has_ended() { ! pgrep -g "${PID[first]}" --runstates D,R,S; }

interrupt_loader() {
    local status=0
    until is_due; do sleep 0.3; done
    kill -9 -- "-${PID[first]}"
    wait "${PID[first]}" 2>/dev/null || status=$?
    is $status = 137
    is "$(progress)" -lt "$BYTES"
    await has_ended
    # The pod is deleted too. A volume that stays would hide the interruption from the peer.
    [ "$route" != volume ] || unpublish server
}

is_origin_idle() { ! ss -Htn state established sport = :8101 | grep -qvE '^[0-9]+ +0 '; }
# The origin has three threads, and one more for each connection.
has_origin_logged_all() { grep -q '^Threads:\s3$' "/proc/$HUB_PID/status"; }

# Prints the origin's responses by file and status, and the first of each kind of warning.
explain() {
    awk '$2 == "GET" && $5 { count[$3 " " $4]++; bytes[$3 " " $4] += $5 }
        END { for (key in count) print key ":", count[key], "responses,", bytes[key], "bytes" }' repos/requests | sort
    grep -sE 'WARN|resuming' one.log seed.log | awk '{ kind = $0; sub(/:.*Z /, "", kind) } !seen[kind]++' || true
}

mkfifo gate
start_origin
if [ "$pause" = direct ]; then
    point_at_origin
    prepare_loader last
else
    start_cluster
    point_at_d7y
    prepare_loader first
    start_loader
    prepare_loader last
    interrupt_loader
    date -u +'The loader was killed at %T.' >&2
    sleep "$pause"
fi
start_loader
wait "${PID[last]}"

# A download that outlives the loader counts too.
await is_origin_idle
if [ "$pause" != direct ]; then
    from_seed=$(received one seed) from_origin=$(received one origin)
    echo "Of $BYTES bytes, the node received $from_seed from the seed and $from_origin from the origin." >&2
    # A loader that bypasses d7y may cost one copy too.
    is $((from_seed + from_origin)) -ge "$BYTES"
    # A mount may have connections to the origin too.
    case $route in mount) umount "$source" ;; volume) unpublish server ;; esac
    { crash one && crash seed; } 2>/dev/null
fi
# Ollama's server still holds its connections.
kill -9 -- "-${PID[last]}" 2>/dev/null || true
await has_origin_logged_all
sent=$(sent_of model-)
awk "BEGIN { printf \"%.2f\n\", $sent / $BYTES }"
explain >&2
is "$sent" -ge "$BYTES"
[ "$pause" = direct ] || is $((sent * 100 / BYTES)) -le $MAX_PERCENT
