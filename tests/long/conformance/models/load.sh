# shellcheck shell=bash
# Runs a loader for interrupted-case.sh, and fails unless it gets the model that is in repos/org/model.
# usage: load.sh LOADER SOURCE
# The load starts when the writer of the FIFO `gate` has closed it. Partial downloads stay for the next run, as in a restarted container.
set -euo pipefail
loader=$1 source=$2 PREFIX=${JUDGES%/*} MODEL=repos/org/model
export HF_HUB_DISABLE_PROGRESS_BARS=1 HF_HUB_DISABLE_TELEMETRY=1 AWS_EC2_METADATA_DISABLED=true

complete_text() { "$PREFIX/llama/bin/llama-completion" "$@" -p hi -n 16 --temp 0 --ignore-eos -t 1 -no-cnv </dev/null; }

case $loader in
runai | safetensors)
    # Like any S3 endpoint at an IP address, the gateway and the origin need the bucket in the path.
    RUNAI_STREAMER_S3_USE_VIRTUAL_ADDRESSING=0 RUNAI_STREAMER_LOG_TO_STDERR=1 RUNAI_STREAMER_LOG_LEVEL=WARNING \
        "$JUDGES/python" "$(dirname "$0")/tensors.py" "$loader" "$source" $MODEL gate
    ;;
huggingface_hub)
    cat gate
    "$JUDGES/hf" download "${source#hf://}"
    diff -r .cache/huggingface/hub/models--org--model/snapshots/*/ $MODEL
    ;;
kserve)
    cat gate
    "$PREFIX/kserve/bin/python" -c 'import sys, kserve_storage; kserve_storage.Storage.download(*sys.argv[1:])' "$source" out
    # A killed boto3 leaves its temporary files.
    diff -r -x .cache -x '*.safetensors.*' out $MODEL
    ;;
llama.cpp)
    cat gate
    if [[ $source = hf://* ]]; then
        complete_text -hf "${source#hf://}:F32" >loaded.txt
        source=$(echo .cache/huggingface/hub/models--org--model/snapshots/*)
    else
        complete_text -m "$source/model-F32.gguf" >loaded.txt
    fi
    complete_text -m $MODEL/model-F32.gguf 2>/dev/null | cmp - loaded.txt
    [ "$(stat -c %s loaded.txt)" -ge 16 ]
    cmp "$source/model-F32.gguf" $MODEL/model-F32.gguf
    ;;
ollama)
    cat gate
    # The server downloads the model. It is in this process group, so it is killed with its client.
    OLLAMA_NO_CLOUD=1 "$PREFIX/ollama/bin/ollama" serve &
    until "$PREFIX/ollama/bin/ollama" list &>/dev/null; do kill -0 $! && sleep 0.2 || exit 1; done
    "$PREFIX/ollama/bin/ollama" pull --insecure "$source" 2>&1 | tail -c 300
    "$PREFIX/ollama/bin/ollama" show "${source#http://}" | grep 'architecture *llama'
    cmp ".ollama/models/blobs/sha256-$(jq -r '.[0].lfs.oid' listing.json)" $MODEL/model-F32.gguf
    ;;
*) echo "unknown loader: $loader" >&2; exit 2 ;;
esac
