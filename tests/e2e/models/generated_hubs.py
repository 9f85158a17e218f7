"""`cargo xtask hubs`: checks that every way to read a model works wherever hf does. generated-hubs.sh starts the cluster.

A seed draws a hub's `Behaviour` and a small model. hf downloads it first. Then each of `WAYS` reads a repository of its own,
with the same sizes and other bytes, so that no cache hides a fault.

- If hf succeeds, every way delivers the same files.
- No way delivers wrong bytes or reports a wrong success, even if hf fails or a file in Git LFS is damaged.
- A mount or a volume that has started can be read, except for a damaged file.
- A volume and a mount by commit start without a request to storage. If that refuses every URL, a read fails and the log says why.

hf gives up on a refused URL, so it runs again as its user would make it, also at the hub endpoint. d7y's commands run once.
A damaged file is small: docs/explanation/guarantees.md says what a reader of a larger one can get. The hubs have no TLS, logins or Xet.
"""

import argparse
import os
import random
import shutil
import subprocess
import sys
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

import varied_hub
from varied_hub import HUB, REPOSITORIES, Behaviour, Repository, is_large

MIB = 1 << 20
ENDPOINT, WEIGHTS = "http://127.0.0.1:4201", "model-1.safetensors"
# It ends a command that hangs, and measures nothing.
COMMAND_SECONDS = 150
# The hubs of the first seeds, which CI runs.
FIXED = (
    Behaviour(git="sha256"),
    Behaviour(chunked="small files", etag="weak", small_redirect="none"),
    Behaviour(signed_urls="refused once"),
    Behaviour(git="sha256", damage="flipped bit"),
)


class Refused(Exception):
    """A command has failed, and has delivered nothing wrong."""


class Finding(Exception):
    """A fault, whatever hf does."""


def draw(seed: int) -> tuple[Behaviour, dict[str, int]]:
    rng = random.Random(seed)
    behaviour = FIXED[seed] if seed < len(FIXED) else Behaviour.draw(rng)
    sizes = {"config.json": rng.randint(1, 2000), WEIGHTS: rng.randint(1, 3 * MIB)}
    # From four small files on, d7y reads them by their listing. From two large files on, it uses the batch API.
    for name in rng.sample(("README.md", "tokenizer.json", "vocab.txt", "sub/a b.json", "sub/deep/c.json", "d.py"), rng.randint(0, 6)):
        sizes[name] = rng.choice((0, rng.randint(1, 2000), rng.randint(1, 2000), rng.randint(1, 2 * MIB)))
    for number in range(2, rng.randint(2, 4)):
        # Over 16 MiB, a file is read in ranges, and a mount serves it before it is verified.
        is_ranged = seed >= len(FIXED) and rng.random() < 0.1
        sizes[f"model-{number}.safetensors"] = rng.randint(1, 2 * MIB) + is_ranged * 16 * MIB
    return behaviour, sizes


def run(*command: object, **variables: str) -> bytes:
    words = [str(word) for word in command]
    process = subprocess.Popen(words, env=os.environ | variables, stdout=subprocess.PIPE, stderr=subprocess.PIPE)
    try:
        output, errors = process.communicate(timeout=COMMAND_SECONDS)
    except subprocess.TimeoutExpired:
        # Do not wait for it: a killed reader stays until its mount answers.
        process.kill()
        raise Finding(f"{' '.join(words)} has not ended after {COMMAND_SECONDS} s") from None
    if process.returncode:
        said = "\n    ".join(errors.decode(errors="replace").strip().splitlines()[-5:])
        raise Refused(f"{' '.join(words)}: exit {process.returncode}: {said}")
    return output


