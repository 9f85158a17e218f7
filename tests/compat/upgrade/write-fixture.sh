#!/bin/bash
# Usage: write-fixture.sh PROGRAMS RELEASE
#
# Runs the five programs of a release, from the directory PROGRAMS, and packs the files that they wrote as fixtures/RELEASE.tar.xz.
# Needs root, containerd, nerdctl, docker-registry, skopeo, umoci, Python, curl and jq. Every secret in a fixture is made for it alone.
# shellcheck source=tests/compat/upgrade/host.sh
. "$(dirname "$0")/host.sh"
release=$2
expected=/var/lib/expected

has_volumes() {
    [[ $release != @(75fd835|7c55f28|1ee44634|f4b37489) ]]
}

write_configuration() {
    local origin='origin:
  registries:
    - {host: "registry.example:5000", scheme: http}
    - {host: "private.example:5000", scheme: http}
    - {host: node, scheme: http}'
    cat >/etc/d7y/manager.yaml <<END
initialRootPassword: test-only password
jobs: {keepFor: 100years}
discovery: {refresh: 2s}
$origin
END
    cat >/etc/d7y/scheduler.yaml <<END
manager: {address: "manager.example:65003"}
advertise: node:8002
END
    cat >/etc/d7y/seed.yaml <<END
role: seed
peerId: seed
manager: {address: "manager.example:65003"}
transfer: {listen: "0.0.0.0:4100", advertise: "node:4100"}
observability: {listen: ["0.0.0.0:4102"]}
local: {socket: /run/d7y/seed.sock}
store: {directory: /var/lib/seed}
$origin
END
    cat >/etc/d7y/peer.yaml <<END
manager: {address: "manager.example:65003"}
transfer: {advertise: "node:4000"}
store: {limit: 1GiB}
$origin
END
    echo 'idleMounts: 5m' >/etc/d7y/snapshotter.yaml
    ! has_volumes || echo 'volumes: {kubeletDirectories: [/var/lib/kubelet]}' >>/etc/d7y/snapshotter.yaml
    mkdir "$HOME/.docker"
    jq -n '{auths: {"private.example:5000": {auth: ("robot:hunter2" | @base64)}}}' >"$HOME/.docker/config.json"
    chmod 600 "$HOME/.docker/config.json"
}

start_cluster() {
    if [ "$release" = 75fd835 ]; then
        echo "indexTrust: {signingKey: \"$(printf '1%.0s' {1..64})\"}" >>/etc/d7y/seed.yaml
        chmod 600 /etc/d7y/seed.yaml
        start manager scheduler seed
        echo "indexTrust: {publicKeys: [\"$(grep -oP 'public_key="?\K[0-9a-f]{64}' logs/seed)\"]}" >>/etc/d7y/peer.yaml
    else
        d7y cluster init
        start manager scheduler seed
        d7y cluster authority >"$HOME/manager-ca.pem"
        export D7Y_MANAGER_CA=$HOME/manager-ca.pem
    fi
    start peer snapshotter
    start_containerd
    wait_for has_members
}

fill_manager() {
    # A test must not begin to fail when a token expires.
    echo 'test-only password' | d7y login manager.example:8080 --password-stdin --expires 36500d
    api POST users '{"name": "ann", "role": "guest", "password": "test-only ann"}'
    api POST users '{"name": "bob", "role": "guest", "password": "test-only bob"}'
    api PATCH users/3 '{"state": "disable"}'
    api POST personal-access-tokens '{"name": "revoked"}' >"$expected/revoked-token.json"
    api DELETE "personal-access-tokens/$(jq .id "$expected/revoked-token.json")"
    api POST clusters '{"name": "edge", "bio": "a second cluster"}'
    api PATCH clusters/2 '{"peer_cluster_config": {"store.limit": "50GiB"}}'
    api POST registry-credentials '{"registry": "private.example:5000", "username": "robot", "password": "hunter2"}'
}

# pull REFERENCE NAME: records the chain id of the image's top snapshot.
pull() {
    ctr snapshots list | awk 'NR > 1 { print $1 }' >before
    nerdctl --insecure-registry pull -q "$1"
    ctr snapshots list | awk 'NR > 1 { print $1 }' | grep -vxFf before >added
    ctr snapshots list | awk 'NR > 1 { print $2 }' >parents
    grep -vxFf parents added >"$expected/$2.chain"
}

fill_node() {
    # The layer `base` reaches the node under another repository than the one that containerd pulls.
    d7y preheat --manager manager.example:8080 --scope all-peers registry.example:5000/public/other:1
    d7y preheat --manager manager.example:8080 --scope all-peers registry.example:5000/public/app:1
    pull registry.example:5000/public/app:1 public
    pull private.example:5000/team/secret:1 private
    ctr snapshots prepare container "$(cat "$expected/private.chain")"
    mount_snapshot container
    cmp container/secret <(content secret)
    cmp container/deleted <(content deleted)
    content written >container/written
    chown 1000:1000 container/written
    rm container/deleted
    umount container
}

# 75fd835 has neither files nor hosts that join.
fill_newer_state() {
    seq 20000 >imported
    d7y task import imported >"$expected/imported.id"
    # A download of up to 64 KiB is stored in a segment.
    mkdir site
    seq 10 >site/small
    touch -d 2020-01-01 site/small
    spawn site python3 -m http.server -d site 8888
    wait_for curl -s node:8888
    d7y get http://node:8888/small -o small
    d7y task pin http://node:8888/small
    # The peer writes its state file when it learns of a revoked host.
    d7y cluster join manager.example "$(d7y cluster join-token --role node)" --name retired --file /run/test/retired/cluster.secret
    d7y cluster revoke retired
    wait_for test -s /var/lib/d7y/cluster.json
}

# Leaves a hub snapshot in the store, and a volume's record in the run directory.
fill_volume() {
    mkdir -p repos/org/model "${VOLUME%/*}"
    content weights >repos/org/model/model.safetensors
    content config >repos/org/model/config.json
    touch repos/tokens
    spawn hub /usr/bin/python3 models/hub.py repos node
    wait_for curl -f node:8100/api/models/org/model/revision/main
    curl -fs node:8100/api/models/org/model/revision/main | jq -r '"hf://org/model@" + .sha' >"$expected/model"
    wait_for csi publish "source=$(cat "$expected/model")" endpoint=http://node:8100 complete=true
    diff -r repos/org/model "$VOLUME"
    umount "$VOLUME"
    volume_files=(var/lib/kubelet run/d7y/volumes)
}

mkdir -p "$expected" /var/lib/kubelet/plugins_registry
write_configuration
start_registry registry.example
start_registry private.example
push registry.example:5000/public/other:1 base other
push registry.example:5000/public/app:1 base app
push private.example:5000/team/secret:1 secret deleted
start_cluster
fill_manager
fill_node
[ "$release" = 75fd835 ] || fill_newer_state
! has_volumes || fill_volume
for list in "${LISTS[@]}"; do
    api GET "$list" >"$expected/$list.json"
done
ctr snapshots list >"$expected/snapshots"
stop containerd snapshotter peer seed scheduler manager

# As after a reboot, and with file times so old that every proof of access has lapsed, whatever the date is.
for boot in /var/lib/d7y/peer/layers/*/boot; do
    printf 'an earlier boot' >"$boot"
done
tar -C / -cJf "fixtures/$release.tar.xz" --sparse --sort=name --mtime=2020-01-01 --numeric-owner \
    etc/d7y var/lib/{d7y,operator,expected} var/lib/containerd/io.containerd.{metadata.v1.bolt,content.v1.content} "${volume_files[@]}"
