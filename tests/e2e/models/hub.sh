# shellcheck shell=bash
# The steps for hub.py, whose repositories are in repos/. HUB_HOST is its address.
HUB_HOST=${HUB_HOST:-127.0.0.1}
HUB_URL=http://$HUB_HOST:8100 STORE_URL=http://$HUB_HOST:8101
export HUB_URL STORE_URL

# HUB_RATE limits the bytes per second of each connection.
start_hub() {
    mkdir -p repos && echo hf_good hf_other >repos/tokens && : >repos/requests
    python3 "$(dirname "${BASH_SOURCE[0]}")/hub.py" repos "$HUB_HOST" ${HUB_RATE:+"$HUB_RATE"} 2>>hub.log &
    HUB_PID=$!
    await curl -s "$HUB_URL"
}

stop_hub() { kill "$HUB_PID" && ! wait "$HUB_PID" 2>/dev/null; }

# repository ORG/NAME SHARDS BYTES: creates a model with these weights, and with small, nested and empty files.
repository() {
    local shard
    mkdir -p "repos/$1/sub"
    for shard in $(seq "$2"); do head -c "$3" /dev/urandom >"repos/$1/model-$shard.bin"; done
    echo "{\"name\": \"$1\"}" | tee "repos/$1/config.json" >"repos/$1/sub/a b.txt"
    : >"repos/$1/empty"
}

# pinned ORG/NAME: prints the name with its commit.
pinned() { echo "$1@$(printf %s "$1" | sha1sum | cut -c-40)"; }

# requests KIND: prints how many of them have come.
requests() { grep -c "^$1 " repos/requests || true; }

# sent_of PATTERN: prints the bytes that were sent for the paths that match.
sent_of() { awk -v path="$1" '$3 ~ path { sum += $5 } END { printf "%.0f\n", sum }' repos/requests; }
