"""Writes a model with random weights, or loads one into memory as a model server does and prints the Unix time.

usage: weights.py write DIRECTORY SHARDS MIB | weights.py safetensors|runai SOURCE BYTES
"""

import os
import sys
import time
from pathlib import Path

import safetensors.torch
import torch

TENSOR_MIB = 16


def write(directory, shards, mib):
    for shard in range(int(shards)):
        parts = (bytearray(os.urandom(TENSOR_MIB << 20)) for _ in range(int(mib) // TENSOR_MIB))
        tensors = {f"layers.{shard}.{at}": torch.frombuffer(part, dtype=torch.uint8) for at, part in enumerate(parts)}
        safetensors.torch.save_file(tensors, f"{directory}/model-{shard}.safetensors")
    Path(directory, "config.json").write_text("{}")


def mapped(source):
    for path in sorted(Path(source).glob("*.safetensors")):
        with safetensors.safe_open(path, "pt") as file:
            yield from map(file.get_tensor, file.keys())


def streamed(source):
    import runai_model_streamer

    with runai_model_streamer.SafetensorsStreamer() as streamer:
        streamer.stream_files(runai_model_streamer.list_safetensors(source))
        yield from (tensor for _, tensor in streamer.get_tensors())


def load(tensors, expected_bytes):
    # It stands for a GPU's memory.
    target = torch.empty(TENSOR_MIB << 20, dtype=torch.uint8)
    assert sum(target.copy_(tensor).numel() for tensor in tensors) == int(expected_bytes)
    print("loaded", time.time(), flush=True)


torch.set_num_threads(1)
verb, place, *sizes = sys.argv[1:]
if verb == "write":
    write(place, *sizes)
else:
    load({"safetensors": mapped, "runai": streamed}[verb](place), *sizes)