class Trial:
    """One way's repository and output directory."""

    def __init__(self, seed: int, way: str) -> None:
        self.behaviour, sizes = draw(seed)
        name = f"org/{seed}-{way.replace(' ', '-')}"
        self.rng, self.url, self.top = random.Random(name), f"hf://{name}", Path("trials", name).absolute()
        self.files, self.out = {path: self.rng.randbytes(size) for path, size in sizes.items()}, self.top / "mount"
        self.repository, self.is_damaged = Repository(name, self.behaviour, self.files), self.behaviour.damage != "none"
        if self.is_damaged:
            self.repository.damage(WEIGHTS, self.behaviour.damage, random.Random(seed))
        self.is_storage_untested = way in ("mount by commit", "volume")
        self.top.mkdir(parents=True)

    def hf(self, endpoint: str) -> None:
        variables = {"HF_ENDPOINT": endpoint, "HF_HOME": f"{self.top}/home"}
        command = partial(run, "hf", "download", self.repository.name, "--local-dir", self.out, **variables)
        try:
            self.download(command)
        except Refused:
            if self.behaviour.signed_urls not in ("expiring", "refused once"):
                raise
            self.download(command)

    def pinned(self) -> str:
        return f"{self.url}@{self.repository.commit}"

    def get(self, url: str, peer: str = "one") -> None:
        self.download(partial(run, "d7y", "get", url, "-o", self.out, "--peer", f"{peer}.yaml"))

    def get_files(self) -> None:
        self.files = {path: self.files[path] for path in ("config.json", WEIGHTS)}
        commands = [("d7y", "get", f"{self.url}/{path}", "--local-dir", self.out, "--peer", "one.yaml") for path in self.files]
        self.download(lambda: [run(*command) for command in commands])

    def mount(self, url: str, peer: str = "one") -> None:
        run("d7y", "mount", url, self.out, "--peer", f"{peer}.yaml")
        try:
            self.read_mount()
        finally:
            run("umount", "--force", "--lazy", self.out)

    def volume(self) -> None:
        csi = partial(run, sys.executable, Path(__file__).with_name("csi.py"), os.environ["DRIVER"])
        csi("publish", self.out, f"source={self.url}", "csi.storage.k8s.io/pod.namespace=team", f"csi.storage.k8s.io/pod.name={self.top.name}")
        try:
            self.read_mount()
        finally:
            csi("unpublish", self.out)

    def preheat(self) -> None:
        run("d7y", "preheat", self.url, "--scope", "all-peers", "--peer", "one.yaml")
        # Now only a preheated copy of a large file can be right.
        for path in filter(is_large, self.files):
            self.repository.damage(path, "flipped bit", self.rng)
        try:
            self.get(self.url)
        except Refused as error:
            raise Finding(f"the preheat succeeded, but the node does not have the model: {error}") from None

    def download(self, command: Callable[[], object]) -> None:
        try:
            command()
        finally:
            for path, body in self.files.items():
                if (self.out / path).exists() and (self.out / path).read_bytes() != body:
                    raise Finding(f"{path} has wrong bytes")
        self.check_names()

    def read_mount(self) -> None:
        self.repository.expire_urls()
        self.check_names()
        for path, body in self.files.items():
            if self.is_storage_untested and self.behaviour.refuses_storage() and is_large(path):
                self.check_refused(path)
                continue
            try:
                if self.is_damaged and path == WEIGHTS:
                    run("head", "-c1", self.out / path)
                    raise Finding(f"the damaged {path} can be read")
                if run("cat", self.out / path) != body:
                    raise Finding(f"{path} has wrong bytes")
            except Refused as error:
                if not self.is_damaged or path != WEIGHTS:
                    raise Finding(f"it has mounted, but a read fails: {error}") from None

    def check_refused(self, path: str) -> None:
        try:
            run("head", "-c1", self.out / path)
        except Refused:
            lines = [line for log in Path().glob("*.log") for line in log.read_text().splitlines() if f"{self.out / path}" in line]
            if not any("cannot be read" in line and "403 Forbidden" in line for line in lines) or any("Bearer" in line for line in lines):
                raise Finding(f"the log does not say that storage has refused {path}") from None
        else:
            raise Finding(f"{path} can be read, although storage refuses it")

    def check_names(self) -> None:
        names = {str(path.relative_to(self.out)) for path in self.out.rglob("*") if path.is_file()}
        if wrong := {name for name in names if not name.startswith(".")} ^ self.files.keys():
            raise Finding(f"it succeeded with missing or additional files: {sorted(wrong)}")


