#!/bin/bash
# Usage: open-fixture.sh PROGRAMS RELEASE CASE
#
# Starts the programs in the directory PROGRAMS on the files that RELEASE wrote, and runs one of the cases below.
# shellcheck source=tests/compat/upgrade/host.sh
. "$(dirname "$0")/host.sh"
export D7Y_PEER__STORE__KEEP_FREE_PERCENT=0
release=$2
expected=/var/lib/expected
tar -C / -xJf "fixtures/$release.tar.xz" --numeric-owner
# That release had no cluster secret, so it needs the upgrade step in CHANGELOG.md.
[ "$release" != 75fd835 ] || export D7Y_{PEER,SCHEDULER,MANAGER}__CLUSTER__PLAINTEXT=true

markers() {
    cat /var/lib/d7y/{peer,snapshotter}/format | xargs
}

# new_container KEY IMAGE
new_container() {
    ctr snapshots prepare "$1" "$(cat "$expected/$2.chain")" && mount_snapshot "$1"
}

# The node has no registry, seed, scheduler or manager.
node_data() {
    start peer snapshotter
    start_containerd
    diff "$expected/snapshots" <(ctr snapshots list)
    mount_snapshot container
    expect "the container's files" 'secret written' "$(cd container && echo *)"
    cmp container/secret <(content secret)
    cmp container/written <(content written)
    expect 'the owner of the written file' 1000:1000 "$(stat -c %u:%g container/written)"
    if [ "$release" != 75fd835 ]; then
        d7y task export "$(cat "$expected/imported.id")" -o - | cmp - <(seq 20000)
        d7y task export http://node:8888/small -o - | cmp - <(seq 10)
        expect 'pinned files' 2 "$(d7y task ls -o json | jq 'map(select(.pinned)) | length')"
    fi
    if grep damaged logs/peer logs/snapshotter; then fail 'stored data was taken for damage'; fi
}

# The hub is down, so the listing must come from the stored snapshot.
model_volume() {
    start peer snapshotter
    d7y why loader | grep -F hf://org/model
    wait_for csi publish "source=$(cat "$expected/model")" endpoint=http://node:8100
    cmp "$VOLUME/model.safetensors" <(content weights)
    cmp "$VOLUME/config.json" <(content config)
    csi unpublish
    expect 'the records after the unmount' '' "$(ls /run/d7y/volumes)"
}

# The second round shows that the first start has not used up the permission.
public_image_offline() {
    local key
    start peer snapshotter
    start_containerd
    for key in first second; do
        new_container "$key" public
        cmp "$key/base" <(content base)
        cmp "$key/app" <(content app)
        stop peer
        start peer
        stop snapshotter
        start snapshotter
        wait_for ctr snapshots usage "$key"
    done
    if [[ $release = @(75fd835|7c55f28) ]]; then
        # On disk this image cannot be told from a public one that was read with a login.
        new_container unclassified private
        cmp unclassified/secret <(content secret)
    else
        # Later releases have recorded that it is private, and its proof of access has lapsed.
        attempts=0
        wait_for is_refused
    fi
}

# Called in a loop, because the snapshotter starts a container when a busy peer does not answer within 250 ms.
is_refused() {
    ! new_container "attempt-$((++attempts))" private 2>refusal && grep 'private image' refusal
}

private_image_revoked() {
    rm "$HOME/.docker/config.json"
    start_registry private.example
    start peer snapshotter
    start_containerd
    attempts=0
    wait_for is_refused
    stop private.example
    wait_for is_refused
}

format_markers() {
    local stored='2 2'
    [[ $release != @(75fd835|7c55f28) ]] || stored='1 1'
    expect 'the markers of the fixture' "$stored" "$(markers)"
    # Both daemons meet these faults after they have read their marker.
    mv /var/lib/d7y/peer/signing.key .
    mkdir /var/lib/d7y/peer/signing.key
    mount --bind /dev/null /dev/fuse
    local name code
    for name in peer snapshotter; do
        code=0
        timeout 120 "d7y-$name" --config "/etc/d7y/$name.yaml" 2>"logs/$name" || code=$?
        if ((code == 0 || code == 124)); then fail "the $name did not refuse to start"; fi
    done
    expect 'the markers after refused starts' "$stored" "$(markers)"
    rmdir /var/lib/d7y/peer/signing.key
    mv signing.key /var/lib/d7y/peer/
    umount /dev/fuse
    start peer snapshotter
    expect 'the markers after the start' '2 2' "$(markers)"
}

# Every field of every row that the release returned has the same value now.
manager_database() {
    local list token
    start manager
    for list in "${LISTS[@]}"; do
        api GET "$list" >"logs/$list.json"
        jq -n -e --slurpfile old "$expected/$list.json" --slurpfile new "logs/$list.json" '
            ($old[0] | sort_by(.id)) as $old | ($new[0] | sort_by(.id)) as $new
            | ($old | length > 0 and length == ($new | length))
              and all($old | paths(type != "object" and type != "array"); . as $path | ($old | getpath($path)) == ($new | getpath($path)))
        ' || fail "$list differ from $(cat "$expected/$list.json")"
    done
    login='ann:test-only ann' api GET clusters
    expect 'the ready role' jobs "$(api GET roles | jq -r '.[] | select(.name == "preheater").permissions[]')"
    [ "$release" != ddf72d72 ] || expect "the login's scopes" 'jobs all-jobs' "$(jq -r '.[0].scopes | join(" ")' logs/personal-access-tokens.json)"
    if login='bob:test-only bob' api GET clusters; then fail 'a disabled user logged in'; fi
    token=$(jq -er .token "$expected/revoked-token.json")
    expect 'a revoked token' 401 "$(curl -so /dev/null -w '%{http_code}' -H "Authorization: Bearer $token" 127.0.0.1:8080/api/v1/jobs)"
    [ "$release" = 75fd835 ] || d7y cluster hosts | grep 'retired.*revoked'
}

# The unchanged configuration files form a cluster. The preheat needs the saved login and the manager's sealed credential.
cluster_and_login() {
    local name manager=manager.example:8080 image=private.example:5000/team/secret:2
    for name in manager scheduler seed peer snapshotter; do
        "d7y-${name/seed/peer}" --config "/etc/d7y/$name.yaml" --check-config
    done
    start_registry private.example
    push "$image" newer
    # Without the manager, the peer knows its scheduler only from discovered.json.
    start scheduler peer snapshotter
    wait_for has_session 4002
    start manager seed
    wait_for has_members
    if [ "$release" = 75fd835 ]; then
        if d7y preheat "$image" 2>advice; then fail 'the token was sent without TLS, unasked'; fi
        grep -F -- "--manager http://$manager" advice || fail "$(cat advice)"
        d7y preheat --manager "http://$manager" --scope all-peers "$image"
    else
        D7Y_MANAGER_CA=$HOME/manager-ca.pem d7y preheat --scope all-peers "$image"
    fi
}

"$3"
