# CRI-O as `d7y crio config` sets it up, asked as the kubelet asks it. No registry has a package of it: put crio and pinns into TOOLS/doors/bin.
. "$(dirname "$0")/../../../e2e/endpoints/lab.sh"
hub; swarm "$MIRRORING"
for name in library/app library/late library/plain team/private; do image $name; done
mkdir -p /var/lib/containers && mount -t tmpfs lab /var/lib/containers

d7y crio config --write --at 127.0.0.1:4201
printf '[crio.runtime]\ndefault_runtime = "runc"\n[crio.runtime.runtimes.runc]\n' >crio.conf
crio --config crio.conf --root ~/crio --runroot ~/crio.run --storage-driver vfs --listen ~/crio.sock --log-dir ~/pods \
    --cgroup-manager cgroupfs --conmon-cgroup pod \
    --clean-shutdown-file ~/clean --version-file-persist ~/version --cni-config-dir ~/cni --cni-plugin-dir ~/cni --enable-nri=false 2>crio.log &
CRIO=$!
await crio status --socket ~/crio.sock info

# Of protobuf, for texts below 128 bytes: field TAG TEXT.
field() { printf "\\x$(printf %x $(($1 << 3 | 2)))\\x$(printf %x ${#2})%s" "$2"; }
# ask METHOD MESSAGE, of runtime.v1.ImageService.
ask() {
    printf "\\0\\0\\0\\0\\x$(printf %x ${#2})%s" "$2" |
        curl -s --unix-socket crio.sock --http2-prior-knowledge -H 'Content-Type: application/grpc' -H 'TE: trailers' --data-binary @- \
            -D answer.log -o /dev/null "http://crio/runtime.v1.ImageService/$1"
    grep -q '^grpc-status: 0' answer.log
}
# pull NAME [LOGIN]: and the image is removed again.
pull() {
    local image=$(field 1 "$(field 1 "docker.io/$1:1")")
    ask PullImage "$image${2:-}" && cmp crio/vfs/dir/*/data "images/$1/data" && ask RemoveImage "$image"
}
reloads() { grep -c 'Configuration reload completed' crio.log || true; }
has_reloaded() { [ "$(reloads)" -gt "$1" ]; }
reload() { local before=$(reloads); kill -HUP $CRIO && await has_reloaded "$before"; }

pull library/app
d7y crio config --write --at 127.0.0.1:4301
reload
pull library/app
is "$(readers library/app) $(received one origin) $(received two origin)" = "d7y 0 0"
is "$(received two seed)" -gt 2000000

# The login of a request is for the registry alone, and no mirror is shown it.
if pull team/private; then exit 1; fi
pull team/private "$(field 2 "$(field 1 user)$(field 2 secret)")"
is "$(readers team/private)" = cri

crash two
pull library/late
is "$(readers library/late)" = cri

start two
d7y crio config --undo
reload
pull library/plain
is "$(readers library/plain)" = cri
