# shellcheck shell=bash
# Origins that answer 429 to all but one GET, which curl survives.
. "$(dirname "$0")/lab.sh"
random www/once/large 48000000; random www/serial/a 1200000; random www/serial/b 1200000
touch -d 2020-01-01 www/*/*
(cd www && exec python3 "$HERE/throttled.py") &>origin.log &
await curl -s $HTTP
await curl -s 127.0.0.1:8001
peer seed

# The other file runs out of retries while the first has the only connection.
at seed get -r http://127.0.0.1:8001/serial/ -o serial &>get.log &
get=$!

# The read of the end turns to the origin, and must keep the peer's download alive meanwhile.
at seed mount $HTTP/once/large m
cmp <(timeout 100 tail -c 9 m/large) <(tail -c 9 www/once/large)
cmp m/large www/once/large

wait $get
diff -r serial www/serial
