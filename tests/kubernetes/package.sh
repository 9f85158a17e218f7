#!/bin/bash
# Installs the .deb on a clean systemd host, runs `d7y setup` and a lazy container with nerdctl, and removes everything again.
export KUBERNETES=no NODES=n1
# shellcheck source=steps.sh
source "$(dirname "$0")/steps.sh"
trap - EXIT
NERDCTL=$BIN/../tools/nerdctl

host() { cluster on n1 "$@"; }

step "Install the package"
# The SBOM comes from `cargo tree`.
PATH=$PATH:$CARGO_HOME/bin CARGO_NET_OFFLINE=true "${XTASK:-$BIN/xtask}" dist --programs "$BIN" --only deb --quick --output packages >/dev/null
mv packages/*.deb share/d7y.deb
cp "$NERDCTL" share/nerdctl
# The host's /usr is this machine's, so this machine's list of packages describes it.
cp /var/lib/dpkg/status share/status
host bash -c 'mkdir -p /var/lib/dpkg/{info,updates} && cp /share/status /var/lib/dpkg/'
host dpkg --force-unsafe-io -i /share/d7y.deb &>log/dpkg || { tail log/dpkg >&2 && false; }
is -z "$(host systemctl list-units --no-legend 'd7y*')"
before=$(host cat /etc/containerd/config.toml)

step "d7y setup"
has 'This host is ready' host d7y setup
has '^ExecStart=/usr/bin/d7y-peer' host cat /etc/systemd/system/d7y-peer.service

step "nerdctl --snapshotter d7y run"
make_image app
run=(host /share/nerdctl --snapshotter d7y run --rm --net none --cgroup-manager cgroupfs registry.test/app:1)
has "^$(sha256sum <images/app/data | cut -c-64) " "${run[@]}" sha256sum /data
has 'lowerdir=/run/d7y/' "${run[@]}" grep ' / overlay ' /proc/mounts

step "The package cannot be removed while the host uses it"
fails "run 'd7y uninstall'" host dpkg -r d7y

step "d7y uninstall, and remove the package"
host d7y uninstall >log/uninstall
await is_clean n1
is "$(host cat /etc/containerd/config.toml)" = "$before"
host dpkg -r d7y &>>log/dpkg
host test ! -e /usr/bin/d7y
has '^plain$' host /share/nerdctl run --rm --net none --cgroup-manager cgroupfs registry.test/app:1 echo plain
step "Done"
