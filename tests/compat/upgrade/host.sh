# shellcheck shell=bash
# One host in namespaces of its own, with d7y's default paths and ports. Sourced by the scripts beside it, whose first argument is
# the directory of d7y's programs. Needs root. Every process and mount ends with the script, also when it is killed.

if [ $$ != 1 ]; then
    exec setpriv --pdeathsig KILL unshare --mount --net --uts --pid --fork --kill-child --mount-proc bash "$0" "$@"
fi
set -euo pipefail

# The checkout may lie in a directory that is covered below.
mount -t tmpfs tmpfs /run
mkdir -p /run/test/{programs,fixtures,models,etc,etc-work,logs}
mount --bind "$1" /run/test/programs
mount --bind "$(dirname "$0")/fixtures" /run/test/fixtures
mount --bind "$(dirname "$0")/../../e2e/models" /run/test/models
cd /run/test
mount -t tmpfs tmpfs /var/lib
mount -t overlay overlay -o lowerdir=/etc,upperdir=/run/test/etc,workdir=/run/test/etc-work /etc
rm -rf /etc/d7y /etc/containerd /etc/docker /etc/hosts /etc/resolv.conf
mkdir -p /etc/d7y /etc/containerd /var/lib/operator
hostname node
ip link set lo up
ip address add 192.0.2.1/32 dev lo
ip address add 192.0.2.2/32 dev lo
printf '%s\n' '127.0.0.1 localhost' '192.0.2.1 node manager.example registry.example' '192.0.2.2 private.example' >/etc/hosts
for name in $(compgen -e | grep -iE '^(D7Y_|XDG_|DOCKER_|CONTAINERD_)|_proxy$'); do unset "$name"; done
export HOME=/var/lib/operator PATH=/run/test/programs:$PATH CONTAINERD_SNAPSHOTTER=d7y
cat >/etc/containerd/config.toml <<'END'
version = 2
disabled_plugins = ["io.containerd.grpc.v1.cri", "io.containerd.internal.v1.opt"]
[proxy_plugins.d7y]
type = "snapshot"
address = "/run/d7y/snapshotter.sock"
END

declare -A running
trap '[ $? = 0 ] || tail -n 25 logs/* >&2' EXIT

fail() {
    echo "FAILED: $*" >&2
    exit 1
}

# expect WHAT EXPECTED FOUND
expect() {
    [ "$2" = "$3" ] || fail "$1: expected '$2', found '$3'"
}

wait_for() {
    local deadline=$((SECONDS + 120))
    until "$@" >logs/wait 2>&1; do
        ((SECONDS < deadline)) || fail "timed out waiting for: $*"
        sleep 0.1
    done
}

# spawn NAME COMMAND...
spawn() {
    local name=$1
    shift
    "$@" >"logs/$name" 2>&1 &
    running[$name]=$!
}

is_ready() {
    kill -0 "${running[$1]}" || fail "$1 has exited" 2>&3
    grep -q 'is ready' "logs/$1"
}

# Starts daemons on their files in /etc/d7y. The manager has no Docker login, only the credential in its database.
start() {
    local name home
    for name; do
        home=$HOME
        [ "$name" != manager ] || home=/var/lib/d7y/manager
        : >"logs/$name"
        spawn "$name" env HOME="$home" "d7y-${name/seed/peer}" --config "/etc/d7y/$name.yaml"
        wait_for is_ready "$name" 3>&2
    done
}

stop() {
    local name
    for name; do
        kill "${running[$name]}"
        wait "${running[$name]}" || [[ $name = *.example ]]
    done
}

start_containerd() {
    spawn containerd containerd
    wait_for ctr snapshots list
}

# start_registry HOST: private.example admits only robot:hunter2.
start_registry() {
    printf '%s\n' 'version: 0.1' "http: {addr: '$1:5000'}" "storage: {filesystem: {rootdirectory: /run/test/$1}}" >"$1.yaml"
    if [ "$1" = private.example ]; then
        # shellcheck disable=SC2016 # A bcrypt hash.
        echo 'robot:$2b$04$Z0lakQaetdlFOeokVFrNVeAucSXcbejlwCGJierQYHiIDYh/Vv70C' >htpasswd
        echo 'auth: {htpasswd: {realm: test, path: /run/test/htpasswd}}' >>"$1.yaml"
    fi
    spawn "$1" docker-registry serve "$1.yaml"
    wait_for curl -s "http://$1:5000/v2/"
}

# The one file of the layer with this name.
content() {
    seq -f "$1 %g" 5000
}

# push REFERENCE LAYER...: each layer holds the file /LAYER. Layers of the same name have the same digest.
push() {
    local reference=$1 layer
    shift
    rm -rf layout
    umoci init --layout layout
    umoci new --image layout:image
    for layer; do
        content "$layer" >staged
        mv staged "$layer"
        tar -cf layer.tar --mtime=2020-01-01 --owner=0 --group=0 --numeric-owner "$layer"
        umoci raw add-layer --image layout:image layer.tar
    done
    skopeo --insecure-policy copy -q --dest-tls-verify=false --dest-creds robot:hunter2 oci:layout:image "docker://$reference"
}

# mount_snapshot KEY: at /run/test/KEY.
mount_snapshot() {
    mkdir -p "$1"
    ctr snapshots mounts "$PWD/$1" "$1" | sh -e
}

# csi publish|unpublish [ATTRIBUTE=VALUE]...: calls the driver for the volume of the pod team/loader.
VOLUME=/var/lib/kubelet/pods/1/volumes/kubernetes.io~csi/model/mount
csi() {
    python3 models/csi.py /var/lib/kubelet/plugins_registry/d7y.io@csi.sock "$1" $VOLUME \
        "csi.storage.k8s.io/pod."{namespace=team,name=loader,uid=1} "${@:2}"
}

# api METHOD PATH [JSON]: as root, or as the USER:PASSWORD in $login.
api() {
    curl -sS --fail-with-body -u "${login:-root:test-only password}" -X "$1" "http://127.0.0.1:8080/api/v1/$2" \
        ${3:+-H 'Content-Type: application/json' -d "$3"}
}

# has_session PORT: of the peer's metrics.
has_session() {
    curl -s "http://127.0.0.1:$1/metrics" | grep -x 'd7y_peer_scheduler_connected 1'
}

has_members() {
    api GET schedulers | jq -e 'any(.state == "active")' &&
        api GET seed-peers | jq -e 'any(.state == "active")' &&
        has_session 4002 && has_session 4102
}

# The manager's lists that no restart changes.
# shellcheck disable=SC2034 # Used by the scripts that source this file.
LISTS=(users personal-access-tokens clusters registry-credentials jobs)
