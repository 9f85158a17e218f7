#!/bin/bash
# Installs into TOOLS/judges what interrupted.sh and csi-sanity.sh run, and skips what is there. It needs micromamba and Go.
set -euo pipefail
PREFIX=$(realpath -m "${TOOLS:-$(dirname "$0")/../../../../target/tools}/judges")
mkdir -p "${PREFIX%/*}" && cd "${PREFIX%/*}"

conda() { micromamba "$1" --quiet --yes --channel conda-forge --prefix "${@:2}"; }

[ -e "$PREFIX/bin/python" ] || conda create "$PREFIX" python=3.11 pip
cd "$PREFIX"
# PyPI's torch brings gigabytes of CUDA.
[ -e bin/torchrun ] || conda install "$PREFIX" python=3.11 pytorch-cpu=2.13.0
bin/pip install --quiet --root-user-action ignore safetensors==0.8.0 runai-model-streamer==0.17.0 runai-model-streamer-s3==0.17.0 \
    huggingface_hub==2.9.0 gguf==0.19.0
[ -e llama/bin/llama-completion ] || conda create "$PREFIX/llama" 'llama.cpp=9222=cpu*'
[ -e ollama/bin/ollama ] || conda create "$PREFIX/ollama" 'ollama=0.24.0=cpu*'
[ -e kserve/bin/pip ] || bin/python -m venv kserve
kserve/bin/pip install --quiet kserve-storage==0.21.0 huggingface_hub==2.9.0
# install-modelpack.sh puts another version into bin/.
[ -e csi-test/csi-sanity ] || GOBIN=$PREFIX/csi-test go install github.com/kubernetes-csi/csi-test/v5/cmd/csi-sanity@v5.7.0
