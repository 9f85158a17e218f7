# shellcheck shell=bash
# Shards are downloaded ahead of their reader, complete files are read without the server, and an open file outlives its eviction.
. "$(dirname "$0")/lab.sh"
bytes=$(((32 << 20) + 1001))
random www/m/s-1.bin $bytes
for name in s-2.bin s-3.bin s-4.bin s-5.other; do truncate -s $bytes "www/m/$name" && echo "$name" >>"www/m/$name"; done
web; peer seed; peer one; peer two
at one mount $HTTP/m/ m
is_complete() { at one task export "$HTTP/m/$1" -o /dev/null; }

cmp m/s-1.bin www/m/s-1.bin
for name in s-1.bin s-2.bin s-3.bin; do await is_complete "$name"; done
is "$(sent /m/s-4.bin)" -le 1
is "$(sent /m/s-5.other)" -le 1

# A complete file ends where it should. Its last piece still reaches other nodes, also after a restart.
python3 - "$(pgrep -nx d7y)" "$(passthrough)" <<'END'
import os, signal, sys
with open("m/s-1.bin", "rb", buffering=0) as mounted, open("www/m/s-1.bin", "rb") as local:
    expected = local.read()
    if sys.argv[2] == "yes":
        os.kill(int(sys.argv[1]), signal.SIGSTOP)
    signal.alarm(30)
    os.posix_fadvise(mounted.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
    assert mounted.read(len(expected) + 9000) == expected and mounted.read(1) == b""
    os.kill(int(sys.argv[1]), signal.SIGCONT)
END
cmp m/s-2.bin www/m/s-2.bin
cmp m/s-3.bin www/m/s-3.bin
await is_complete s-4.bin
crash one; start one; crash seed; crash two
SEEDS=127.0.0.1:4200 peer two
at two get $HTTP/m/s-1.bin -o copy
cmp copy www/m/s-1.bin
is "$(received two origin)" = 0
start seed

# The mount closes its descriptor of a file some seconds after the last use. The second file shows that this time has passed.
random www/n/open 9000000; random www/n/closed 9000000; cp www/n/open expected
at one mount $HTTP/n/ n
server=$(pgrep -nx d7y)
holds() { is "$(find -L "/proc/$server/fd" -maxdepth 1 -size +8999999c -size -9004096c | wc -l)" = "$1"; }
exec 5<n/open
cmp n/open expected; await at one task export $HTTP/n/open -o /dev/null; await holds 1
cmp n/closed www/n/closed; await at one task export $HTTP/n/closed -o /dev/null; await holds 2
await holds 1
at one task rm $HTTP/n/open; at seed task rm $HTTP/n/open; rm www/n/open
dd if=n/open iflag=nocache count=0 status=none
cmp - expected <&5
exec 5<&-
await holds 0
