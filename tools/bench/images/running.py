"""The loads of `bench running`. Runs the one that the argument names, and prints its seconds."""

import mmap
import random
import subprocess
import sys
import time

LARGE_FILE = "/large"
RANDOM_READS = 8192


def imports() -> None:
    for name in ("numpy", "pandas", "lxml.etree", "cryptography.x509"):
        __import__(name)


def stat() -> None:
    subprocess.run(["find", "/usr", "-size", "+1G"], check=True)


def sequential() -> None:
    buffer = bytearray(1 << 20)
    with open(LARGE_FILE, "rb", buffering=0) as file:
        while file.readinto(buffer):
            pass


def mapped() -> None:
    dice = random.Random(1)
    with open(LARGE_FILE, "rb") as file, mmap.mmap(file.fileno(), 0, prot=mmap.PROT_READ) as pages:
        sum(pages[int(dice.random() * len(pages))] for _ in range(RANDOM_READS))


load = {"imports": imports, "stat": stat, "sequential": sequential, "mmap": mapped}[sys.argv[1]]
began = time.perf_counter()
load()
print(time.perf_counter() - began)
