# shellcheck shell=bash
# A model that is pinned by its commit costs its hub one question for each load once the cluster has it, and loads while the hub fails.
. "$(dirname "$0")/lab.sh"
. "$HERE/hub.sh"
repository org/open 2 3000000; repository org/gated 1 3000000; repository org/later 1 3000000; repository org/baked 1 3000000
head -c 5000 /dev/urandom >repos/org/open/training_args.bin
start_hub
open=$(pinned org/open) gated=$(pinned org/gated) later=$(pinned org/later)
export HF_HUB_DISABLE_PROGRESS_BARS=1 HF_HUB_DISABLE_TELEMETRY=1
node() { HUB_ENDPOINT=$HUB_URL HUB="listen: 127.0.0.1:${PORT[$1]}01" peer "$1"; }
empty() { crash "$1"; rm -r "$1"; node "$1"; }
# loads NODE NAME@COMMIT get|mount|client: the node has the right files in this way.
loads() {
    local out && out=$(mktemp -d -p .)
    case $3 in
    get) at "$1" get "hf://$2" -o "$out" 2>>loads.log ;;
    mount) at "$1" mount "hf://$2" "$out" 2>>loads.log ;;
    client) HF_ENDPOINT=http://127.0.0.1:${PORT[$1]}01 HF_HOME=$out.home hf download "${2%@*}" --revision "${2#*@}" --local-dir "$out" &>>loads.log ;;
    esac
    diff -r -x .cache "$out" "repos/${2%@*}"
}
node seed; node one; node two

# Another node only asks whether the repository is still public, unless the hour changes, which costs one more listing.
loads one "$open" get
for way in get mount client; do
    empty two; hour=$((EPOCHSECONDS / 3600))
    loads one "$open" get; : >repos/requests; loads two "$open" $way
    [ "$hour" != $((EPOCHSECONDS / 3600)) ] || is -z "$(grep org/open repos/requests | grep -v /revision/ || true)"
done
HF_TOKEN=hf_good loads one "$gated" get
# The first download uses a signed URL, and the second shows that the file is public.
at seed get hf://org/later -o branch 2>>loads.log; loads one "$later" get

# Restarted peers remember what is public.
crash seed; start seed; crash one; start one
for fault in 429:get 503:mount down:client; do
    if [ "${fault%:*}" = down ]; then stop_hub; else echo "${fault%:*}" >repos/fault; fi
    empty two
    loads two "$open" "${fault#*:}"
    HF_TOKEN=hf_good loads one "$gated" "${fault#*:}"
done
loads two "$later" get
at two get "hf://$open/sub/a b.txt" -o single; cmp single "repos/org/open/sub/a b.txt"
missing=http://127.0.0.1:4301/org/open/resolve/${open#*@}/adapter_config.json
is "$(curl -sI "$missing" -o /dev/null -w '%{http_code} %header{x-error-code}')" = "404 EntryNotFound"
# The proof of access belongs to one token on one node.
refused . at one get "hf://$gated" -o none
HF_TOKEN=hf_other refused . at one get "hf://$gated" -o none
HF_TOKEN=hf_good refused . at two get "hf://$gated" -o none
is -z "$(find . -path './none/*' -type f)"

# While the hub is up, it decides.
rm repos/fault; start_hub; echo hf_other >repos/tokens
HF_TOKEN=hf_good refused "needs HF_TOKEN" at one get "hf://$gated" -o none
# Its refusal outlasts the next outage.
stop_hub; HF_TOKEN=hf_good refused . at one get "hf://$gated" -o none; start_hub

# A public repository that becomes gated is refused at its next load.
loads one "$open" client; touch repos/org/open.gated
refused "needs HF_TOKEN" at one get "hf://$open" -o none
refused "needs HF_TOKEN" at two mount "hf://$open" none
HF_ENDPOINT=http://127.0.0.1:${PORT[one]}01 HF_HOME=gated.home refused . hf download org/open --revision "${open#*@}" --local-dir gated.out
stop_hub; refused . at one get "hf://$open" -o none; start_hub
rm repos/org/open.gated; loads one "$open" get

# A client that knows a file's Xet hash from the hub's own listing gets a token for the peer.
baked=$(pinned org/baked) hash=$(sha256 repos/org/baked/model-1.bin | rev)
server=$(curl -sf "http://127.0.0.1:4201/api/models/org/baked/xet-read-token/${baked#*@}" -o /dev/null -w '%header{x-xet-cas-url}')
is "${server%%/-/xet/*}" = http://127.0.0.1:4201
curl -sf "$server/v1/reconstructions/$hash" | grep -q '"unpacked_length":3000000'

# A prefix needs no slash.
as store 8101
at one get s3://org/open -o prefix 2>>loads.log; diff -r prefix repos/org/open
at one mount s3://org/open prefix-mount; diff -r prefix-mount repos/org/open
refused 404 at one get s3://org/ope -o none

# Many small files have a snapshot too. Its pages are as long as the hub's.
stop_hub; PAGE_ENTRIES=1000 start_hub
mkdir repos/org/many; for n in {1..1100}; do echo "$n" >"repos/org/many/$n.json"; done
at one mount "hf://$(pinned org/many)" many-one 2>>loads.log; cmp many-one/7.json repos/org/many/7.json
hour=$((EPOCHSECONDS / 3600)); at one get "hf://$(pinned org/many)/7.json" -o seven 2>>loads.log; : >repos/requests
at two mount "hf://$(pinned org/many)" many-two 2>>loads.log; cmp many-two/7.json seven
[ "$hour" != $((EPOCHSECONDS / 3600)) ] || is "$(grep -cE 'HEAD.*org/many|org/many/tree/' repos/requests || true)" = 0
