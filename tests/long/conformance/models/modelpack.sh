# modctl and model-csi-driver pull from a private registry through `d7y dfdaemon`, and d7y reads what modctl has built.
. "$(dirname "$0")/../../../e2e/models/lab.sh"
PATH=$PATH:$JUDGES
# With --dragonfly-endpoint modctl gives up on a registry that asks for no login.
htpasswd -Bbn user secret >users
registry "auth: {htpasswd: {realm: lab, path: $HOME/users}}"
# The scheme is for model-csi-driver.
mkdir .docker
echo '{"auths": {"'$REGISTRY'": {"auth": "'"$(printf user:secret | base64)"'", "serverscheme": "http"}}}' >.docker/config.json
peer seed
for node in one two; do
    peer $node
    at $node dfdaemon --socket ~/df-$node.sock 2>>dfdaemon.log & await test -S df-$node.sock
done

BYTES=20000001
printf '%s\n' 'NAME model' 'CONFIG config.json' 'MODEL w.safetensors' 'CODE code/run.py' 'CODE code/__init__.py' >Modelfile
modctl() { timeout 60 modctl "$@" --plain-http --no-progress; }
# publish NAME [FLAG]: new weights each time, so that no peer has them.
publish() {
    random "$1/w.safetensors" $BYTES; random "$1/code/run.py" 99; echo {} >"$1/config.json"; touch "$1/code/__init__.py"
    (cd "$1" && modctl build -f ~/Modelfile -t "$REGISTRY/$1:1" "${@:2}" .)
    modctl push "$REGISTRY/$1:1"
}
# copies NAME STATUS: how often the registry has sent it, in whole answers (200) or in parts (206).
copies() { awk -v path="/v2/$1/blobs/" -v status="$2" '$6 == "\"GET" && index($7, path) && $9 == status {n += $10} END {printf "%.2f", n / '$BYTES'}' registry.log; }
# The parts are those that each node reads for its ticket to a private blob (docs/adr/0006).
once() { is "$(copies "$1" 200) $(received one origin) $(received two origin)" = "1.00 0 0" && is "$(jq -n "$(copies "$1" 206) <= 0.04")" = true; }

publish raw; publish tar --raw=false
for model in raw tar; do
    modctl pull $REGISTRY/$model:1 --extract-from-remote --extract-dir $model-pulled --dragonfly-endpoint unix://$HOME/df-one.sock
    diff -r $model-pulled $model
    modctl fetch $REGISTRY/$model:1 --patterns '*.safetensors' --output $model-fetched --dragonfly-endpoint unix://$HOME/df-two.sock
    cmp {$model-fetched,$model}/w.safetensors
    at two get oci://$REGISTRY/$model:1 -o $model-got
    diff -r $model-got $model
    once $model
done
at one mount oci://$REGISTRY/raw:1 mounted
diff -r mounted raw
once raw
# The node has all of it, but not for one who has no login.
HOME=/nowhere refused 401 at one get oci://$REGISTRY/raw:1 -o stolen

CSI=model.csi.modelpack.org
PORT[alone]=44
# driver NAME [ENDPOINT]. Its socket has the node's service; only its port has the controller's too, which csi-sanity needs.
driver() {
    mkdir "csi-$1"
    echo "{service_name: $CSI, root_dir: $HOME/csi-$1/root, csi_endpoint: 'unix://$HOME/csi-$1.sock',
        external_csi_endpoint: 'tcp://127.0.0.1:${PORT[$1]}05',
        pull_config: {docker_config_dir: $HOME/.docker, dragonfly_endpoint: '${2:-}'}}" >"csi-$1/config.yaml"
    X_CSI_MODE=node CSI_NODE_ID=$1 model-csi-driver --config "csi-$1/config.yaml" >"csi-$1.log" 2>&1 &
    await test -S "csi-$1.sock"
}
publish volume
for node in one two; do
    driver $node unix://$HOME/df-$node.sock
    # What the kubelet asks for a pod's inline volume: volume_id, target_path, volume_context.
    "$JUDGES/python" - unix:csi-$node.sock ~/pod-$node $CSI/reference $REGISTRY/volume:1 <<'END'
import sys, grpc
field = lambda number, value: bytes([number << 3 | 2, len(value)]) + value
target, key, value = map(str.encode, sys.argv[2:])
publish = grpc.insecure_channel(sys.argv[1], [("grpc.default_authority", "localhost")]).unary_unary("/csi.v1.Node/NodePublishVolume")
publish(field(1, b"csi-inline") + field(4, target) + field(8, field(1, key) + field(2, value)), timeout=60)
END
    mountpoint -q pod-$node
    diff -r pod-$node volume
done
once volume

# The driver fails some of csi-sanity by itself: d7y is to change no verdict.
publish sanity
echo "{$CSI/type: image, $CSI/reference: '$REGISTRY/sanity:1'}" >parameters.yaml
# A directory for each case: the driver leaves its target behind, over which all later ones would fail.
printf '#!/bin/sh\nmktemp -dp ~\n' >fresh && chmod +x fresh
verdicts() {
    csi-sanity --csi.endpoint "dns:///127.0.0.1:${PORT[$1]}05" --csi.testvolumeparameters parameters.yaml \
        --csi.createmountpathcmd ./fresh --csi.removemountpathcmd true --csi.stagingdir ~/"staging-$1" \
        --ginkgo.seed 1 --ginkgo.json-report "$1.json" >"sanity-$1.log" 2>&1 || true
    jq -r '.[].SpecReports[] | "\(.State) \(.ContainerHierarchyTexts) \(.LeafNodeText)"' "$1.json" | sort
}
verdicts one >with
once sanity
driver alone
verdicts alone | diff - with
grep -q '^passed.*CreateVolume.*should return appropriate values' with
echo "csi-sanity, with d7y and without: $(cut -d' ' -f1 with | uniq -c | xargs); origin 1.00x and $(jq -n "$(copies sanity 200) - 1")x"
