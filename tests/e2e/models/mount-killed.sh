# kill -9 of each process in turn, while readers of all kinds wait for bytes.
. "$(dirname "$0")/lab.sh"
random www/m/a 64000001
web; peer seed "$SLOW"; peer one
at one mount $HTTP/m/ m
server() { pgrep -nx d7y; }
keeper=$(pgrep -ox d7y)

cmp m/a www/m/a & readers=$!
dd if=m/a iflag=direct bs=300K status=none | cmp - www/m/a & readers+=" $!"
python3 - <<'END' & readers+=" $!"
import mmap, os, random
file, local = os.open("m/a", os.O_RDONLY), open("www/m/a", "rb").read()
mapped = mmap.mmap(file, 0, prot=mmap.PROT_READ)
for _ in range(500):
    at, length = random.randrange(len(local)), random.choice([1, 4097, 3 << 20])
    assert (mapped[at : at + length] if at % 2 else os.pread(file, length, at)) == local[at : at + length], at
END
flows() { is "$(received one seed)" -gt "$1"; }
goes_on() { await flows $(($(received one seed) + 500000)) && for reader in $readers; do kill -0 "$reader"; done; }

goes_on; kill -9 "$(server)"
goes_on; crash one; start one
goes_on; crash seed; start seed
goes_on; is "$(stat -fc %b m)" = 0; kill -9 "$keeper"
goes_on; hurry seed
for reader in $readers; do wait "$reader"; done

# With both of its own processes gone it is mounted anew; SIGTERM unmounts.
kill -9 "$(server)"
await refused "not connected" stat -f m
d7y mount --foreground $HTTP/m/ m --peer one.yaml & keeper=$!
await sh -c 'stat -f m && cmp m/a www/m/a'
# What is whole on the node is mapped past the server. Its successor knows how the file is open.
exec 5<m/a
kill -9 "$(server)"
cmp m/a www/m/a
python3 - "$(server)" "$(passthrough)" <<'END'
import mmap, os, signal, sys
mapped = mmap.mmap(5, 0, prot=mmap.PROT_READ)
os.posix_fadvise(5, 0, 0, os.POSIX_FADV_DONTNEED)
if sys.argv[2] == "yes":
    os.kill(int(sys.argv[1]), signal.SIGSTOP)
assert mapped[:] == open("www/m/a", "rb").read()
os.kill(int(sys.argv[1]), signal.SIGCONT)
END
kill $keeper; wait $keeper
is -z "$(ls m)"
