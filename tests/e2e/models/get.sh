# shellcheck shell=bash
# `d7y get` beside `hf download`: its requests to the hub, the hub that it chooses, and its messages.
. "$(dirname "$0")/lab.sh"
. "$HERE/hub.sh"
# On both sides of the number of small files from which they are read by their listing.
for count in 0 1 3 4 20; do
    random "repos/org/s$count/model.bin" 2000000
    random "repos/org/s$count/README.md" 100
    for n in $(seq $count); do random "repos/org/s$count/$n.json" 100; done
done
repository org/ranks 2 3000000; repository org/gated 1 3000000; repository org/near 2 3000000; repository public/m 1 5000
random repos/org/table/part.bin 64000000
random repos/org/nested/config.json 100; random repos/org/nested/onnx/config.json 100
PAGE_ENTRIES=1000 start_hub
HUB_ENDPOINT=$HUB_URL HUB="listen: 127.0.0.1:4101" peer seed
echo "{local: {socket: $HOME/none.sock}, hub: {endpoint: 'http://127.0.0.1:1'}}" >none.yaml
export HF_ENDPOINT=$HUB_URL HF_HUB_DISABLE_TELEMETRY=1 HF_HUB_DISABLE_UPDATE_CHECK=1 HF_HUB_DISABLE_XET=1
# cost COMMAND...: prints the number of its requests to the hub.
cost() { : >repos/requests && "$@" &>>get.log && requests hub; }

