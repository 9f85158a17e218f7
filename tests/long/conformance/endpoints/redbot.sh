# REDbot lints answers, and tries ranges, validation and negotiation: it is to note through the proxy what it notes of the origin.
. "$(dirname "$0")/../../../e2e/endpoints/lab.sh"
site 'location /fresh/ { expires 1h; } location /private/ { add_header Cache-Control private; add_header Set-Cookie a=b; }
    location /zipped/ { gzip on; gzip_vary on; gzip_types *; } location /moved { return 301 /a.bin; }'
swarm "$PROXYING"; relay
PATHS=(a.bin fresh/a.bin private/a.bin zipped/a.bin page.html)
for path in "${PATHS[@]}"; do mkdir -p "$(dirname "www/$path")" && seq 20000 >"www/$path" && touch -d 2020-01-01 "www/$path"; done

# notes ADDRESS PATH. It reads no /etc/hosts.
notes() {
    python - "$1" -o har "https://files.example/$2" <<'END' | jq -r '.log.entries[0]._red_messages[] | "\(.level) \(.note_id) \(.subject)"' | sort -u
import sys, redbot.cli, thor.dns
address, lookup = sys.argv.pop(1).encode(), thor.dns._lookup
thor.dns._lookup = lambda host, *rest: lookup(address, *rest)
redbot.cli.main()
END
}
for path in "${PATHS[@]}" moved gone.bin; do
    notes 127.0.0.1 $path >direct
    notes 127.0.0.2 $path >through
    is -s direct
    # A shared file is given as it is, also to a client that would take it compressed.
    [ $path != zipped/a.bin ] || sed -i /CONNEG_GZIP_GOOD/d direct
    echo INFO CACHE_STATUS field-cache-status | sort - direct | diff - through
done
is "$(received one seed)" -gt 0
echo "redbot: the origin's notes on each of $((${#PATHS[@]} + 2)) URLs, and Cache-Status"
