# The gateway beside SeaweedFS, in turns: medians, and the peers' memory. It fails where a figure misses its bar; give it release binaries.
# All files are in memory: three times HUGE_MIB. The lab takes no environment, so the sizes go in as arguments.
[ $$ = 1 ] || set -- "${LARGE_MIB:-1024}" "${HUGE_MIB:-4096}" "${ROUNDS:-3}" "${ROUND_SECONDS:-2}"
. "$(dirname "$0")/../../../e2e/models/lab.sh"
LARGE=$(($1 << 20)) HUGE=$(($2 << 20)) ROUNDS=$3 ROUND_SECONDS=$4 STORE=$((2 * ($1 + $2) + 1024))MiB
mount -o remount,size=75% /run
store; peer seed; gateway one; gateway two 'revalidateAfter: 1h'

# The same bytes each time, which neither compress nor repeat.
bytes() { head -c "$1" /dev/zero | openssl enc -aes-128-ctr -K "$(printf %032d "$1")" -iv "$(printf %032d 0)"; }
signed() {
    curl -fsS --aws-sigv4 aws:amz:us-east-1:s3 -u "$AWS_ACCESS_KEY_ID:$AWS_SECRET_ACCESS_KEY" -H x-amz-content-sha256:UNSIGNED-PAYLOAD \
        "$AWS_ENDPOINT_URL/$1" "${@:2}"
}
# put BUCKET BYTES. Each object has a bucket, since SeaweedFS frees room by buckets.
put() { signed "$1" -X PUT && bytes "$2" | signed "$1/object" -T - -H Transfer-Encoding: -H "Content-Length: $2"; }
median() { sort -n "$1" | awk '{all[NR] = $1} END {print all[int((NR + 1) / 2)]}'; }
figure() { echo "$1: $(median "$2") ($(xargs <"$2"))"; }

as admin 4201; put large $LARGE; put small 4096
get() { signed large/object -o /dev/null -w '%{speed_download}' | awk '{printf "%.0f\n", $1 / 2^20}'; }
is_whole() { signed large/object -r 0-0 -o /dev/null -D - | grep 'download-finished: true'; }
for round in $(seq "$ROUNDS"); do
    as store 8333; get >>direct
    as admin 4201; get >>cold
    await is_whole
    get >>warm
    is "$(received seed origin) $(received one origin)" = "$((round * LARGE)) 0"
    for each in one seed; do await at $each task rm s3://large/object; done
done
figure "GET of $1 MiB, MiB/s, SeaweedFS" direct
figure "GET of $1 MiB, MiB/s, gateway, cold (store, seed, node)" cold
figure "GET of $1 MiB, MiB/s, gateway, warm" warm
as store 8333; signed large/object -X DELETE; signed large -X DELETE

as admin 4201; put huge $HUGE
signed huge/object | cmp - <(bytes $HUGE)
for each in one seed; do
    awk '/^VmHWM/ {print int($2 / 1024)}' "/proc/${PID[$each]}/status" >$each.peak
    echo "peak RSS after a PUT and a GET of $2 MiB, MiB, $each: $(<$each.peak)"
done

# The server that is asked has core 0; wrk, and the store behind a gateway, have core 1. The peers start anew, to see one core only.
pin() { taskset -apc "$@" >/dev/null; }
pin 0 $$; for each in one two; do crash $each; start $each; done; pin 1 $$
declare -A URL
presign() { as "$2" "$3"; URL[$1]=$(aws s3 presign s3://small/object); curl -fsS "${URL[$1]}" | cmp - <(bytes 4096); }
aws configure set s3.signature_version s3v4
presign store store 8333; presign one admin 4201; presign two admin 4301
rate() {
    wrk -t 1 -c 16 -d "$ROUND_SECONDS" --timeout 30 "${URL[$1]}" >wrk.log
    awk '/Non-2xx|Socket errors/ {exit 1} /^Requests.sec/ {print int($2)}' wrk.log >>"$1.rate"
}
for _ in $(seq "$ROUNDS"); do
    pin 0 "${PID[store]}"; rate store
    pin 1 "${PID[store]}"; rate one; rate two
done
figure "GETs of 4 KiB a second, SeaweedFS" store.rate
figure "GETs of 4 KiB a second, gateway" one.rate
figure "GETs of 4 KiB a second, gateway with revalidateAfter" two.rate

for each in one seed; do is "$(<$each.peak)" -lt 256; done
is $((10 * $(median warm))) -ge $((9 * $(median direct)))
