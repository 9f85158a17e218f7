"""Generates destinations, downloads to them, and checks what `d7y get` has left. destinations.sh starts the hub and the peer.

A seed draws a file system, the calls that it refuses or fails, and what is already there. Then:

- After exit 0, each output has the right bytes. After a failure, each is right or unchanged, unless it could not be replaced by a rename.
- Nothing else has changed.
- If d7y fails, so does curl for one file, and hf for a repository. That is not compared if a call fails only once.
"""

import contextlib
import copy
import errno
import hashlib
import os
import random
import subprocess
import sys
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from share import Faults, Share

TOP, OTHER_USER = Path("destination").absolute(), 1234
SIZES = (1, 70000, 1048575, 1048576, 2500000)
REFUSABLE = ("rename", "mkdir", "link", "chmod", "chown", "truncate", "setxattr", "unlink", "create")
FALLIBLE = (*REFUSABLE, "open", "read", "write", "flush")
OLD_FILES = ("absent", "file", "read-only", "foreign", "shared", "symlink", "dangling", "hard link", "right")
# Root without capabilities obeys permissions, and can still use the peer's socket.
AS_USER = ("setpriv", "--bounding-set", "-all")
TEMPORARY = ".d7y-get-"

# For each path: its mode, its owner, and a link's target or a file's hash.
Tree = dict[Path, tuple[int, int, str]]


@dataclass
class Case:
    size: int
    is_repository: bool
    flags: list[str]
    is_share: bool
    directory: str
    old: dict[str, str]
    leftover: str
    faults: Faults

    def source(self, name: str) -> Path:
        return Path(f"repos/org/m{self.size}/{name}")

    def url(self) -> str:
        return f"{os.environ['STORE_URL']}/stored/org/m{self.size}/model.bin?Signature=good"

    def d7y(self) -> list[str]:
        if self.is_repository:
            return ["d7y", "get", *self.flags, f"hf://org/m{self.size}", "-o", f"{TOP}/out"]
        return ["d7y", "get", *self.flags, self.url(), "-o", f"{TOP}/out/model.bin"]

    def reference(self) -> list[str]:
        if self.is_repository:
            return ["hf", "download", f"org/m{self.size}", "--local-dir", f"{TOP}/out"]
        return ["curl", "-sSf", self.url(), "-o", f"{TOP}/out/model.bin"]

    def can_rename(self) -> bool:
        return self.directory == "own" and not {"rename", "create"} & self.faults.refused.keys()

    def is_right(self, name: str) -> bool:
        output = TOP / "out" / name
        return output.is_file() and output.read_bytes() == self.source(name).read_bytes()


def draw(seed: int) -> Case:
    dice = random.Random(seed)
    size, is_repository, is_share = dice.choice(SIZES), dice.random() < 0.4, dice.random() < 0.75
    flags = dice.choice(["--peer=none.yaml", "--peer=none.yaml", "--peer=seed.yaml", "--peer=seed.yaml --transfer-from-peer"]).split()
    if not is_repository and dice.random() < 0.5:
        flags.append(f"--digest=sha256:{digest(Path(f'repos/org/m{size}/model.bin'))}")
    faults, limit = Faults(), dice.choice([size - 1, size, dice.randrange(size)])
    fault = dice.choice(["none", "none", "quota", "full", "once"])
    if fault == "full":
        faults.full_at = limit
    if is_share:
        faults.quota = limit if fault == "quota" else faults.quota
        faults.fails_after = {dice.choice(FALLIBLE): dice.choice([0, 0, 1, 2, 5])} if fault == "once" else {}
        faults.refused = {call: dice.choice([errno.EPERM, errno.EOPNOTSUPP]) for call in REFUSABLE if dice.random() < 0.15}
    old = {name: dice.choice(OLD_FILES) for name in ["model.bin", "config.json"][: 1 + is_repository]}
    directory, leftover = dice.choice(["own"] * 4 + ["read-only", "sticky"]), dice.choice(["none", "none", "part", "corrupt part"])
    return Case(size, is_repository, flags, is_share, directory, old, leftover, faults)


def digest(path: Path) -> str:
    return hashlib.sha256(path.read_bytes()).hexdigest()


def run(command: list[str]) -> subprocess.CompletedProcess[str]:
    return subprocess.run([*AS_USER, *command], capture_output=True, text=True, check=False, timeout=120)


def place_old_file(case: Case, name: str, kind: str) -> None:
    output, blob = TOP / "out" / name, TOP / "cache" / name
    if kind in ("symlink", "hard link"):
        blob.write_text("a blob of another cache")
    if kind in ("symlink", "dangling"):
        output.symlink_to(blob)
    elif kind == "hard link":
        output.hardlink_to(blob)
    elif kind != "absent":
        output.write_bytes(case.source(name).read_bytes() if kind == "right" else b"an older file")
        output.chmod({"read-only": 0o444, "shared": 0o666}.get(kind, 0o644))
        os.chown(output, OTHER_USER if kind in ("foreign", "shared") else 0, 0)


