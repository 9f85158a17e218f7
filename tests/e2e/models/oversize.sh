# shellcheck shell=bash
# A model of twice the cache's size is announced as such, and costs its origin about one copy in each way of reading it.
. "$(dirname "$0")/lab.sh"
. "$HERE/hub.sh"
bytes=$((16 << 20))
repository org/large 8 $bytes
start_hub
# A peer without a seed, so that the origin sends all that it receives.
SEEDS=' ' STORE=64MiB HUB_ENDPOINT=$HUB_URL peer one
one_copy() { is "$(sent_of /stored/)" -le $((8 * bytes * 105 / 100)) && : >repos/requests; }
fresh() { crash one; rm -r one; start one; }

at one get hf://org/large -o got 2>said; grep -q 'has room for' said
diff -r got repos/org/large; one_copy

fresh; at one mount hf://org/large in-turn 2>said; grep -q 'has room for' said
diff -r in-turn repos/org/large; one_copy

fresh; at one mount hf://org/large together
python3 - <<'END'
import os
pairs = [[os.open(f"{top}/model-{shard}.bin", os.O_RDONLY) for top in ("together", "repos/org/large")] for shard in range(1, 9)]
for at in range(0, 16 << 20, 1 << 20):
    assert all(os.pread(mounted, 1 << 20, at) == os.pread(local, 1 << 20, at) for mounted, local in pairs)
END
one_copy
is -z "$(grep 'is stopping' mount.log one.log || true)"
