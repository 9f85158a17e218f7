#!/bin/bash
# Switches a host's Docker Engine to d7y with `d7y setup --docker`, runs a lazy container, and switches it back with `d7y uninstall`.
export KUBERNETES=no NODES=n1
# shellcheck source=steps.sh
source "$(dirname "$0")/steps.sh"
trap - EXIT

host() { cluster on n1 "$@"; }

step "Start Docker with its classic store"
cp "$BIN"/../tools/docker-26/usr/{sbin/dockerd,bin/docker} "$BIN"/d7y "$BIN"/d7y-{peer,snapshotter,scheduler,manager} share/
before='{"bridge": "none", "iptables": false, "userland-proxy": false, "exec-opts": ["native.cgroupdriver=cgroupfs"]}'
host bash -c "cp /share/docker* /usr/local/bin/ && mkdir /etc/docker && echo '$before' >/etc/docker/daemon.json"
printf '%s\n' '[Unit]' After=containerd.service '[Service]' Type=notify Delegate=yes KillMode=process \
    'ExecStart=/usr/local/bin/dockerd --containerd=/run/containerd/containerd.sock' | host tee /etc/systemd/system/docker.service >/dev/null
host systemctl daemon-reload
host systemctl start docker
make_image old
make_image app
host docker create --quiet --name old registry.test/old:1 true >/dev/null

step "d7y setup offers Docker, and does not hide its containers"
fails 'remove them first: old' host /share/d7y setup --docker
is_clean n1
has 'd7y setup --docker' host /share/d7y setup
host docker rm old >/dev/null

step "d7y setup --docker"
has 'Next: docker run' host d7y setup --docker
has '"changed": false' host d7y setup --docker -o json
run=(host docker run --network host)
has "^$(sha256sum <images/app/data | cut -c-64) " "${run[@]}" --name app registry.test/app:1 sha256sum /data
has 'lowerdir=.*/run/d7y/' "${run[@]}" --rm registry.test/app:1 grep ' / overlay ' /proc/mounts

step "d7y uninstall waits for a stopped container, and then restores Docker"
has 'stay for: Docker container app' host d7y uninstall
host docker start --attach app >/dev/null
host docker rm app >/dev/null
await is_clean n1
is "$(host bash -c 'cat /etc/docker/daemon.json*')" = "$before"
has '^registry.test/old' host docker images
has '^plain$' "${run[@]}" --rm registry.test/app:1 echo plain
step "Done"
