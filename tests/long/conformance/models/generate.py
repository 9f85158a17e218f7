"""Writes a model of about 80 MiB with random weights.

usage: generate.py safetensors|gguf DIRECTORY
"""

import sys
from pathlib import Path

import gguf
import numpy
import safetensors.numpy

WIDTH = 512
BLOCK_TENSORS = ["attn_norm", "attn_q", "attn_k", "attn_v", "attn_output", "ffn_norm", "ffn_gate", "ffn_up", "ffn_down"]


def weights(shape):
    return numpy.random.default_rng().random(shape, "float32") - 0.5


def write_safetensors(directory):
    """Writes two shards with ten tensors of 4 MiB each."""
    for shard in (1, 2):
        tensors = {f"layers.{shard}.{number}.weight": weights((1024, 1024)) for number in range(10)}
        safetensors.numpy.save_file(tensors, directory / f"model-{shard:05}-of-00002.safetensors")
    (directory / "config.json").write_text("{}\n")


def write_gguf(directory):
    """Writes a Llama with eleven blocks of 7 MiB each. Its tokens are single bytes."""
    blocks, tokens = 11, ["<unk>", "<s>", "</s>", *(f"<0x{byte:02X}>" for byte in range(256))]
    file = gguf.GGUFWriter(directory / "model-F32.gguf", "llama")
    file.add_context_length(256)
    file.add_embedding_length(WIDTH)
    file.add_feed_forward_length(WIDTH)
    file.add_block_count(blocks)
    file.add_head_count(8)
    file.add_layer_norm_rms_eps(1e-5)
    file.add_tokenizer_model("llama")
    file.add_token_list(tokens)
    file.add_token_types([gguf.TokenType.UNKNOWN, *[gguf.TokenType.CONTROL] * 2, *[gguf.TokenType.BYTE] * 256])
    shapes = {"token_embd": (len(tokens), WIDTH), "output": (len(tokens), WIDTH), "output_norm": WIDTH}
    for block in range(blocks):
        shapes |= {f"blk.{block}.{name}": WIDTH if "norm" in name else (WIDTH, WIDTH) for name in BLOCK_TENSORS}
    for name, shape in shapes.items():
        file.add_tensor(f"{name}.weight", weights(shape))
    file.write_header_to_file()
    file.write_kv_data_to_file()
    file.write_tensors_to_file()
    file.close()


{"safetensors": write_safetensors, "gguf": write_gguf}[sys.argv[1]](Path(sys.argv[2]))
