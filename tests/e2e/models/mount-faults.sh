# Origins that change or lie, a store that is too small, and no peer at all.
. "$(dirname "$0")/lab.sh"
for name in a 'b c%' $'sub/\xff' sub.d/d; do random "www/m/$name" 3000001; done
random www/large 20000000; random www/bare/a 9; random www/whole/a 3000000
web; peer seed; STORE=8MiB peer one

at one mount $HTTP/m/ m
for _ in 1 2; do
    diff -r m www/m
    find m -type f -exec dd if={} iflag=nocache count=0 status=none \;
done
is "$(du -sm one | cut -f1)" -le 9

at one mount $HTTP/whole/ whole --prefetch
await at one task stat $HTTP/whole/a
cmp <(tail -c 9 whole/a) <(tail -c 9 www/whole/a)

at one mount $HTTP/large large
cmp -n 100000 large/large www/large
grep -q "raise store.limit" mount.log
# Never a mixture.
random www/large 20000000; touch -d 2020-01-01 www/large
refused "Input/output error" tail -c 9 large/large

refused "raise store.limit" at one mount $HTTP/m/ none --prefetch
# A small file has its digest checked without room, and further down without a peer.
random www/small 9000000
at one mount $HTTP/small small --digest "sha256:$(sha256 www/small)"
cmp small/small www/small

# The seed reads neither a file that needs a header nor one that its origin marks as private.
random www/login/a 300000; random www/private/a 300000; random www/open 300000
before=$(received seed origin)
at one mount $HTTP/login/a login -H 'Authorization: a'; cmp login/a www/login/a
at one mount $HTTP/private/a private; cmp private/a www/private/a
at one mount $HTTP/open open -H 'Authorization: a'; cmp open/open www/open
is "$(received seed origin)" = $((before + 300000))

# Its only validator is a date, which is too recent at first.
random www/dated/a 9
at one mount $HTTP/dated/a dated; cmp dated/a www/dated/a

refused "no ETag or Last-Modified" at one mount $HTTP/bare/ bare
wrong=sha256:$(sha256 www/large)
at one mount $HTTP/m/a first --digest "$wrong" --verify-first
refused "Input/output error" head -c 1 first/a
at one mount $HTTP/m/a later --digest "$wrong" --tag other
refused "Input/output error" head -c 1 later/a
grep -q "later/a.*does not match the requested digest" mount.log

# Of a large file, the read that would complete it fails.
peer two
at two mount $HTTP/large corrupt --digest "sha256:$(sha256 www/m/a)"
refused "Input/output error" dd if=corrupt/large of=/dev/null bs=1M status=none

crash one; rm one.sock
at one mount $HTTP/m/ alone
diff -r alone www/m
at one mount $HTTP/m/b%20c%25 right --digest "sha256:$(sha256 'www/m/b c%')"
cmp {right,www/m}/'b c%'
at one mount $HTTP/m/a wrong --digest "$wrong"
refused "Input/output error" timeout 60 head -c 1 wrong/a

# An origin that ignores ranges has a large file copied to TMPDIR, where it may take half of the free space.
random www/whole/large 20000000
at one mount $HTTP/whole/large unranged
cmp unranged/large www/whole/large
mkdir tight && mount -t tmpfs -o size=30m lab tight
TMPDIR=$HOME/tight at one mount $HTTP/whole/large no-room
refused "Input/output error" timeout 60 tail -c 9 no-room/large
grep -q "no-room/large.*cannot be read.*set TMPDIR" mount.log
