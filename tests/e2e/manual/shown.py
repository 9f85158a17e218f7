"""Checks that a command has printed the lines that a page shows, in their order.

usage: shown.py OUTPUT <SHOWN

The command may print further lines. In a shown line, "…" stands for any text.
"""

import re
import sys
from pathlib import Path

# The parts that differ between runs or machines, and what replaces them on both sides.
MASKS = [
    (r"\s+", " "),
    (r"registry\.test", "registry.example"),
    (r"\d{4}-\d\d-\d\dT[\d:.]+Z|\b[A-Z][a-z]{2} \d+ \d\d:\d\d(:\d\d)?", "DATE"),
    (r"(\b|(?<=_))[0-9a-f]{8,}…?", "ID"),
    (r"\b[\d.]+ [kMGT]?B\b|(?<=^total )\d+", "SIZE"),
    (r"\b[\d.]+ (ms|s|seconds?|minutes?)\b", "TIME"),
    (r"[\d.]+ %", "SHARE"),
    (r"\[\d+\]:", "[PID]:"),
    (r"(?<=with the password )\S+", "PASSWORD"),
    # These depend on how far a download has come.
    (r"(?<=scheduler connected),.*", ""),
    (r"(?<=SHARE), downloading", ""),
    (r"(?<= in )\d+ layers?", "LAYERS"),
    (r", mostly waiting for layer ID|; TIME waiting for reads", ""),
    (r", already cached|(, SIZE from \w+)+", ", SOURCES"),
    # The last column of `d7y status` may still count nerdctl's temporary snapshot.
    (r"(SHARE \d+ \d+) [12]$", r"\1 CONTAINERS"),
]


def masked(line: str) -> str:
    line = line.strip()
    for pattern, replacement in MASKS:
        line = re.sub(pattern, replacement, line)
    return line


def main() -> None:
    printed = map(masked, Path(sys.argv[1]).read_text("utf-8", "replace").splitlines())
    for shown in sys.stdin.buffer.read().decode().splitlines():
        if shown.strip() in ("", "…"):
            continue
        pattern = ".*".join(map(re.escape, masked(shown).split("…")))
        if not any(re.fullmatch(pattern, line) for line in printed):
            sys.exit(f"the output lacks this line of the page: {shown}")


main()
