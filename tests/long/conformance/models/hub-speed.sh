# Medians: `hf download` direct, through d7y and through olah; all tensors of a present file from disk, d7y's mount and rclone's.
# The runs are interleaved. Then the peak memory with a large file. All is on loopback, and below DISK, with a warm page cache.
#     MIB=1024 LARGE_MIB=4096 ROUNDS=3 DISK=/var/tmp BIN=target/release bash hub-speed.sh
if [ $$ != 1 ] && [ $# = 0 ]; then
    # The lab takes no variables along, and cannot clean up when it is killed.
    disk=$(mktemp -dp "$(realpath "${DISK:-/var/tmp}")") || exit
    trap 'rm -rf "$disk"' EXIT
    bash "$0" "$disk" "${MIB:-1024}" "${LARGE_MIB:-4096}" "${ROUNDS:-3}"
    exit
fi
. "$(dirname "$0")/../../../e2e/models/lab.sh"
MIB=$2 LARGE_MIB=$3 ROUNDS=$4 PREFIX=${JUDGES%/*} STORE=$((2 * ($2 + $3) + 1024))MiB
mount --bind "$1" ~ && cd
mkdir -p www/files
WEIGHTS=www/files/model.safetensors COMMIT=$(printf %040d 1)
python - $WEIGHTS "$MIB" <<'END'
import sys, numpy, safetensors.numpy
random = numpy.random.default_rng(1)
safetensors.numpy.save_file({f"{n:04}": random.random(2 << 20, "float32") for n in range(int(sys.argv[2]) // 8)}, sys.argv[1])
END
BYTES=$(size $WEIGHTS) DIGEST=$(openssl sha256 -r $WEIGHTS | cut -c-64)

# Not the lab's hub: olah needs paths-info, and a direct download would follow that one's hints of Xet.
cat >nginx.conf <<END
daemon off; user root; pid nginx.pid; events {}
http {
    log_format short '\$request_method \$request_uri \$status \$body_bytes_sent'; access_log access.log short;
    $(printf '%s_temp_path temp; ' client_body proxy fastcgi uwsgi scgi)
    server {
        listen ${HTTP#*//}; root www; autoindex on; sendfile on; default_type application/json;
        location = /ping { return 204; }
        location ~ /(paths-info|tree)/ {
            return 200 '[{"type": "file", "path": "model.safetensors", "oid": "$COMMIT", "size": $BYTES,
                "lfs": {"oid": "$DIGEST", "size": $BYTES, "pointerSize": 135}}]';
        }
        location ~ /api/models/.*/tree/ { return 200 '[{"type": "file", "oid": "$COMMIT", "path": "model.safetensors", "size": $BYTES}]'; }
        location ~ /api/models/ { return 200 '{"id": "org/model", "sha": "$COMMIT", "siblings": [{"rfilename": "model.safetensors"}]}'; }
        location ~ /resolve/ {
            add_header X-Repo-Commit $COMMIT; add_header X-Linked-Etag '"$DIGEST"'; add_header X-Linked-Size $BYTES;
            return 302 $HTTP/files/model.safetensors;
        }
    }
}
END
nginx -e error.log -c nginx.conf -p ~ & await curl -s $HTTP/ping
peer seed; HUB='listen: 127.0.0.1:4201' peer one
empty() { for node in seed one; do crash $node 2>/dev/null; rm -r $node; start $node; done; }
copies() { jq -n "$(sent /files/) / $1" | xargs printf %.2f; }

# download NAME PORT COPIES: the origin is to send so many.
download() {
    : >access.log
    local began=$EPOCHREALTIME
    HF_ENDPOINT=http://127.0.0.1:$2 hf download --quiet org/model model.safetensors --cache-dir cache >hf.log 2>&1
    echo "hf download, $1:$(jq -n "$EPOCHREALTIME - $began")" >>seconds
    cmp cache/*/snapshots/*/model.safetensors $WEIGHTS
    rm -r cache
    is "$1 $(copies "$BYTES")" = "$1 $3.00"
}
for _ in $(seq "$ROUNDS"); do
    empty
    "$PREFIX/olah/bin/olah-cli" --host 127.0.0.1 --hf-scheme http --hf{,-lfs}-netloc="${HTTP#*//}" --repos-path olah >olah.log 2>&1 &
    PID[olah]=$!
    await curl -s 127.0.0.1:8090
    download direct 8000 1
    download "d7y cold (seed and node)" 4201 1; download "d7y warm" 4201 0
    download "olah cold" 8090 1; download "olah warm" 8090 0
    crash olah; rm -r olah
done

at one mount hf://org/model d7y
mkdir rclone && ln -s www/files local
PATH=$PATH:$PREFIX/fuse/sbin rclone mount --read-only --http-url $HTTP/files/ :http: rclone 2>rclone.log & await mountpoint rclone
"$JUDGES/python" - "$ROUNDS" >>seconds <<'END'
import sys, time, torch, runai_model_streamer, safetensors.torch
torch.set_num_threads(1)
# A mapped tensor is not loaded before all its bytes are read.
total = lambda tensors: {name: tensor.view(torch.int64).sum().item() for name, tensor in tensors}
def mapped(path):
    return total(safetensors.torch.load_file(path).items())
def streamed(path):
    with runai_model_streamer.SafetensorsStreamer() as streamer:
        streamer.stream_file(path)
        return total(streamer.get_tensors())
right = mapped("local/model.safetensors")
assert mapped("d7y/model.safetensors") == streamed("local/model.safetensors") == right
# These loads are short, so there are more of them; but rclone's would take minutes, and is timed once.
for turn in range(3 * int(sys.argv[1])):
    for name, load in ("safetensors", mapped), ("Run:ai", streamed):
        for place in ("local", "d7y") if turn else ("local", "d7y", "rclone"):
            began = time.monotonic()
            assert load(place + "/model.safetensors") == right
            print(f"{name}, {place}:{time.monotonic() - began}")
END
is "$(received one origin)" = 0
umount d7y rclone
await sh -c '! pgrep -x d7y'
python - "$MIB" <<'END'
import statistics, sys
rows = {}
for name, seconds in (line.rsplit(":", 1) for line in open("seconds")):
    rows.setdefault(name, []).append(float(seconds))
for name, each in rows.items():
    median = statistics.median(each)
    print(f"{name:40} {median:7.3f} s ({len(each)} of {min(each):.3f} to {max(each):.3f}) {int(sys.argv[1]) / median:7.0f} MiB/s")
END

empty; rm $WEIGHTS; : >access.log
random www/files/large "${LARGE_MIB}M"
at one mount $HTTP/files/large large
cmp large/large www/files/large
is "$(copies $((LARGE_MIB << 20))) $(received one origin)" = "1.00 0"
peak() { awk '$1 == "VmHWM:" {printf "%.0f MiB", $2 / 1024}' "/proc/$1/status"; }
echo "peak RSS with $LARGE_MIB MiB: seed $(peak "${PID[seed]}"), peer $(peak "${PID[one]}"), mount server $(peak "$(pgrep -nx d7y)")"
