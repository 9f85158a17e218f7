# Loaders give the same with weights from the swarm as with local ones. Each begins with empty stores, and the hub sends its weights once.
# Arguments choose among the loaders of the last lines.
. "$(dirname "$0")/../../../e2e/models/lab.sh"
PREFIX=${JUDGES%/*} MODEL=${JUDGES%/*}/minilm
mkdir www/signed && cp -r "$MODEL" www/small && mv www/small/model.safetensors www/signed/weights
ls "$MODEL" | jq -Rn '{id: "org/model", sha: "0123abc", siblings: [{rfilename: inputs}]}' >www/info.json
find "$MODEL" -type f -printf '{"type": "file", "oid": "%i", "path": "%f", "size": %s}' | jq -s . >www/tree.json
echo [] >www/tree2.json
web
export HF_TOKEN=hf_good HF_HUB_DISABLE_PROGRESS_BARS=1

# once PATH [BYTES]: the seed has read this file, and the origin has sent no more than these bytes beside it.
once() {
    local bytes && bytes=$(size "www$1")
    is "$(received seed origin)" -ge "$bytes"
    is "$(sent "$1")" -le $((bytes + ${2:-16}))
    echo "$loader: origin $(jq -n "$(sent "$1") / $bytes" | xargs printf %.2f)x"
}
# What the first mount may read from the origin itself, of parts that the seed is still far from (docs/how-to/models.md).
AHEAD=$((17 << 20))
mounts() { for node in one two; do at $node mount "$1" "$loader-$node"; done; }
# embed MODEL...: each gives the local model's very numbers.
embed() {
    "$JUDGES/python" - "$MODEL" "$@" <<'END'
import sys
from transformers import AutoModel, AutoTokenizer
def embed(name):
    return AutoModel.from_pretrained(name)(**AutoTokenizer.from_pretrained(name)("A swarm of dragonflies", return_tensors="pt"))[0]
local, *others = map(embed, sys.argv[1:])
assert all(map(local.equal, others))
END
}

transformers_hub() {
    for node in one two; do HF_HOME=~/hf-$node HF_ENDPOINT=http://127.0.0.1:${PORT[$node]}01 embed org/model; done
    HF_HOME=~/hf-two HF_HUB_OFFLINE=1 embed org/model
    once /signed/weights
}

transformers_mount() {
    mounts hf://org/model
    embed "$loader"-{one,two}
    once /signed/weights $AHEAD
}

runai() {
    mounts hf://org/model
    "$JUDGES/python" - "$MODEL" "$loader"-{one,two} <<'END'
import sys, runai_model_streamer, safetensors.torch
local = safetensors.torch.load_file(sys.argv[1] + "/model.safetensors")
for mount in sys.argv[2:]:
    with runai_model_streamer.SafetensorsStreamer() as streamer:
        streamer.stream_file(mount + "/model.safetensors")
        assert {name for name, tensor in streamer.get_tensors() if tensor.equal(local[name])} == local.keys()
END
    once /signed/weights $AHEAD
}

llama() {
    python - <<'END'
import gguf, numpy
WIDTH, BLOCKS = 512, 6
file, random = gguf.GGUFWriter("www/tiny.gguf", "llama"), numpy.random.default_rng(1)
file.add_context_length(256), file.add_embedding_length(WIDTH), file.add_feed_forward_length(WIDTH), file.add_block_count(BLOCKS)
file.add_head_count(8), file.add_layer_norm_rms_eps(1e-5)
tokens = ["<unk>", "<s>", "</s>"] + [f"<0x{n:02X}>" for n in range(256)]
file.add_tokenizer_model("llama"), file.add_token_list(tokens), file.add_token_types([2, 3, 3] + [6] * 256)
shapes = {"token_embd": (len(tokens), WIDTH), "output": (len(tokens), WIDTH), "output_norm": WIDTH}
for n in range(BLOCKS):
    for name in "attn_norm attn_q attn_k attn_v attn_output ffn_norm ffn_gate ffn_up ffn_down".split():
        shapes[f"blk.{n}.{name}"] = WIDTH if "norm" in name else (WIDTH, WIDTH)
for name, shape in shapes.items():
    file.add_tensor(name + ".weight", random.standard_normal(shape, "float32"))
file.write_header_to_file(), file.write_kv_data_to_file(), file.write_tensors_to_file()
END
    say() { "$PREFIX/llama/bin/llama-completion" -m "$1/tiny.gguf" -p hi -n 32 --temp 0 --ignore-eos -t 1 -no-cnv -v 2>llama.log; }
    say www >local.txt
    is "$(size local.txt)" -ge 32
    mounts $HTTP/tiny.gguf
    for node in one two; do
        say llama-$node | cmp - local.txt
        grep -qa CPU_Mapped llama.log
    done
    once /tiny.gguf $AHEAD
}

javascript() {
    for node in one two; do
        NODE_PATH=$PREFIX/node/node_modules node - "http://127.0.0.1:${PORT[$node]}01" js-$node <<'END'
const [hubUrl, directory] = process.argv.slice(2);
// It asks for the first byte of each file. If the hub answers that, the client learns of Xet and takes the file past the peer.
async function watched(url, options) {
    const answer = await fetch(url, options);
    if (!answer.url.startsWith(hubUrl) || answer.headers.has("x-xet-hash")) throw Error(`${url} leads past the peer: ${answer.url}`);
    return answer;
}
const hub = require("@huggingface/hub"), fs = require("fs/promises");
const model = {repo: "org/model", accessToken: process.env.HF_TOKEN, hubUrl, fetch: watched};
fs.mkdir(directory).then(async () => {
    for await (const {path} of hub.listFiles(model))
        await fs.writeFile(`${directory}/${path}`, (await hub.downloadFile({...model, path})).stream());
});
END
        diff -r js-$node "$MODEL"
    done
    once /signed/weights
}

rust() {
    for node in one two; do
        HF_HOME=~/rust-$node HF_ENDPOINT=http://127.0.0.1:${PORT[$node]}01 "$JUDGES/hf-hub-get" config.json model.safetensors
        for file in config.json model.safetensors; do cmp rust-$node/hub/*/snapshots/*/$file "$MODEL/$file"; done
    done
    once /signed/weights
}

(($#)) || set -- transformers_hub transformers_mount runai llama javascript rust
for node in seed one two; do HUB="listen: 127.0.0.1:${PORT[$node]}01" peer $node; done
for loader; do
    for node in seed one two; do crash $node 2>/dev/null; rm -r $node; start $node; done
    : >access.log
    $loader
done
