# Podman as `d7y podman config` sets it up, and as `d7y crio config` does: CRI-O pulls with the same library and file.
. "$(dirname "$0")/lab.sh"
hub; swarm "$MIRRORING"
for name in library/app library/plain; do image $name; done
mount -t tmpfs lab /dev/shm
# Its cache of blobs does not go by --root.
mkdir -p /var/lib/containers && mount -t tmpfs lab /var/lib/containers
# pull NAME: and the image is removed again.
pull() {
    podman --root ~/podman --storage-driver vfs --events-backend none --cgroup-manager cgroupfs --network-config-dir ~/cni pull -q "docker.io/$1:1" &&
        cmp podman/vfs/dir/*/data "images/$1/data" && rm -r podman /dev/shm/*
}

d7y podman config --write --at 127.0.0.1:4201
pull library/app
d7y crio config --write --at 127.0.0.1:4301
pull library/app
is "$(readers library/app) $(received one origin) $(received two origin)" = "d7y 0 0"
is "$(received two seed)" -gt 2000000

d7y crio config --undo
pull library/plain
is "$(readers library/plain)" = containers

printf '[[registry]]\nlocation = "docker.io"\nblocked = true\n' >/etc/containers/registries.conf
refused 'has an entry for docker.io' d7y podman config --write --at 127.0.0.1:4201
refused blocked pull library/app
