#!/bin/bash
# Boots systemd inside namespaces that the caller made (unshare), has `d7y setup` make the machine a cluster, and leaves what it saw in
# SCRATCH/out. Nothing outside the namespaces changes: the root is an overlay whose upper directory is in memory.
# usage: systemd.sh SCRATCH PROGRAMS
set -eu
scratch=$1 programs=$2
root=$scratch/root

mount --make-rprivate /
mkdir -p "$root" "$scratch/memory" "$scratch/out"
mount -t tmpfs memory "$scratch/memory"
mkdir "$scratch/memory/upper" "$scratch/memory/work"
mount -t overlay root -o "lowerdir=/,upperdir=$scratch/memory/upper,workdir=$scratch/memory/work" "$root"
mount -t proc proc "$root/proc"
mount -t sysfs sysfs "$root/sys"
if [ -d /sys/fs/cgroup/systemd ]; then
    mount -t tmpfs tmpfs "$root/sys/fs/cgroup"
    mkdir "$root/sys/fs/cgroup/systemd" "$root/sys/fs/cgroup/unified"
    mount -t cgroup -o none,name=systemd cgroup "$root/sys/fs/cgroup/systemd"
    mount -t cgroup2 cgroup2 "$root/sys/fs/cgroup/unified"
else
    mount -t cgroup2 cgroup2 "$root/sys/fs/cgroup"
fi
for directory in run tmp dev; do mount -t tmpfs tmpfs "$root/$directory"; done
# On a disk: the kernel mounts no layers from files in memory.
mkdir "$scratch/lib"
mount --bind "$scratch/lib" "$root/var/lib"
cp -a /dev/null /dev/zero /dev/full /dev/random /dev/urandom /dev/tty /dev/fuse "$root/dev/"
mkdir "$root/dev/pts" "$root/dev/shm" "$root/dev/mqueue" "$root/dev/hugepages"
mount -t devpts devpts "$root/dev/pts"
mount -t tmpfs tmpfs "$root/dev/shm"
ln -s pts/ptmx "$root/dev/ptmx"
ln -s /proc/self/fd "$root/dev/fd"

rm -rf "$root/etc/systemd/system" "$root/etc/d7y" "$root"/usr/local/bin/d7y*
mkdir -p "$root/etc/systemd/system" "$root/etc/d7y" "$root/srv/d7y"
cp "$programs"/d7y "$programs"/d7y-{peer,snapshotter,scheduler,manager} "$root/srv/d7y/"
# Settings that are there stay.
echo 'store: {limit: 3GiB, keepFreePercent: 0}' > "$root/etc/d7y/peer.yaml"

cat > "$root/etc/systemd/system/look.service" <<'UNIT'
[Unit]
After=systemd-tmpfiles-setup.service
Wants=systemd-tmpfiles-setup.service
[Service]
Type=oneshot
ExecStart=/bin/bash /look.sh
StandardOutput=file:/mnt/seen
StandardError=file:/mnt/errors
UNIT
printf '[Unit]\nWants=look.service\nAllowIsolate=yes\n' > "$root/etc/systemd/system/look.target"
printf '[Service]\nType=oneshot\nExecStart=/bin/true\nPrivateDevices=yes\nProtectSystem=strict\n' \
    > "$root/etc/systemd/system/control.service"
cat > "$root/look.sh" <<'LOOK'
all="d7y-peer d7y-snapshotter d7y-scheduler d7y-manager"
fuse() { awk '$5 == "/run/d7y/fuse" { print $1 }' /proc/self/mountinfo; }
until_restarted() {
    for _ in $(seq 200); do
        [ "$(systemctl show -P NRestarts "$1")" -ge 1 ] && systemctl is-active -q "$1" && return
        sleep 0.1
    done
    echo "$1 was not restarted"
}
systemctl start control.service && echo "control ok"
/srv/d7y/d7y setup manager scheduler node --manager 127.0.0.1 --no-containerd >&2
systemctl is-active $all | sed 's/^/started /'
grep -q 3GiB /etc/d7y/peer.yaml && echo "earlier settings stay"
/srv/d7y/d7y setup --no-containerd -o json | grep -q '"changed": false' && echo "a second setup changes nothing"
echo 'metrics: {listen: "192.0.2.1:4004"}' > /run/unusable.yaml
/srv/d7y/d7y setup --no-containerd --snapshotter-config /run/unusable.yaml -o json | grep -q '"rolledBack": true' \
    && systemctl is-active -q d7y-snapshotter && echo "a failed setup is rolled back"
