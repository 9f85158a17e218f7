#!/bin/bash
# Runs deploy/kubernetes/examples/model-volume.yaml on containerd 2.x: a pod without root reads a ModelPack as an image volume.
# CONTAINERD must be target/tools, which also has oras.
# shellcheck source=steps.sh
source "$(dirname "$0")/steps.sh"

step "Push a ModelPack with a raw file and a tar"
mkdir -p model/code
head -c "$DATA_BYTES" /dev/urandom >model/weights.safetensors
echo 'print("hello")' >model/code/serve.py
kind=application/vnd.cncf.model
(
    cd model
    tar -czf code.tar.gz code
    echo '{"modelfs": {"type": "layers"}}' >config.json
    "$CONTAINERD/oras/bin/oras" push -u alice -p secret registry.test/models/llama:1 --artifact-type $kind.manifest.v1+json \
        --config config.json:$kind.config.v1+json weights.safetensors:$kind.weight.v1.raw code.tar.gz:$kind.code.v1.tar+gzip
) &>log/oras

step "Install the chart and run the example"
publish
release install
rolled_out
sed 's|registry.example|registry.test|' "$HERE/../../deploy/kubernetes/examples/model-volume.yaml" | kubectl apply -f - >/dev/null
kubectl wait --for condition=Ready pod/model --timeout "${TIMEOUT}s" >/dev/null
for file in weights.safetensors code/serve.py; do
    await has "^$(sha256sum <model/$file | cut -c-64) " kubectl exec model -- sha256sum /model/$file
done
fails 'Read-only' kubectl exec model -- touch /model/new
step "Done"
