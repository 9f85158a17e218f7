# A buildkitd of its own on each node, with the buildkitd.toml of docs/how-to/mirror.md.
. "$(dirname "$0")/../../../e2e/endpoints/lab.sh"
hub; swarm "$MIRRORING"
for name in library/base library/late team/private; do image $name; done

for node in one two; do
    sed -n "/^\[registry.\"docker.io\"\]/,/^http = /{s/:4001/:${PORT[$node]}01/;p}" "$HERE/../../../docs/how-to/mirror.md" >$node.toml
    buildkitd --config $node.toml --root ~/$node.buildkit --addr "unix://$HOME/$node.buildkit.sock" --otel-socket-path ~/$node.otel \
        --containerd-worker=false --oci-worker-snapshotter native --oci-worker-net host 2>$node.buildkit.log &
    await buildctl --addr "unix://$HOME/$node.buildkit.sock" debug workers
done
# build NODE NAME
build() {
    echo "FROM $2:1" >Dockerfile
    buildctl --addr "unix://$HOME/$1.buildkit.sock" build --frontend dockerfile.v0 --local context=www --local dockerfile=. \
        --output "type=local,dest=built/$1/$2" --progress quiet && cmp "built/$1/$2/data" "images/$2/data"
}

build one library/base
build two library/base
is "$(readers library/base) $(received one origin) $(received two origin)" = "d7y 0 0"

refused 'denied\|unauthorized\|401' build one team/private
mkdir -p .docker && echo '{"auths": {"https://index.docker.io/v1/": {"auth": "dXNlcjpzZWNyZXQ="}}}' >.docker/config.json
build one team/private
is "$(readers team/private)" = buildkit

crash two
build two library/late
is "$(readers library/late)" = buildkit