[ "$(stat -c %a /var/lib/private/d7y/manager/secrets.key)" = 600 ] && echo "the key is the manager's own"
before=$(fuse)
echo "mounted ${before:+yes}"
journalctl --sync
journalctl --no-pager -u d7y-snapshotter | grep -qE "user namespace start lazily|driver=Fuse" && echo "the unit may make a user namespace"
systemctl reload d7y-peer && echo "reloaded"
systemctl kill -s KILL d7y-peer d7y-snapshotter
until_restarted d7y-peer
until_restarted d7y-snapshotter
systemctl kill -s KILL d7y-manager
until_restarted d7y-manager
echo "the manager is $(systemctl is-active d7y-manager) again"
[ "$(fuse)" = "$before" ] && echo "the mount is the same"
[ "$(ls -A /run/d7y/fuse 2>&1 | grep -ci 'not connected')" = 0 ] && echo "the mount answers"
systemctl stop d7y-peer && [ "$(fuse)" = "$before" ] && echo "the mount outlives the peer"
systemctl start d7y-peer
for _ in $(seq 100); do [ "$(systemctl show -P NFileDescriptorStore d7y-peer)" = 1 ] && break; sleep 0.1; done
systemctl stop d7y-snapshotter
[ -S /run/d7y/images.sock ] && systemctl is-active -q d7y-snapshotter.socket && echo "the sockets outlive the snapshotter"
systemctl restart d7y-peer
systemctl start d7y-snapshotter
[ "$(fuse)" = "$before" ] && echo "the mount outlives the peer while no snapshotter runs"
echo 'faulty: 1' > /etc/d7y/snapshotter.yaml
systemctl restart d7y-snapshotter
echo "the snapshotter is $(systemctl is-active d7y-snapshotter)"
restarts=$(systemctl show -P NRestarts d7y-peer)
systemctl kill -s KILL d7y-peer
for _ in $(seq 100); do
    [ "$(systemctl show -P NRestarts d7y-peer)" -gt "$restarts" ] && systemctl is-active -q d7y-peer && break
    sleep 0.1
done
echo '{}' > /etc/d7y/snapshotter.yaml
systemctl start d7y-snapshotter
[ "$(fuse)" = "$before" ] && echo "the mount outlives a snapshotter that is refused and the peer"
rm -rf /var/lib/d7y/peer
# As the peer sees it, whose mount namespace is its own.
nsenter --mount --target "$(systemctl show -P MainPID d7y-peer)" mkdir -p /var/lib/d7y/peer/layers \
    && echo "a deleted cache can be made again"
for daemon in $all; do
    mkdir -p "/run/systemd/system/$daemon.service.d"
    printf '[Service]\nWatchdogSec=3\nTimeoutAbortSec=1\n' > "/run/systemd/system/$daemon.service.d/hasty.conf"
done
systemctl daemon-reload
systemctl restart $all
before=$(fuse)
systemctl kill -s STOP $all
for daemon in $all; do until_restarted "$daemon"; done
systemctl is-active $all | sed 's/^/after it hung /'
[ "$(fuse)" = "$before" ] && echo "the mount outlives daemons that hang"
# The same machine as a second host, which has no secret; manager and scheduler have read theirs.
token=$(/srv/d7y/d7y cluster join-token --role node --name second | grep -o 'd7yj_[^ ]*' | head -1)
systemctl stop d7y-snapshotter d7y-peer
rm -r /etc/d7y/{cluster.secret,index.key,peer.yaml} /run/systemd/system/d7y-{peer,snapshotter}.service.d
/srv/d7y/d7y setup node --manager 127.0.0.1 --token "$token" --no-containerd >&2
is_connected() (
    exec 2>/dev/null 3<>/dev/tcp/127.0.0.1/4002 && printf 'GET /metrics HTTP/1.0\r\n\r\n' >&3 && grep -q '^d7y_peer_scheduler_connected 1' <&3
)
for _ in $(seq 200); do is_connected && echo "a node with a token alone has its scheduler" && break; sleep 0.1; done
journalctl --no-pager -u d7y-peer -u d7y-snapshotter -u d7y-scheduler -u d7y-manager >&2
/srv/d7y/d7y uninstall >&2 || echo "a manager is not uninstalled by accident"
/srv/d7y/d7y uninstall --delete-cluster >&2
left=$(find /etc /run /var/lib /usr/local/bin /usr/lib/tmpfiles.d -path /run/systemd -prune -o -name '*d7y*' -print)
echo "left after the uninstall: ${left:-nothing}"
systemctl --force --force poweroff
LOOK

mount --bind "$scratch/out" "$root/mnt"
cd "$root"
mkdir -p "$root/opt/old"
pivot_root . opt/old
umount -l /opt/old
mount --make-rshared /
exec env -i container=other PATH=/usr/sbin:/usr/bin:/sbin:/bin \
    /lib/systemd/systemd --system --unit=look.target --show-status=no --log-target=null
