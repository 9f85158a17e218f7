"""Loads the tensors of a model as a model server does, and fails unless they equal those in the origin's directory.

usage: tensors.py runai|safetensors SOURCE ORIGIN_DIRECTORY GATE

The imports take seconds. The load starts after them, when the writer of the FIFO named GATE has closed it.
"""

import multiprocessing
import sys
from pathlib import Path

import runai_model_streamer
import safetensors.torch
import torch

RANKS = 4


def stream(source, expected):
    names = []
    with runai_model_streamer.SafetensorsStreamer() as streamer:
        streamer.stream_files(runai_model_streamer.list_safetensors(source))
        for name, tensor in streamer.get_tensors():
            assert tensor.equal(expected[name]), f"{name} differs from the origin's tensor"
            names.append(name)
    assert sorted(names) == sorted(expected)


def read_rank(source, expected, rank):
    """Reads this rank's share of each tensor. The tensors are split by rows and by columns in turn."""
    names = []
    for path in sorted(Path(source).glob("*.safetensors")):
        with safetensors.safe_open(path, "pt") as file:
            for number, name in enumerate(file.keys()):
                axis = number % 2
                width = expected[name].shape[axis] // RANKS
                share = (*[slice(None)] * axis, slice(rank * width, (rank + 1) * width))
                assert file.get_slice(name)[share].equal(expected[name][share]), f"{name} differs from the origin's tensor"
                names.append(name)
    assert sorted(names) == sorted(expected)


def read_in_parallel(source, expected):
    fork = multiprocessing.get_context("fork")
    ranks = [fork.Process(target=read_rank, args=(source, expected, rank)) for rank in range(RANKS)]
    for rank in ranks:
        rank.start()
    for rank in ranks:
        rank.join()
        assert rank.exitcode == 0, f"{rank.name} exited with {rank.exitcode}"


def main(loader, source, origin, gate):
    torch.set_num_threads(1)
    expected = {}
    for path in Path(origin).glob("*.safetensors"):
        expected |= safetensors.torch.load_file(path)
    assert expected, f"{origin} has no tensors"
    Path(gate).read_bytes()
    {"runai": stream, "safetensors": read_in_parallel}[loader](source, expected)


main(*sys.argv[1:])
