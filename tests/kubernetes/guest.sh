# shellcheck shell=bash
# A node of cluster.sh that is the emulated machine of tests/long/guest/machine.sh, with its own kernel, cgroup v2, Debian 13's containerd and
# the kubelet's systemd cgroup driver. It has a data disk with few inodes at /mnt/data. The control plane is not emulated.
#
# The machine must have been prepared, because the cluster has no route out. It has only IPv4, boots once, and passes no input to commands.

GUEST_PORT=7000

# The node's disk is the machine's /input, and node.sh there installs the node's files. This runs within create_disk.
guest_files() {
    local name=${PWD%/files}
    name=${name##*/}
    rm .local/bin/*
    mkdir -p opt/kubernetes/{bin,lib/cni}
    cp "$KUBERNETES_TOOLS"/bin/{kubelet,kube-proxy} opt/kubernetes/bin/
    cp "$KUBERNETES_TOOLS"/lib/cni/{bridge,host-local,loopback} opt/kubernetes/lib/cni/
    rm -r etc/{alternatives,ld.so.cache,os-release,machine-id}
    sed -i 's/^cgroupDriver:.*/cgroupDriver: systemd/; /^protectKernelDefaults/d; /^oomScoreAdj/d' var/lib/kubelet/config.yaml
    cat >>etc/containerd/config.toml <<END
  [plugins."io.containerd.grpc.v1.cri".containerd.runtimes.runc]
    runtime_type = "io.containerd.runc.v2"
    options = {SystemdCgroup = true}
# A containerd that restarts kills the containers whose shims answer too slowly.
[timeouts]
  "io.containerd.timeout.shim.load" = "1m"
  "io.containerd.timeout.task.state" = "1m"
END
    # Go's runtime sleeps for microseconds at a time, and each timer interrupt is slow to emulate.
    mkdir etc/systemd/system/service.d
    printf '%s\n' '[Service]' TimerSlackNSec=3ms >etc/systemd/system/service.d/emulated.conf
    printf '%s\n' '[Socket]' "ListenStream=0.0.0.0:$GUEST_PORT" Accept=yes >etc/systemd/system/command.socket
    printf '%s\n' '[Service]' 'ExecStart=-bash /input/command.sh' StandardInput=socket Environment=HOME=/root >etc/systemd/system/command@.service
    cat >command.sh <<'END'
read -r command
bash -c "$command" </dev/null 2>/run/errors.$$
printf '\n%d %s' $? "$(base64 -w0 /run/errors.$$)"
END
    cat >node.sh <<END
set -e
cp -a /input/etc /
cp -a /input/var/lib/kubelet /var/lib/
mkdir -p /opt /mnt/data
ln -s /input/opt/kubernetes /opt/
for program in ip{,6}tables{,-save,-restore}; do ln -s xtables-nft-multi "/usr/sbin/\$program"; done
mount /dev/vdc /mnt/data
echo $name >/proc/sys/kernel/hostname
modprobe -a virtio_net br_netfilter overlay
echo 1 >/proc/sys/net/ipv4/ip_forward
ip -batch - <<LINKS
link set eth0 up
$(addresses eth0 "1${name#n}")
LINKS
systemctl daemon-reload
systemctl start command.socket containerd kubelet kube-proxy
sleep infinity
END
}

# One processor without AVX is the fastest to emulate on one thread.
boot_guest() {
    ARCHITECTURE=amd64
    # shellcheck source=../long/guest/machine.sh
    source "$HERE/../long/guest/machine.sh"
    [ -e "$PLACE/recipe" ] || fail "$PLACE has no machine; call prepare_machine before the cluster starts"
    # Random addresses, the clearing of new pages and udev only cost time.
    machine "$LAB/$1/disk" norandmaps nokaslr init_on_alloc=0 randomize_kstack_offset=off audit=0 nowatchdog \
        systemd.mask=systemd-udev{d.service,d-kernel.socket,d-control.socket,-trigger.service}
    # With a journal, a limit on one cgroup's writes would also hold up every commit.
    mkfs.ext4 -q -m 0 -O ^has_journal -N 1024 "$LAB/$1/data-disk" 4G >/dev/null
    lab ip tuntap add "$1" mode tap
    lab ip link set "$1" master lan up
    daemon "$1" "${qemu[@]}" -smp 1 -cpu Nehalem -drive "file=$LAB/$1/data-disk,format=raw,if=virtio,cache=unsafe" \
        -netdev "tap,id=lan,ifname=$1,script=no,downscript=no" -device "virtio-net-pci,netdev=lan,mac=02:d7:00:00:01:0${1#n},romfile="
    touch "$LAB/$1/booted"
    await on "$1" systemctl is-active containerd
}

# on_guest NODE COMMAND...: the reply is the command's output, and then a line with its status and its encoded errors.
on_guest() {
    local reply status errors
    # shellcheck disable=SC2016 # The inner shell expands the variables.
    reply=$(lab bash -c 'exec 3<>"/dev/tcp/$0" && echo "$1" >&3 && cat <&3' "$(address "$1")/$GUEST_PORT" "$(printf '%q ' "${@:2}")") || return
    read -r status errors <<<"${reply##*$'\n'}"
    printf %s "${reply%$'\n'*}"
    base64 -d <<<"$errors" >&2
    return "${status:-1}"
}
