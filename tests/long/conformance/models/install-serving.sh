# Installs into TOOLS/judges what serving.sh, loaders.sh, hub-speed.sh and cache-speed.sh run, and skips what is there.
# It needs micromamba, npm and cargo; the scripts also need Java 17, node, jq and htpasswd in /usr/bin.
set -euo pipefail
PREFIX=$(realpath -m "${TOOLS:-$(dirname "$0")/../../../../target/tools}/judges")
mkdir -p "${PREFIX%/*}" && cd "${PREFIX%/*}"

conda() { micromamba "$1" --quiet --yes --channel conda-forge --prefix "${@:2}"; }

[ -e "$PREFIX/bin/python" ] || conda create "$PREFIX" python=3.11 pip
cd "$PREFIX"
# PyPI's torch brings gigabytes of CUDA.
[ -e bin/torchrun ] || conda install "$PREFIX" python=3.11 pytorch-cpu=2.13.0
bin/pip install --quiet --root-user-action ignore nvidia-pytriton==0.7.0 torchserve==0.12.0 torch-model-archiver==0.12.0 pyyaml==6.0.5 \
    safetensors==0.8.0 transformers==5.23.0 runai-model-streamer==0.17.0

# These have libraries of their own, so that they do not move the versions of the others.
[ -e llama/bin/llama-completion ] || conda create "$PREFIX/llama" 'llama.cpp=9222=cpu*'
[ -e olah/bin/olah-cli ] || { bin/python -m venv olah && olah/bin/pip install --quiet olah==0.5.4; }
[ -e ssh/bin/sshd ] || conda create "$PREFIX/ssh" openssh
# For `rclone mount`.
[ -e fuse/sbin/fusermount3 ] || conda create "$PREFIX/fuse" libfuse3=3.18.2
[ -e node/node_modules/@huggingface/hub ] || npm install --silent --ignore-scripts --prefix node @huggingface/hub@2.17.5

if [ ! -e minilm ]; then
    bin/hf download --quiet --local-dir minilm.part sentence-transformers/all-MiniLM-L6-v2 \
        config.json model.safetensors tokenizer.json tokenizer_config.json special_tokens_map.json vocab.txt
    rm -rf minilm.part/.cache && mv minilm.part minilm
fi

# The crate hf-hub has no program.
if [ ! -e bin/hf-hub-get ]; then
    mkdir -p rust/src
    cat >rust/Cargo.toml <<'END'
package = { name = "hf-hub-get", edition = "2021" }
dependencies.hf-hub = { version = "=1.0.0", features = ["blocking"] }
profile.dev.debug = false
[workspace]
END
    cat >rust/src/main.rs <<'END'
fn main() -> hf_hub::HFResult<()> {
    let model = hf_hub::HFClientSync::new()?.model("org", "model");
    std::env::args().skip(1).try_for_each(|file| model.download_file().filename(file).send().map(drop))
}
END
    cargo build --quiet --manifest-path rust/Cargo.toml --target-dir rust/target
    mv rust/target/debug/hf-hub-get bin && rm -r rust
fi