WAYS: dict[str, Callable[[Trial], None]] = {
    "hub endpoint": lambda trial: trial.hf(ENDPOINT),
    "get without a peer": lambda trial: trial.get(trial.url, "none"),
    "get": lambda trial: trial.get(trial.url),
    "get by commit": lambda trial: trial.get(trial.pinned()),
    "get of single files": Trial.get_files,
    "mount by branch": lambda trial: trial.mount(trial.url),
    "mount by commit": lambda trial: trial.mount(trial.pinned()),
    "mount without a peer": lambda trial: trial.mount(trial.url, "none"),
    "volume": Trial.volume,
    "preheat": Trial.preheat,
}


def hf_succeeds(seed: int) -> bool:
    """hf verifies no sha256, so it accepts a flipped bit. That is no success."""
    try:
        Trial(seed, "hf").hf(HUB)
    except (Refused, Finding):
        return False
    return True


def finding(seed: int, must_succeed: bool, way: str) -> str | None:
    trial = Trial(seed, way)
    try:
        WAYS[way](trial)
    except (Refused, Finding) as error:
        if must_succeed or isinstance(error, Finding) or ("Bearer" in str(error) and way.startswith(("mount", "volume"))):
            logs = [f"{log}: {line}" for log in Path().glob("*.log") for line in log.read_text().splitlines() if f"{trial.repository.name}/" in line]
            return "\n    ".join([f"  {way}: {error}", *trial.repository.requests[-12:], *logs[-2:]])
    return None


def main() -> None:
    parser = argparse.ArgumentParser("cargo xtask hubs")
    parser.add_argument("--seed", type=int, default=random.getrandbits(32), help="seed of the first hub; each further hub takes the next number")
    parser.add_argument("--minutes", type=int, default=0, help="time for which new hubs are started")
    parser.add_argument("--cases", type=int, default=1, help="least number of hubs")
    parser.add_argument("--programs", help="only for the command that repeats a finding; BIN selects the programs")
    options = parser.parse_args()
    repeat = "cargo xtask hubs" + (f" --programs {options.programs}" if options.programs else "")
    varied_hub.start()
    end, cases, compared, failed = time.monotonic() + 60 * options.minutes, 0, 0, 0
    while cases < options.cases or time.monotonic() < end:
        seed = options.seed + cases
        behaviour, sizes = draw(seed)
        print(f"==> seed {seed}: { {name: value for name, value in vars(behaviour).items() if value != getattr(Behaviour, name)} }")
        must_succeed = hf_succeeds(seed)
        with ThreadPoolExecutor(3) as pool:
            found = [text for text in pool.map(partial(finding, seed, must_succeed), WAYS) if text]
        if seed < len(FIXED) and must_succeed != (behaviour.damage == "none"):
            found.append("  hf cannot read this hub, so nothing was compared")
        if found:
            heading = f"FAILED seed {seed}, on which hf {'succeeds' if must_succeed else 'fails'}: {behaviour}, {sizes}"
            print(heading, *found, f"repeat: {repeat} --seed {seed}\n", sep="\n", file=sys.stderr)
        cases, compared, failed = cases + 1, compared + must_succeed, failed + bool(found)
        REPOSITORIES.clear()
        shutil.rmtree("trials", ignore_errors=True)
    print(f"{cases} hubs, {compared} that hf can read, {failed} with findings")
    sys.exit(bool(failed))


if __name__ == "__main__":
    main()
