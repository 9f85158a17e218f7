"""load.py FILE all|middle [COMMAND...]: once standard input ends, runs the command and loads tensors of a safetensors file.

Prints the seconds until the first tensor and until the last, and a checksum of them.
"""

import subprocess
import sys
import time

import numpy
from safetensors import safe_open

path, which, *command = sys.argv[1:]
print("ready", flush=True)
sys.stdin.read()
began, first, checksum = time.monotonic(), None, 0
if command:
    subprocess.run(command, check=True)
with safe_open(path, "numpy") as model:
    names = model.keys()
    for name in names if which == "all" else [names[len(names) // 2]]:
        checksum = (checksum * 31 + int(numpy.sum(model.get_tensor(name)))) % 2**64
        first = first or time.monotonic() - began
print(first, time.monotonic() - began, checksum)