for name in org/s{0,1,3,4,20}; do
    for run in first again; do
        most=$(cost hf download "$name" --local-dir hf/"$name")
        for node in none seed; do
            ours=$(cost at $node get hf://"$name" -o $node.out/"$name")
            echo "$name, $run, $node: $ours requests, and $most by hf"
            is "$ours" -le "$most"
            diff -r $node.out/"$name" repos/"$name"
        done
    done
done

# A complete directory needs no hub, and a changed file is noticed.
model=hf://$(pinned org/s20)
for node in none seed; do
    out=$node.out/org/s20
    is "$(cost at $node get "$model" -o $out)" = 0
    cp -p $out/7.json older; random $out/7.json 100; touch -r older $out/7.json
    at $node get "$model" -o $out 2>>get.log; diff -r $out repos/org/s20
    at $node get "$model" --include 1.json -o $out 2>>get.log
    is "$(cost at $node get "$model" -o $out)" = 0
    refused digest at $node get "$model" -o $out --digest "sha256:$(sha256 $out/1.json)"
    at $node get "$model" --include 1.json -o $node.part 2>>get.log
    at $node get "$model" -o $node.part 2>>get.log; diff -r $node.part repos/org/s20
done
is "$(cost at none get "$model" -o none.out/org/s20 --no-cache)" -gt 20

# A large file that is in place is not downloaded again, even if the peer no longer has it.
at seed get hf://org/ranks -o kept 2>>get.log
at seed task rm hf://org/ranks/ 2>>get.log
rm kept/model-1.bin; : >repos/requests
at seed get hf://org/ranks -o kept 2>said; diff -r kept repos/org/ranks
grep -q '^model-2.bin: .*already complete' said
is "$(sent_of /stored/org/ranks/model-2)" = 0
# The peer has now downloaded the other file twice, and this command only once.
grep -q '^model-1.bin: .*, 3.0 MB from origin' said

# A file that is changed while the others still download is not recorded as right.
model=hf://$(pinned org/ranks)
at none get "$model" -o edited --rate 1MB 2>>get.log & pid=$!
await test -e edited/config.json
random edited/config.json "$(size edited/config.json)"
wait "$pid"
at none get "$model" -o edited 2>>get.log; diff -r edited repos/org/ranks

# Four commands with one directory download each file once.
: >repos/requests; pids=()
for _ in 1 2 3 4; do at none get hf://org/ranks -o ranks --rate 6MB 2>>get.log & pids+=($!); done
for pid in "${pids[@]}"; do wait "$pid"; done
diff -r ranks repos/org/ranks
is "$(sent_of /stored/org/ranks)" -le 6000100
is "$(grep -c 'GET .*config.json 200' repos/requests)" = 1

# The environment's token goes to the environment's hub, which may be a peer.
export HF_TOKEN=hf_good
at none get hf://org/gated -o gated 2>>get.log; diff -r gated repos/org/gated
HF_ENDPOINT=http://127.0.0.1:1 refused 'none was given' at none get hf://org/gated --hf-base-url "$HUB_URL" -o none
HF_ENDPOINT=http://127.0.0.1:1 at none get hf://org/gated --hf-base-url "$HUB_URL" --hf-token hf_good -o flagged 2>>get.log
: >repos/requests
for node in none seed; do
    HF_ENDPOINT=http://127.0.0.1:4101/ at $node get hf://org/near -o $node.near 2>$node.said; diff -r $node.near repos/org/near
done
is "$(sent_of /stored/org/near)" -le 6000100
is "$(grep -c 'already cached' seed.said)" -ge 2
unset HF_TOKEN
# A saved token does not go to a hub that only a flag names.
mkdir saved; echo hf_good >saved/token
HF_HOME=saved at none get hf://org/gated -o logged-in 2>>get.log
HF_HOME=saved HF_ENDPOINT='' at seed get hf://org/gated --hf-base-url "$HUB_URL/" -o configured 2>>get.log
HF_HOME=saved HF_ENDPOINT='' refused 'none was given' at none get hf://org/gated --hf-base-url "$HUB_URL" -o none

# One column of a table does not fetch the table.
for range in 4-2000003 40000000-41999999; do
    is "$(curl -sf -r $range 127.0.0.1:4101/org/table/resolve/main/part.bin -o /dev/null -w '%header{cache-status}')" = 'd7y; fwd=bypass; detail=small-range'
done
has_sent_columns() { is "$(sent_of /stored/org/table)" = 4000000; }
await has_sent_columns

mkdir opened; echo old >opened/kept
refused 404 at none get hf://org/s1/absent -o /dev/fd/7/kept 7<opened; is "$(<opened/kept)" = old
refused 'write hf://org/s1$' at none get org/s1
at none get hf://s1 2>>get.log; diff -r s1 repos/org/s1
at seed get hf://old-s1@main/1.json -o short 2>>get.log; cmp short s1/1.json
refused 'absent, a model without an organisation.*check the name' at none get hf://absent
is "$(at none get hf://org/s3 --include '1.*, *.{bin,md}' --exclude a,README.md --dry-run -o dry 2>>get.log | xargs)" = '100 B 1.json 2.0 MB model.bin'
is "$(at none get hf://org/s3/model.bin --dry-run -o dry/ 2>>get.log | xargs)" = '2.0 MB model.bin'
is ! -e dry
at none get hf://org/s3/1.json --local-dir new/deep 2>>get.log; cmp new/deep/1.json repos/org/s3/1.json
for path in config.json onnx/config.json onnx/; do at none get hf://org/nested/$path --local-dir nested 2>>get.log; done
diff -r nested repos/org/nested

# Object stores. No role answers at the metadata endpoint.
export AWS_ENDPOINT_URL=$STORE_URL AWS_METADATA_ENDPOINT=$HUB_URL
at none get s3://public/m -o public 2>>get.log; diff -r public repos/public/m
AWS_SKIP_SIGNATURE=true at seed get s3://public/m/model-1.bin -o skipped 2>>get.log; cmp skipped public/model-1.bin
for private in s1/1.json s1/; do
    refused 'answers 403 Forbidden without credentials' at none get s3://org/$private; grep -q AWS_ACCESS_KEY_ID said
done
as store 8101
for row in InvalidObjectState:restore AccessDenied:presigned RequestTimeTooSkewed:clock ExpiredToken:AWS_ACCESS_KEY_ID; do
    echo "${row%:*}" >repos/org/s1/1.json.refused
    for command in 'none get' 'seed get' 'seed mount'; do
        read -ra words <<<"$command"
        place=(); [ "${words[1]}" = get ] || place=(mounted)
        refused "${row#*:}" at "${words[@]}" s3://org/s1/1.json "${place[@]}"; grep -q "${row%:*}" said
    done
done
