# Triton and TorchServe, set up as deploy/serving/README.md says, answer on two nodes from weights that the origin has sent once.
. "$(dirname "$0")/../../../e2e/models/lab.sh"
PATH=$JUDGES:$PATH PREFIX=${JUDGES%/*}
TRITON=$PREFIX/lib/python3.11/site-packages/pytriton/tritonserver
# once PATH: the origin has sent this file once, and nothing to a node.
once() { is "$(sent "$1") $(received one origin) $(received two origin)" = "$(size "www$1") 0 0"; }

# Each model answers its input plus the sum of all its weights.
mkdir -p www/{triton/sum/1,store,url}
answer=$(python - <<'END'
import numpy, safetensors.numpy
weights = numpy.random.default_rng().integers(1000, size=1 << 20)
safetensors.numpy.save_file({"w": weights}, "www/triton/sum/1/w.safetensors")
print(weights.sum() + 7)
END
)
cat >www/triton/sum/config.pbtxt <<'END'
backend: "python"
input {name: "x" data_type: TYPE_INT64 dims: 1}
output {name: "y" data_type: TYPE_INT64 dims: 1}
instance_group {kind: KIND_CPU}
END
cat >www/triton/sum/1/model.py <<'END'
import os, safetensors.numpy, triton_python_backend_utils as triton
class TritonPythonModel:
    def initialize(self, _):
        self.w = safetensors.numpy.load_file(os.path.dirname(__file__) + "/w.safetensors")["w"]
    def execute(self, requests):
        return [triton.InferenceResponse([triton.Tensor("y", each.inputs()[0].as_numpy() + self.w.sum())]) for each in requests]
END
cat >handler.py <<'END'
import safetensors.torch
def handle(requests, context):
    w = safetensors.torch.load_file(context.system_properties["model_dir"] + "/w.safetensors")["w"]
    return [str(int(each["body"]) + w.sum().item()) for each in requests or []]
END
archive() { torch-model-archiver --version 1 --serialized-file www/triton/sum/1/w.safetensors --handler handler.py "$@"; }
archive --model-name packed --export-path www/store
archive --model-name plain --export-path www/store --archive-format no-archive
archive --model-name remote --export-path www/url
for version in 1 2; do for file in saved_model.pb variables/variables.{index,data-00000-of-00001}; do
    random www/tf/$version/$file 1000
done; done
web; peer seed
for node in one two; do peer $node "proxy: {listen: 127.0.0.1:${PORT[$node]}01}"; done

# The wheel keeps the backend's stub apart, one for each Python. What a killed Triton leaves in /dev/shm is to end with the lab.
mkdir -p backends/python && ln -s "$TRITON"/{backends/python,python_backend_stubs/3.11}/* backends/python
mount -t tmpfs lab /dev/shm
for node in one two; do
    d7y mount --foreground --peer $node.yaml $HTTP/triton/ triton & mounter=$!
    await mountpoint triton
    LD_LIBRARY_PATH=$PREFIX/lib PYTHONHOME=$PREFIX "$TRITON/bin/tritonserver" --model-repository ~/triton \
        --backend-directory ~/backends --http-port 9000 >triton.log 2>&1 &
    await curl -f 127.0.0.1:9000/v2/models/sum/ready
    is "$(curl -sS 127.0.0.1:9000/v2/models/sum/infer --json '{"inputs": [{"name": "x", "shape": [1], "datatype": "INT64", "data": [7]}]}' |
        jq '.outputs[0].data[0]')" = "$answer"
    kill $! && wait $!
    # As systemd stops it.
    kill $mounter && wait $mounter
    is -z "$(ls triton)"
done
once /triton/sum/1/w.safetensors

# serve STORE NAME=MODEL...
serve() {
    TEMP=$(mktemp -dp ~) torchserve --foreground --no-config-snapshots --disable-token-auth --ts-config config.properties \
        --model-store "$1" --models "${@:2}" >torchserve.log 2>&1 &
    await curl -s 127.0.0.1:8080/ping
    for model in "${@:2}"; do
        is "$(curl -sS -m 90 -H content-type:text/plain -d 7 "127.0.0.1:8080/predictions/${model%%=*}")" = "$answer"
    done
    kill "$(pgrep -P $!)" && wait $!
}
for node in one two; do
    # Java goes past its proxy to loopback unless nonProxyHosts is empty.
    printf '%s\n' default_workers_per_model=1 disable_system_metrics=true \
        "vmargs=-Dhttp.proxyHost=127.0.0.1 -Dhttp.proxyPort=${PORT[$node]}01 -Dhttp.nonProxyHosts=" >config.properties
    at $node mount $HTTP/store/ store-$node
    serve store-$node packed=packed.mar plain=plain
    mkdir downloads-$node
    serve downloads-$node remote=$HTTP/url/remote.mar
done
once /store/packed.mar
once /store/plain/w.safetensors
once /url/remote.mar

# No registry has TensorFlow Serving's server. It lists the versions and reads the highest: the others are to cost nothing.
at one mount $HTTP/tf/ tf
is "$(ls tf | xargs)" = "1 2"
diff -r tf/2 www/tf/2
is "$(sent /tf/1/saved_model.pb)" = 0
