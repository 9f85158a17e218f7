# h2load through a decrypted tunnel, with more streams than are offered: files that are shared, and pages that go on by HTTP/2.
. "$(dirname "$0")/../../../e2e/endpoints/lab.sh"
site 'location /fresh/ { expires 1h; } location = /page.html { error_page 405 =200 $uri; }'
swarm "$PROXYING"; relay
random www/fresh/large.bin 2000001; random www/fresh/small.bin 1024; random www/page.html 1024
# load REQUESTS PATH [FLAG]...
load() {
    h2load -n "$1" -c 8 -m 150 --connect-to 127.0.0.2:443 "${@:3}" "https://files.example/$2" >h2load.log
    grep -q "^status codes: $1 2xx" h2load.log
    grep -q "$1 succeeded, 0 failed, 0 errored" h2load.log
    grep -q "($(($1 * $(size "www/$2")))) data" h2load.log
    echo "h2load $2 ${*:3}: $1 of $1 by $(sed -n 's/^Application protocol: //p' h2load.log)"
}
load 4000 fresh/small.bin
load 200 fresh/large.bin
load 4000 page.html
echo a >body && load 4000 page.html -d body
load 1000 fresh/small.bin --h1
# A window of one TLS record.
load 16 fresh/large.bin -w 14 -W 14
is "$(sent /fresh/)" = $((2000001 + 1024))
