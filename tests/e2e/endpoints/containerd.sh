# shellcheck shell=bash
# Kubernetes' pulls by each containerd, before and after `d7y mirror config`: a pull that works without the mirror works with it.
. "$(dirname "$0")/lab.sh"
FIRST=/etc/containerd/certs.d SECOND=/etc/docker/certs.d
certificate company-ca
certificate company -CA company-ca.crt -CAkey company-ca.key -addext basicConstraints=CA:false -addext subjectAltName=DNS:registry.example
# shellcheck disable=SC2119 # The registry needs no extra settings.
registry
site "location /v2/ { proxy_pass http://$REGISTRY; } }
    server { listen 5443 ssl; ssl_certificate company.crt; ssl_certificate_key company.key; location /v2/ { proxy_pass http://$REGISTRY; }"
# As behind a firewall, the peer's connections to files.example get no response.
python3 -c 'import signal, socket; proxy = socket.create_server(("127.0.0.1", 3128)); signal.pause()' &
# The peer does not have the company's CA either.
ORIGINS="origin: {certsDirectory: /nonexistent, registries: [{host: registry.example}, {host: files.example}]}"
SEEDS=" " https_proxy=http://127.0.0.1:3128 no_proxy=registry.example,unknown.example peer one "${MIRRORING/PORT/4201}"

# start_containerd CONFIG_PATH [KEY OF THE CRI PLUGIN]
start_containerd() {
    [[ ! -v PID[containerd] ]] || crash containerd
    local plugin=io.containerd.grpc.v1.cri version=2
    [[ ! $(containerd --version) =~ \ v?2\. ]] || plugin=io.containerd.cri.v1.images version=3
    printf '%s\n' "version = $version" "root = '$(mktemp -d -p ~)'" "[plugins.'$plugin']" "${2:-}" "[plugins.'$plugin'.registry]" \
        "config_path = '$1'" | install -D /dev/stdin /etc/containerd/config.toml
    containerd >>containerd.log 2>&1 &
    PID[containerd]=$!
    await cri ListImages ''
}
# cri METHOD MESSAGE: a gRPC call with a message of less than 128 bytes.
cri() {
    printf "\\0\\0\\0\\0\\x$(printf %02x "${#2}")%s" "$2" |
        curl -sSi --http2-prior-knowledge --unix-socket /run/containerd/containerd.sock -H content-type:application/grpc -H te:trailers \
            --data-binary @- "http://localhost/runtime.v1.ImageService/$1" >response
    grep -aq 'grpc-status: 0' response || { cat response >&2 && return 1; }
}
# pulled_by PROGRAM REGISTRY: a new image arrives, and that program has read its layer.
pulled_by() {
    local name=image-$((++PULLS)) reference
    reference=$2/$name:1
    image $name
    cri PullImage "$(printf "\\n\\x$(printf %02x $((${#reference} + 2)))\\n\\x$(printf %02x ${#reference})%s" "$reference")"
    is "$(readers $name)" = "$1"
}
PULLS=0
# beside REGISTRY PROGRAM: the pull works without the mirror, and with it that program reads the layer. --undo leaves the node's own files.
beside() {
    local own
    own=$(files)
    pulled_by containerd "$1"
    d7y mirror config containerd --write --at 127.0.0.1:4201 &>said
    pulled_by "$2" "$1"
    d7y mirror config containerd --undo --at 127.0.0.1:4201 &>/dev/null
    is "$(files)" = "$own"
}
files() { find $FIRST $SECOND ! -name '*.before-d7y*' -print -type f -exec sha256sum {} + | sort; }
# only DIRECTORY: the node's settings are the company's CA there.
only() { rm -rf $FIRST $SECOND && mkdir -p $FIRST $SECOND "$1" && cp company-ca.crt "$1/ca.crt"; }

for programs in /usr/bin "$TOOLS/containerd-1.7/usr/bin" "$TOOLS"; do
    PATH=$programs:$PATH
    start_containerd $FIRST:$SECOND "$([ "$programs" != "$TOOLS" ] || echo 'use_local_image_pull = true')"
    only $SECOND/registry.example:5443
    beside registry.example d7y
    beside registry.example:5443 containerd
    grep -q 'settings of their own.*registry.example:5443' said

    start_containerd $FIRST
    only $FIRST/_default
    beside registry.example:5443 containerd
    beside registry.example d7y

    printf '%s\n' "server = 'https://registry.example:5443'" "ca = 'ca.crt'" '[host]' >$FIRST/_default/hosts.toml
    beside unknown.example containerd
done
only $FIRST/_default
beside files.example containerd
curl -s "127.0.0.1:4201/v2/app/manifests/1?ns=files.example" | grep -q 'does not respond'

# Some releases ignore several directories unless they pull by the older method.
start_containerd $FIRST:$SECOND
d7y mirror config containerd --write --at 127.0.0.1:4201 &>said
grep -q use_local_image_pull said
