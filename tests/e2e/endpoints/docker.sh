# dockerd, and the BuildKit in it, as `d7y docker config` sets it up.
. "$(dirname "$0")/lab.sh"
hub; swarm "$MIRRORING"
for name in library/app library/base library/late library/plain team/private; do image $name; done

export DOCKER_HOST=unix://$HOME/docker.sock
mkdir /etc/docker && echo '{"bridge": "none", "iptables": false, "storage-driver": "vfs"}' >/etc/docker/daemon.json
d7y docker config --write --at 127.0.0.1:4201
daemon() {
    dockerd --host "$DOCKER_HOST" --data-root ~/docker >>dockerd.log 2>&1 &
    DOCKERD=$!
    await docker info
}
daemon
# pull NAME: and the image is removed again.
pull() {
    docker pull -q "$1:1"
    cmp docker/vfs/dir/*/data "images/$1/data"
    docker rmi "$1:1" >/dev/null
}
has_mirror() { [ "$(docker info -f '{{.RegistryConfig.Mirrors}}')" = "[$1]" ]; }

pull library/app
d7y docker config --undo --at 127.0.0.1:4201
d7y docker config --write --at 127.0.0.1:4301
kill -HUP $DOCKERD && await has_mirror http://127.0.0.1:4301/
pull library/app
is "$(readers library/app) $(received one origin) $(received two origin)" = "d7y 0 0"
is "$(received two seed)" -gt 2000000

# Docker shows a mirror no login, and goes to the registry with it.
refused 'denied\|unauthorized' docker pull team/private:1
mkdir -p .docker && echo '{"auths": {"https://index.docker.io/v1/": {"auth": "dXNlcjpzZWNyZXQ="}}}' >.docker/config.json
pull team/private
is "$(readers team/private)" = docker
refused 'not found\|unknown' docker pull library/app:2

build() { echo "FROM $1:1" | DOCKER_BUILDKIT=1 docker build -q -o "built/$1" - && cmp {built,images}/"$1"/data; }
build library/base
is "$(readers library/base)" = d7y
build team/private
# BuildKit lets go of its layers a moment later.
pruned() { docker builder prune -af && ! compgen -G 'docker/vfs/dir/*/data'; }
await pruned

crash two
pull library/late
is "$(readers library/late)" = docker

start two
is -n "$(d7y docker config --undo --at 127.0.0.1:4301 | grep 'restart docker')"
kill $DOCKERD && wait $DOCKERD
daemon
pull library/plain
is "$(readers library/plain)" = docker
