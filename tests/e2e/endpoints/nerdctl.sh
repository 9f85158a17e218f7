# nerdctl pulls to overlayfs as `d7y mirror config` sets it up, with a containerd that has had d7y's snapshotter and lost it again.
. "$(dirname "$0")/lab.sh"
hub; swarm "$MIRRORING"
for name in library/app library/late team/private; do image $name; done

mkdir /etc/containerd && printf 'version = 2\nroot = "%s"\n' ~/containerd >/etc/containerd/config.toml
d7y containerd config --write --user-namespaces copied
d7y containerd config --undo
containerd >containerd.log 2>&1 &
await ctr version
is -z "$(containerd config dump | sed -n /d7y/p)"
# pull REGISTRY NAME: and the image is removed again.
pull() {
    "$TOOLS/nerdctl" --data-root ~/nerdctl --snapshotter overlayfs pull -q "$1/$2:1" 2>>nerdctl.log
    cmp containerd/*overlayfs/snapshots/*/fs/data "images/$2/data"
    ctr images rm --sync "$1/$2:1" >/dev/null
}

mkdir .docker && echo '{"auths": {"registry.example": {"auth": "dXNlcjpzZWNyZXQ="}}}' >.docker/config.json
for port in 4201 4301; do
    rm -rf /etc/containerd/certs.d
    d7y mirror config containerd --write --at 127.0.0.1:$port
    pull docker.io library/app
    pull registry.example team/private
done
is "$(readers library/app) $(received one origin) $(received two origin)" = "d7y 0 0"
# It shows a mirror no login, and goes to the registry with it.
is "$(readers team/private)" = "containerd containerd"

crash two
pull docker.io library/late
is "$(readers library/late)" = containerd