def leave_part(case: Case, share: Share) -> None:
    """Runs the command on a disk that is full in the middle of the file."""
    share.faults = Faults(full_at=case.size // 2)
    run(case.d7y())
    share.faults = Faults()
    for part in TOP.glob(f"out/{TEMPORARY}*/*") if case.leftover == "corrupt part" else []:
        # Only a digest can reveal that.
        if case.is_repository or "--digest" in case.flags[-1]:
            part.write_bytes(bytes(part.stat().st_size))
    for name in case.old:
        (TOP / "out" / name).unlink(missing_ok=True)


@contextlib.contextmanager
def destination(case: Case) -> Iterator[Share | None]:
    share = Share(str(TOP)) if case.is_share else None
    if not share:
        subprocess.run(["mount", "-t", "tmpfs", "local", TOP], check=True)
    for name in ("out", "cache"):
        (TOP / name).mkdir()
    if share and case.leftover != "none":
        leave_part(case, share)
    for name, kind in case.old.items():
        place_old_file(case, name, kind)
    (TOP / "out/unrelated").write_text("another file")
    (TOP / "out").chmod({"own": 0o755, "read-only": 0o555, "sticky": 0o1777}[case.directory])
    os.chown(TOP / "out", OTHER_USER if case.directory == "sticky" else 0, 0)
    # A replacement needs space beside the old file, so the disk has either enough for both or too little for one.
    if not share and case.faults.full_at < case.size // 2 and "right" not in case.old.values():
        subprocess.run(["mount", "-o", f"remount,size={case.faults.full_at + 16384}", TOP], check=True)
    try:
        yield share
    finally:
        subprocess.run(["umount", TOP], check=True)


def run_with_faults(case: Case, share: Share | None, command: list[str]) -> subprocess.CompletedProcess[str]:
    if share:
        share.faults = copy.deepcopy(case.faults)
    ended = run(command)
    if share:
        share.faults = Faults()
    return ended


def tree() -> Tree:
    def content(path: Path) -> str:
        return str(path.readlink()) if path.is_symlink() else digest(path) if path.is_file() else ""

    return {path: (path.lstat().st_mode, path.lstat().st_uid, content(path)) for path in TOP.rglob("*")}


def findings(case: Case, before: Tree, has_succeeded: bool) -> Iterator[str]:
    after, outputs = tree(), {TOP / "out" / name: name for name in case.old}
    # As with curl, `-o FILE` names the target of a symbolic link, and an overwritten file keeps its hard links.
    kind = "" if case.is_repository else case.old["model.bin"]
    if kind in ("symlink", "dangling") or (kind == "hard link" and not case.can_rename()):
        outputs[TOP / "cache/model.bin"] = "model.bin"
    may_leave_files = not has_succeeded or "unlink" in case.faults.refused or case.faults.fails_after or case.directory == "read-only"
    for name in case.old:
        if has_succeeded and not case.is_right(name):
            yield f"exit 0, but {name} is wrong"
    for path in before.keys() | after.keys():
        if TEMPORARY in str(path):
            if path in after and path not in before and not may_leave_files:
                yield f"{path} was left behind"
        elif before.get(path) == after.get(path):
            continue
        elif path not in outputs:
            yield f"{path} has changed"
        elif case.can_rename() and not case.is_right(outputs[path]):
            yield f"the old {path} is lost"


def check(case: Case) -> tuple[list[str], subprocess.CompletedProcess[str]]:
    with destination(case) as share:
        before = tree()
        ended = run_with_faults(case, share, case.d7y())
        found = list(findings(case, before, ended.returncode == 0))
    if ended.returncode not in (0, 1):
        found.append(f"exit {ended.returncode}")
    if ended.returncode and not case.faults.fails_after:
        with destination(case) as share:
            if run_with_faults(case, share, case.reference()).returncode == 0 and all(map(case.is_right, case.old)):
                found.append(f"d7y fails, and {case.reference()[0]} succeeds")
    return found, ended


def main() -> None:
    first, count = map(int, sys.argv[1:])
    TOP.mkdir()
    failed, wrong = 0, 0
    for seed in range(first, first + count):
        case = draw(seed)
        found, ended = check(case)
        failed, wrong = failed + bool(ended.returncode), wrong + bool(found)
        if found:
            print("; ".join(found), case, ended.stderr, f"repeat: bash tests/e2e/models/destinations.sh {seed} 1\n", sep="\n", file=sys.stderr)
    print(f"{count} destinations, {failed} failed downloads, {wrong} with findings")
    sys.exit(bool(wrong))


main()
