# JuiceFS over the gateways: its own test of an object store, and a volume that is written on one node and read on another.
. "$(dirname "$0")/../../../e2e/models/lab.sh"
PATH+=:$JUDGES
random m/large 30000001; random 'm/sub/a b' 100001; touch m/empty
store; peer seed; gateway one; gateway two 'revalidateAfter: 1h'

# It ends well whatever its tables say.
objbench() {
    juicefs objbench --storage minio --access-key "$1" --secret-key "$1-secret-0123456" --big-object-size 16 --small-objects 20 \
        "http://127.0.0.1:$2" >"objbench-$1.log" 2>&1
    grep -E '\| +(basic|sync) \|' "objbench-$1.log" | tr -s ' '
}
objbench store 8333/direct >direct
objbench writer 4201/models | tee through
diff <(grep '| pass' direct) <(grep '| pass' through)
grep -q 'multipart upload | pass' through
is -z "$(sed '1,/Start Performance/d' objbench-writer.log | grep -i 'failed\|error' || :)"

META=sqlite3://$HOME/meta.db
juicefs format --storage minio --bucket http://127.0.0.1:4201/models --access-key writer --secret-key writer-secret-0123456 \
    --trash-days 0 "$META" volume 2>format.log
# Without a cache of its own, so that each read comes to the gateway.
volume() {
    juicefs mount --no-usage-report --backup-meta 0 --cache-size 0 --bucket "http://127.0.0.1:${PORT[$1]}01/models" "$META" "at-$1" \
        >"juicefs-$1.log" 2>&1 &
    await mountpoint "at-$1"
}
volume one; cp -r m at-one/
before=$(received seed origin)
volume two; diff -r m at-two/m
dd if=at-one/m/large iflag=direct bs=4M status=none | cmp - m/large
is "$(($(received seed origin) - before)) $(received one origin) $(received two origin)" = "30100002 0 0"
juicefs fsck "$META" 2>fsck.log

rm -r at-one/m
as store 8333
await refused "no object found" s5cmd ls 's3://models/volume/chunks/*_*'
