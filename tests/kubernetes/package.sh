#!/bin/bash
# Installs the .deb on a clean systemd host, runs `d7y setup` and a lazy container with nerdctl, and removes everything again.
# FORMAT=rpm tests the .rpm instead. With OLD_BIN, it starts with those programs and upgrades under a running container.
export KUBERNETES=no NODES=n1
# shellcheck source=steps.sh
source "$(dirname "$0")/steps.sh"
trap - EXIT
NERDCTL=$BIN/../tools/nerdctl
FORMAT=${FORMAT:-deb}

host() { cluster on n1 "$@"; }

# install_package PROGRAMS
install_package() {
    # The SBOM comes from `cargo tree`.
    PATH=$PATH:$CARGO_HOME/bin CARGO_NET_OFFLINE=true "${XTASK:-$BIN/xtask}" dist --programs "$1" --only "$FORMAT" --quick --output packages >/dev/null
    mv packages/*."$FORMAT" "share/d7y.$FORMAT"
    # rpm's database does not know Debian's glibc, and both sets of programs are packed under one version.
    local command=(rpm --upgrade --nodeps --force)
    [ "$FORMAT" = rpm ] || command=(dpkg --force-unsafe-io -i)
    host "${command[@]}" "/share/d7y.$FORMAT" &>log/install || { tail log/install >&2 && false; }
}

remove_package() { if [ "$FORMAT" = rpm ]; then host rpm --erase d7y; else host dpkg -r d7y; fi; }

step "Install the package"
cp "$NERDCTL" share/nerdctl
# The host's /usr is this machine's, so this machine's list of packages describes it.
cp /var/lib/dpkg/status share/status
host bash -c 'mkdir -p /var/lib/dpkg/{info,updates} && cp /share/status /var/lib/dpkg/'
install_package "${OLD_BIN:-$BIN}"
is -z "$(host systemctl list-units --no-legend 'd7y*')"
before=$(host cat /etc/containerd/config.toml)

step "d7y setup"
has 'This host is ready' host d7y setup
has '^ExecStart=/usr/bin/d7y-peer' host cat /etc/systemd/system/d7y-peer.service

step "nerdctl --snapshotter d7y run"
make_image app
run=(host /share/nerdctl --snapshotter d7y run --rm --net none --cgroup-manager cgroupfs registry.test/app:1)
reads_data app "${run[@]}"
"${run[@]}" grep -q ' / overlay .*lowerdir=/run/d7y/' /proc/mounts

if [ -n "${OLD_BIN:-}" ]; then
    step "An upgrade restarts the daemons, and a container keeps reading"
    make_image kept
    host /share/nerdctl --snapshotter d7y run -d --name kept --net none --cgroup-manager cgroupfs registry.test/kept:1 sleep inf &>log/kept
    host bash -c 'echo "topology: {zone: edited}" >>/etc/d7y/peer.yaml'
    install_package "$BIN"
    has 'This host is ready' cat log/install
    has 'zone: edited' host cat /etc/d7y/peer.yaml
    for daemon in d7y-{manager,scheduler,peer,snapshotter}; do
        # The link of a program that was replaced ends in "(deleted)".
        is "$(host readlink "/proc/$(host systemctl show -P MainPID "$daemon")/exe")" = "/usr/bin/$daemon"
    done
    reads_data kept host /share/nerdctl exec kept
    host /share/nerdctl rm -f kept >/dev/null
fi

step "The package cannot be removed while the host uses it"
fails "run 'd7y uninstall'" remove_package

step "d7y uninstall, and remove the package"
host d7y uninstall >log/uninstall
await is_clean n1
is "$(host cat /etc/containerd/config.toml)" = "$before"
remove_package &>log/remove
host test ! -e /usr/bin/d7y
reads_data app host /share/nerdctl run --rm --net none --cgroup-manager cgroupfs registry.test/app:1
step "Done"
