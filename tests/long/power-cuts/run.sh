#!/bin/bash
# Cuts the power of a peer's disk after each of its flushes, as far as its writes can tell, and starts the peer on what is left: it
# has to start, and to give each file as it is. Root, Python, dmsetup and the kernel's dm-log-writes; nothing of the machine's own
# disks is touched.
# usage: run.sh PROGRAMS [EVERY]     EVERY: only each so many flushes
set -eu
programs=$1 every=${2:-1} here=$(cd "$(dirname "$0")" && pwd)
work=$(mktemp -d) peer=
cleanup() {
    cd /
    [ -z "$peer" ] || kill -KILL "$peer" 2>/dev/null || true
    [ -z "${server:-}" ] || kill "$server" 2>/dev/null || true
    umount "$work/disk" 2>/dev/null || true
    dmsetup remove d7y-cut 2>/dev/null || true
    losetup --noheadings --output NAME,BACK-FILE | awk -v at="$work/" 'index($2, at) == 1 { print $1 }' | xargs -r -n 1 losetup --detach
    umount "$work" && rmdir "$work"
}
mount -t tmpfs -o size=2600M power-cuts "$work"
trap cleanup EXIT
cd "$work"
mkdir disk origin

truncate -s 520M data
truncate -s 700M log
data=$(losetup --show --find data) log=$(losetup --show --find log)
dmsetup create d7y-cut --table "0 $(blockdev --getsz "$data") log-writes $data $log"
mkfs.ext4 -q /dev/mapper/d7y-cut
mount /dev/mapper/d7y-cut disk

head -c 3000000 /dev/urandom > origin/one
head -c 9000000 /dev/urandom > origin/two
head -c 70000 /dev/urandom > origin/three
# This server sends no ETag, and the date of a file that was just written identifies no version.
touch -d yesterday origin/*
python3 -u -m http.server 0 --bind 127.0.0.1 --directory origin > http.log 2>&1 &
server=$!
until port=$(grep -oE 'port [0-9]+' http.log | grep -oE '[0-9]+'); do sleep 0.1; done
cat > peer.yaml <<Y
peerId: cut
standalone: true
store: {directory: $work/disk/store, keepFreePercent: 0}
local: {socket: $work/peer.sock}
transfer: {listen: "127.0.0.1:0"}
observability: {listen: []}
Y

start() {
    "$programs/d7y-peer" --config peer.yaml 2> peer.log &
    peer=$!
    until grep -q "is ready" peer.log; do
        kill -0 "$peer" 2> /dev/null || return 1
        sleep 0.1
    done
}
get_all() {
    for file in one two three; do
        "$programs/d7y" get "http://127.0.0.1:$port/$file" --disable-back-to-source --peer peer.yaml -o got 2> get.log \
            && cmp got "origin/$file" || return 1
    done
}

start
get_all
kill -TERM "$peer"
wait "$peer"
peer=
umount disk
dmsetup remove d7y-cut

flushes=$(python3 "$here/replay.py" log) passed=0 failed=0
for ((cut = 1; cut <= flushes; cut += every)); do
    rm -f image
    truncate -s 520M image
    python3 "$here/replay.py" log image "$cut" > /dev/null
    if ! mount -o loop image disk 2> mount.log; then
        # The first flushes are mkfs's own.
        [ $((passed + failed)) = 0 ] && continue
        cat mount.log
        exit 1
    fi
    if start && get_all; then
        passed=$((passed + 1))
    else
        failed=$((failed + 1))
        echo "after flush $cut of $flushes:"
        cat peer.log get.log
    fi
    kill -KILL "$peer" 2> /dev/null || true
    { wait "$peer" || true; } 2> /dev/null
    peer=
    umount disk
done
echo "$passed passed, $failed failed"
[ "$failed" = 0 ] && [ "$passed" -gt 0 ]
