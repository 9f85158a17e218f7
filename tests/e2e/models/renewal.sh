# shellcheck shell=bash disable=SC1091,SC2034
# Signed URLs expire twice during each download. Every command and endpoint continues with a new one, and the seed reads the file.
. "$(dirname "$0")/lab.sh"
# The usual port is the manager's here.
HTTP=http://127.0.0.1:8100 bytes=7500001
python3 "$HERE/expiring.py" 2>expiring.err &
await curl -s $HTTP/none
printf '%s\n' "$CLUSTER" "directory: $HOME/manager" 'initialRootPassword: correct horse battery' 'rest: {listen: 127.0.0.1:8080}' >manager.yaml
MEMBER='manager: {address: 127.0.0.1:65003}'
printf '%s\n' "$CLUSTER" "$MEMBER" >scheduler.yaml
for daemon in manager scheduler; do d7y-$daemon --config $daemon.yaml >$daemon.log 2>&1 & done
await curl -s 127.0.0.1:8001/healthy
peer seed
HUB='listen: 127.0.0.1:4201' peer one "s3: {listen: 127.0.0.1:4203, keys: [{accessKeyId: app, secretAccessKey: app-secret-0123456, buckets: ['*']}]," \
    "  stores: [{buckets: ['*'], endpoint: '$HTTP', accessKeyId: store, secretAccessKey: store-secret-0123456}]}"
for port in 4102 4202; do await sh -c "curl -s 127.0.0.1:$port/metrics | grep 'scheduler_connected 1'"; done
d7y login --password-stdin http://127.0.0.1:8080 <<<'correct horse battery'
sed 's/one.sock/none.sock/' one.yaml >alone.yaml
as store 8100
export MODELSCOPE_API_TOKEN=ms_good

# check NAME COMMAND...: the command prints the new file NAME, and no renewal makes the origin send it from its start again.
check() {
    random "www/$1" $bytes
    "${@:2}" | cmp - "www/$1"
    is "$(awk -v name="/$1\$" '$1 ~ name && $2 < 300 {n += $3} END {print n}' origin.log)" -le $((bytes * 105 / 100))
}
get() { at "$1" get -o - "${@:2}"; }
mounted() { at "$1" mount "$2" "m-${2##*/}" && cat "m-${2##*/}/${2##*/}"; }
preheated() { at one preheat "$1" --scope all-peers >&2 && get one "$1" --disable-back-to-source; }
from_gateway() {
    curl -fsS --aws-sigv4 aws:amz:us-east-1:s3 -u app:app-secret-0123456 -H 'x-amz-content-sha256: UNSIGNED-PAYLOAD' "127.0.0.1:4203/bucket/$1"
}

check hf get one hf://org/model/hf --disable-back-to-source
check ms get one ms://org/model/ms --disable-back-to-source
check s3 get one s3://bucket/s3 --disable-back-to-source
check hub-endpoint curl -fsS 127.0.0.1:4201/org/model/resolve/main/hub-endpoint
check ms-endpoint curl -fsS -b m_session_id=ms_good '127.0.0.1:4201/-/modelscope/api/v1/models/org/model/repo?FilePath=ms-endpoint'
check gateway from_gateway gateway
check hf-mount mounted one hf://org/model/hf-mount
check hf-preheat preheated hf://org/model/hf-preheat
check s3-preheat preheated s3://bucket/s3-preheat
# The node did not even begin a download with an expired URL. That would move the origin lease away from the seed.
is -z "$(awk '/resuming the download/' one.log)"
is "$(received one origin)" = 0

check s3-alone get alone s3://bucket/s3-alone
check s3-mount-alone mounted alone s3://bucket/s3-mount-alone

# A mount without a peer asks a redirecting URL again only when the target has expired: three times, and not for each of its 115 reads.
random www/moved $bytes
at alone mount $HTTP/redirect/moved moved
before=$(grep -c ^/redirect origin.log)
dd if=moved/moved bs=64k iflag=direct status=none | cmp - www/moved
is $(($(grep -c ^/redirect origin.log) - before)) = 3
