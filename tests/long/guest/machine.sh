# shellcheck shell=bash
# A Debian 13 machine of ARCHITECTURE that QEMU emulates, with systemd and cgroup v2. The arm64 kernel has pages of 16 KiB, Debian's largest.
# It mounts its second disk at /input, runs /input/node.sh, and then powers off. Its root disk is kept in PLACE and never written.
#
# KERNEL names another kernel image, which needs no modules. KERNEL_PACKAGE names the unpacked files of another Debian kernel.
PACKAGES=base-files,bash,busybox-static,containerd,coreutils,curl,dash,diffutils,docker-registry,findutils,grep,iproute2,kmod,libc-bin,mount
PACKAGES+=,iptables,procps,runc,sed,skopeo,systemd,systemd-sysv,util-linux
case $ARCHITECTURE in
# With a thread for each CPU, QEMU 7.2 sometimes crashes an amd64 kernel while it patches its own code.
amd64) qemu=(qemu-system-x86_64 -machine q35 -cpu max -accel "tcg,thread=single") console=ttyS0 PACKAGES+=,linux-image-cloud-amd64 ;;
arm64) qemu=(qemu-system-aarch64 -machine virt -cpu cortex-a76 -accel "tcg,thread=multi") console=ttyAMA0 PACKAGES+=,linux-image-arm64-16k ;;
*) echo "the architecture must be amd64 or arm64, not $ARCHITECTURE" >&2 && exit 2 ;;
esac
[ -z "${KERNEL:-}" ] || KERNEL=$(realpath "$KERNEL")
[ -z "${KERNEL_PACKAGE:-}" ] || KERNEL_PACKAGE=$(realpath "$KERNEL_PACKAGE")
PLACE=${D7Y_TARGET_DIR:-$(dirname "$(realpath "${BASH_SOURCE[0]}")")/../../../target}/guest/$ARCHITECTURE${KERNEL_PACKAGE:+-${KERNEL_PACKAGE##*/}}

# The packages are only extracted, because their scripts cannot run on a machine of another architecture.
make_root() {
    local site version
    # shellcheck disable=SC2016 # apt expands the field.
    site=$(apt-get indextargets --format '$(SITE)' 'Label: Debian' | sed -n 1p)
    rm -rf root initramfs
    mmdebstrap --quiet --variant extract --skip check/qemu --architectures "$ARCHITECTURE" --include "$PACKAGES" trixie root \
        "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] $site trixie main"
    rm -rf root/var/{cache,lib}/apt root/usr/share/{doc,locale,man}
    if [ -n "${KERNEL_PACKAGE:-}" ]; then
        rm -r root/boot root/usr/lib/modules
        cp -a "$KERNEL_PACKAGE/boot" root/
        cp -a "$KERNEL_PACKAGE/lib/modules" root/usr/lib/
    fi
    version=$(ls root/usr/lib/modules)
    depmod -b root "$version"
    mv root/boot/vmlinuz-* kernel
    make_initramfs "$version"
    cd root || return
    printf 'root:x:0:0::/root:/bin/bash\nnobody:x:65534:65534::/:/bin/false\n' >etc/passwd
    printf 'root:x:0:\nnogroup:x:65534:\n' >etc/group
    echo 0123456789abcdef0123456789abcdef >etc/machine-id
    echo guest >etc/hostname
    printf '127.0.0.1 localhost\n192.0.2.11 guest\n' >etc/hosts
    mkdir -p input etc/systemd/system/multi-user.target.wants
    printf '%s\n' '[Service]' 'ExecStart=bash /input/node.sh' 'ExecStopPost=systemctl poweroff --force --force' \
        Environment=HOME=/root StandardOutput=tty StandardError=tty >etc/systemd/system/scenario.service
    ln -s ../scenario.service etc/systemd/system/multi-user.target.wants/
    # The guest has no udev, so these would wait for devices.
    ln -s /dev/null etc/systemd/system/getty.target
    cd ..
    mkfs.ext4 -q -F -d root root.disk 6G >/dev/null
    rm -r root initramfs
}

make_initramfs() {
    local module number=10
    mkdir -p initramfs/{bin,dev,modules,root}
    cp root/usr/bin/busybox .
    cp busybox initramfs/bin/
    for module in $(modprobe -d root -S "$1" --show-depends -a virtio_pci virtio_blk crc32c ext4 | awk '$1 == "insmod" && !seen[$2]++ { print $2 }'); do
        xzcat -f "$module" >"initramfs/modules/$number.ko"
        number=$((number + 1))
    done
    cat >initramfs/init <<'END'
#!/bin/busybox sh
/bin/busybox --install -s /bin
mount -t devtmpfs dev /dev
for module in /modules/*; do insmod "$module" 2>/dev/null; done
mount -t ext4 /dev/vda /root && mount -t ext4 -o ro /dev/vdb /root/input && exec switch_root /root /usr/lib/systemd/systemd
poweroff -f
END
    chmod +x initramfs/init
    (cd initramfs && find . | /bin/busybox cpio -o -H newc 2>/dev/null) >initramfs.cpio
}

# Makes the root disk unless it is up to date, and stays in PLACE with its lock.
prepare_machine() {
    local recipe
    mkdir -p "$PLACE"
    cd "$PLACE" || return
    exec 9>lock
    flock 9
    recipe=$(echo "$PACKAGES" && declare -f make_root make_initramfs)
    [ "$(cat recipe 2>/dev/null)" != "$recipe" ] || return 0
    rm -f recipe root.disk
    make_root
    echo "$recipe" >recipe
}

# machine INPUT_DISK [KERNEL_ARGUMENT...]: sets qemu to the command that boots the machine, with its console on standard output.
# Without no_timer_check, the kernel panics on a busy machine.
machine() {
    qemu+=(-m 3072 -nodefaults -display none -serial stdio -kernel "${KERNEL:-$PLACE/kernel}" -initrd "$PLACE/initramfs.cpio"
        -append "console=$console quiet no_timer_check cryptomgr.notests mitigations=off systemd.show_status=no ${*:2}"
        -drive "file=$PLACE/root.disk,format=raw,if=virtio,snapshot=on" -drive "file=$1,format=raw,if=virtio,readonly=on")
}
