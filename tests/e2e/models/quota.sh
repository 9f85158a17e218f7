# shellcheck shell=bash
# The hub's quota for anonymous requests is used up. Readers without a token wait for its reset, and those with one do not.
# WINDOW is the time until the reset in seconds. From 130 on, it exceeds the deadline of a mount's read.
WINDOW=${1:-40}
export LIMIT=$((WINDOW + 300))
. "$(dirname "$0")/lab.sh"
. "$HERE/hub.sh"
for name in get mount token-get token-mount token-client client; do repository "org/$name" 1 20000000; done
random repos/org/mount/small.bin 5000
start_hub
node() { HUB_ENDPOINT=$HUB_URL HUB="listen: 127.0.0.1:${PORT[$1]}01" peer "$1"; }
node seed; node one; node two
weights() { curl -sL "http://127.0.0.1:4201/org/$1/resolve/$(pinned "org/$1" | cut -d@ -f2)/model-1.bin" "${@:2}"; }
at one mount "hf://$(pinned org/mount)" one-mount
at two mount "hf://$(pinned org/mount)" two-mount
for name in get client; do at one get "hf://$(pinned "org/$name")/config.json" -o "$name.json"; done

echo $((EPOCHSECONDS + 300)) >repos/anonymous-reset
HF_TOKEN=hf_good at one get "hf://$(pinned org/token-get)" -o token-get; diff -r token-get repos/org/token-get
HF_TOKEN=hf_good at two mount "hf://$(pinned org/token-mount)" token-mount; diff -r token-mount repos/org/token-mount
weights token-client --oauth2-bearer hf_good | cmp - repos/org/token-client/model-1.bin
# The seed has read the weights at signed URLs.
is "$(received seed origin)" -ge 60000000

# A reader that meets the quota waits for all of it, and does not keep asking.
echo $((EPOCHSECONDS + WINDOW)) >repos/anonymous-reset; : >repos/requests
pids=()
at one get "hf://$(pinned org/get)" -o got --disable-back-to-source 2>get.log & pids+=($!)
for file in model-1.bin small.bin config.json; do
    for mount in one-mount two-mount; do cmp "$mount/$file" "repos/org/mount/$file" & pids+=($!); done
done
# A client of the hub endpoint gets the hub's answer, and waits by itself.
is "$(weights client -o /dev/null -w '%{http_code} %header{ratelimit}' | cut -d';' -f1)" = '429 "resolvers"'
for pid in "${pids[@]}"; do wait "$pid"; done
diff -r got repos/org/get
is "$(grep -c ' 429 ' repos/requests)" -le 20
is "$(sent_of /stored/org/get)" -le 21000000
is "$(sent_of /stored/org/mount)" -le 21000000
