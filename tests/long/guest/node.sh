#!/bin/bash
# Runs at each boot of run.sh's guest. The first boot sets up d7y and starts containers lazily. The second has no registry.
# On Linux 6.1 there is one boot, which kills the snapshotter under a reading container.
# On Linux 6.12.74, whose EROFS can return zeros, there is one boot, which changes to FUSE under a running container.
set -Eeuo pipefail
REGISTRY=localhost:5000
trap 'echo "FAILED at node.sh:$LINENO (from ${BASH_LINENO[*]}): $BASH_COMMAND"' ERR
trap '[ $? = 0 ] || journalctl --no-pager -b -n 60 -u "d7y*"' EXIT

step() { printf '%4d s  %s\n' "$SECONDS" "$*"; }

is() { test "$@" || { echo "expected: $*" >&2 && return 1; }; }

# Repeats a command until it succeeds. run.sh has the deadline.
await() { until "$@" &>/dev/null; do sleep 1; done; }

# pull NAME: calls the CRI's PullImage, as the kubelet does. Debian has no crictl, and this ctr does not pull lazily.
pull() {
    local name=$REGISTRY/$1:1 length
    length=$(printf '\\x00\\x00\\x00\\x00\\x%02x\\x0a\\x%02x\\x0a\\x%02x' $((${#name} + 4)) $((${#name} + 2)) ${#name})
    printf '%b%s' "$length" "$name" | curl -sS --http2-prior-knowledge --unix-socket /run/d7y/images.sock -H 'content-type: application/grpc' \
        -H 'te: trailers' --data-binary @- -D /run/reply -o /dev/null http://localhost/runtime.v1.ImageService/PullImage
    grep -q '^grpc-status: 0' /run/reply || { cat /run/reply && return 1; }
}

# reads NAME [DIRECTORY]: a container of the image is on d7y's layers, below /run/d7y/DIRECTORY, and in a systemd scope, and reads the right bytes.
reads() {
    ctr -n k8s.io run --rm --snapshotter d7y --runc-systemd-cgroup --cgroup "system.slice:app:$1" "$REGISTRY/app:1" "$1" /bin/busybox sh -ec "
        busybox grep -q ' / overlay .*lowerdir=/run/d7y/${2:-}' /proc/mounts
        busybox grep -qx '0::/system.slice/app-$1.scope' /proc/self/cgroup
        busybox sha256sum -s -c /sums" </dev/null
}

# keeps_numbers NAME: a modified file and a new link to it have the original's inode number after the kernel has dropped its caches.
keeps_numbers() {
    # shellcheck disable=SC2016 # The container's shell expands these.
    ctr -n k8s.io run --rm --privileged --snapshotter d7y "$REGISTRY/app:1" "$1" /bin/busybox sh -ec '
        identity() { busybox stat -c %d:%i "$1"; }
        before=$(identity /sums)
        busybox ln /sums /link
        for round in 1 2 3; do echo 2 >/proc/sys/vm/drop_caches; done
        for name in /link /link /sums; do test "$(identity $name)" = "$before"; done' </dev/null
}

erofs_mounts() { grep -c ' /run/d7y/.* erofs ' /proc/mounts || true; }

# doctor_says TEXT: d7y doctor finds no failure, and prints the text.
doctor_says() { { d7y doctor >/run/doctor && grep "$1" /run/doctor; } || { cat /run/doctor && false; }; }

# threads UNIT NAME: counts the unit's threads whose name begins so.
threads() { cat "/proc/$(systemctl show -P MainPID "$1")"/task/*/comm 2>/dev/null | grep -c "^$2"; }

set_up() {
    local image
    step "Start a registry and containerd with the systemd cgroup driver"
    printf 'version: 0.1\nstorage: {filesystem: {rootdirectory: /var/lib/registry}}\nhttp: {addr: "127.0.0.1:5000"}\n' >/run/registry.yaml
    systemd-run --quiet --unit registry docker-registry serve /run/registry.yaml
    await curl -sf $REGISTRY/v2/
    for image in pause app; do skopeo copy -q --insecure-policy --dest-tls-verify=false oci:/input/images/$image docker://$REGISTRY/$image:1; done
    cat >/etc/containerd/config.toml <<END
version = 2
[plugins."io.containerd.grpc.v1.cri"]
  sandbox_image = "$REGISTRY/pause:1"
  [plugins."io.containerd.grpc.v1.cri".containerd.runtimes.runc]
    runtime_type = "io.containerd.runc.v2"
    options = {SystemdCgroup = true}
END
    systemctl enable --quiet --now containerd

    step "d7y setup"
    /input/programs/d7y setup
    pull pause
    pull app
}

has_restarted() { is "$(systemctl show -P NRestarts d7y-snapshotter)" = "$1" && systemctl is-active d7y-snapshotter; }

# Before Linux 6.9, the kernel does not resend the FUSE requests that a killed snapshotter had taken.
old_kernel() {
    local reader kills
    set_up
    step "A container starts lazily on FUSE"
    reads first
    keeps_numbers numbers
    is "$(erofs_mounts)" = 0
    doctor_says 'the driver is FUSE'
    is "$(dmesg | grep -c blockdev || true)" = 0

    step "A container reads the right bytes while the snapshotter is killed ten times"
    mkdir /run/flags
    ctr -n k8s.io run --rm --snapshotter d7y --mount type=bind,src=/run/flags,dst=/flags,options=rbind "$REGISTRY/app:1" reader /bin/busybox sh -ec \
        'until [ -e /flags/stop ]; do busybox sha256sum -s -c /sums; : >/flags/read; done' </dev/null &
    reader=$!
    for kills in {1..10}; do
        rm -f /run/flags/read
        until [ -e /run/flags/read ]; do
            kill -0 $reader
            sleep 1
        done
        echo 3 >/proc/sys/vm/drop_caches
        systemctl kill --kill-whom main --signal KILL d7y-snapshotter
        await has_restarted "$kills"
    done
    touch /run/flags/stop
    wait $reader
    reads last
    echo "The scenario has passed."
}

unsafe_erofs() {
    local old
    mkdir -p /etc/d7y /run/flags
    echo 'driver: erofs' >/etc/d7y/snapshotter.yaml
    set_up
    step "A container starts on EROFS if that is demanded, with a warning"
    ctr -n k8s.io run --rm --snapshotter d7y --mount type=bind,src=/run/flags,dst=/flags,options=rbind "$REGISTRY/app:1" old /bin/busybox sh -ec \
        'busybox grep -q lowerdir=/run/d7y/m/ /proc/mounts; : >/flags/started
        until [ -e /flags/read ]; do busybox sleep 1; done; busybox sha256sum -s -c /sums' </dev/null &
    old=$!
    until [ -e /run/flags/started ]; do
        kill -0 $old
        sleep 1
    done
    doctor_says 'warning .* the driver is EROFS, as configured, but .* zeros'

    step "With auto, a new container starts on FUSE, and the older one still reads its files"
    echo 'driver: auto' >/etc/d7y/snapshotter.yaml
    systemctl restart d7y-snapshotter
    d7y setup
    reads new fuse/
    keeps_numbers numbers
    doctor_says 'older containers still use EROFS'
    echo 3 >/proc/sys/vm/drop_caches
    touch /run/flags/read
    wait $old
    echo "The scenario has passed."
}

first_boot() {
    local unit
    mkdir -p /etc/d7y
    echo 'driver: erofs' >/etc/d7y/snapshotter.yaml
    set_up
    step "A container starts lazily on EROFS"
    reads first
    keeps_numbers numbers
    is "$(erofs_mounts)" -ge 2

    step "The snapshotter takes its number of threads from cpu.max"
    is "$(threads d7y-snapshotter d7y-fuse-)" = 3
    for unit in d7y-peer d7y-snapshotter; do
        systemctl set-property $unit CPUQuota=200%
        systemctl restart $unit
        is "$(cat /sys/fs/cgroup/system.slice/$unit.service/cpu.max)" = '200000 100000'
    done
    is "$(threads d7y-snapshotter d7y-fuse-)" = 2
    await ctr -n k8s.io snapshots --snapshotter d7y ls
    echo 3 >/proc/sys/vm/drop_caches
    reads restarted

    step "d7y doctor starts a trial sandbox"
    doctor_says 'a trial pod sandbox started'
    grep 'the driver is EROFS, as configured' /run/doctor

    step "Choose the default driver, and reboot"
    echo 'driver: auto' >/etc/d7y/snapshotter.yaml
    touch /rebooted
    sync
    echo b >/proc/sysrq-trigger
}

second_boot() {
    step "A container starts on FUSE while the registry is down"
    systemctl start containerd
    reads rebooted
    keeps_numbers rebooted-numbers
    is "$(erofs_mounts)" = 0
    echo "The scenario has passed."
}

step "Linux $(uname -rm), pages of $(getconf PAGESIZE) bytes, $(containerd --version)"
is "$(stat -fc %T /sys/fs/cgroup)" = cgroup2fs
ip link add lan address 02:d7:00:00:00:01 type bridge
ip addr add 192.0.2.11/24 dev lan
ip link set lan up
ip route add default dev lan
case $(uname -r) in
6.1.*) old_kernel ;;
6.12.74+*) unsafe_erofs ;;
*) if [ -e /rebooted ]; then second_boot; else first_boot; fi ;;
esac
