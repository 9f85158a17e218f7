# The lab of tests/e2e/models with an /etc of its own, in which clients are set up as on a real host, and with origins under real names.
. "$(dirname "${BASH_SOURCE[0]}")/../models/lab.sh"
TOOLS=${JUDGES%/judges/bin}
PATH=$TOOLS/crane/bin:$TOOLS/docker/usr/bin:$TOOLS/docker/usr/sbin:$TOOLS/doors/bin:$TOOLS/doors/python/bin:$PATH
mkdir etc etc.work
mount -t overlay lab -o lowerdir=/etc,upperdir="$HOME/etc",workdir="$HOME/etc.work" /etc
rm -rf /etc/{docker,containerd,containers/registries.conf*,d7y}

NAMES=(registry-1.docker.io index.docker.io registry.example files.example tunnelled.example)
echo "127.0.0.1 localhost $(hostname) ${NAMES[*]}" >/etc/hosts
ORIGINS="origin: {registries: [$(printf '{host: %s},' docker.io "${NAMES[@]}")]}"
# rustls takes no authority's own certificate for a server's.
certificate() { openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout "$1.key" -out "$1.crt" -subj "/CN=$1" "${@:2}" 2>/dev/null; }
certificate lab
certificate origin -CA lab.crt -CAkey lab.key -addext basicConstraints=CA:false -addext "subjectAltName=$(printf 'DNS:%s,' "${NAMES[@]}")DNS:localhost"
cat lab.crt >/etc/ssl/certs/ca-certificates.crt

# site DIRECTIVES: an nginx with www/ under all these names, by HTTP and HTTPS. Its log is the one that `sent` reads.
site() {
    cat >nginx.conf <<END
daemon off; user root; pid nginx.pid; events {worker_connections 4096;}
http {
    log_format short '\$request_method \$request_uri \$status \$body_bytes_sent \$http_user_agent';
    access_log access.log short; client_max_body_size 0;
    $(printf '%s_temp_path temp;' client_body proxy fastcgi uwsgi scgi)
    server {
        listen 80; listen 8000; listen 127.0.0.1:443 ssl http2; ssl_certificate origin.crt; ssl_certificate_key origin.key; root www;
        # Without a date, an ETag is a version by itself, as at an object store.
        add_header Last-Modified '';
        location = /ping { access_log off; return 204; }
        ${1:-}
    }
}
END
    nginx -e error.log -c nginx.conf -p ~ &
    await curl -s $HTTP/ping
}

# docker-registry behind a token service, as Docker Hub is: library/ is anybody's, and all else that of user:secret.
# The token for team/private is a JWT whose claims allow only pulls from that repository, so a node may lend it.
# The referrers of a manifest are the index that oras has kept under its digest, which is what a newer registry answers.
hub() {
    registry
    site "$(cat <<'END'
        location = /token {
            if ($request_method = POST) { return 404; }
            set $asked "$http_authorization $args";
            if ($asked ~ '^Basic dXNlcjpzZWNyZXQ= .*team(/|%2F)private') {
                return 200 '{"token": "e30.eyJhY2Nlc3MiOlt7InR5cGUiOiJyZXBvc2l0b3J5IiwibmFtZSI6InRlYW0vcHJpdmF0ZSIsImFjdGlvbnMiOlsicHVsbCJdfV19.private"}';
            }
            if ($http_authorization = 'Basic dXNlcjpzZWNyZXQ=') { return 200 '{"token": "user"}'; }
            return 200 '{"token": "anybody"}';
        }
        location ~ ^/v2/(?<name>.*?)(/(blobs|manifests|tags|referrers)/|$) {
            add_header WWW-Authenticate 'Bearer realm="https://$host/token",service="lab",scope="repository:$name:pull"' always;
            set $asked "$http_authorization $name";
            if ($asked !~ '^Bearer (user |e30[.].*[.]private (team/private|library/.*|)$|anybody (library/|$))') { return 401 '{"errors": [{"code": "UNAUTHORIZED"}]}'; }
            rewrite ^(.*)/referrers/sha256:(.*) /index$1/manifests/sha256-$2 last;
            proxy_pass http://127.0.0.1:5000;
        }
        location /index/ {
            internal; proxy_intercept_errors on; error_page 404 = @none;
            proxy_set_header Accept application/vnd.oci.image.index.v1+json; proxy_pass http://127.0.0.1:5000/;
        }
        location @none { default_type application/vnd.oci.image.index.v1+json; return 200 '{"schemaVersion": 2, "manifests": []}'; }
END
    )"
}
# image NAME [FLAG]: a new one of one layer, whose /data is images/NAME/data.
image() {
    random "images/$1/data" 2000001
    tar -cf layer.tar -C "images/$1" data
    crane append "${@:2}" -f layer.tar -t "$REGISTRY/$1:1" &>/dev/null
    crane mutate --set-platform "linux/$(dpkg --print-architecture)" "$REGISTRY/$1:1" &>/dev/null
}
# readers NAME: the program that has read its layer from the registry, for each time.
readers() { curl -s $HTTP/ping && awk -v path="/v2/$1/blobs/" 'index($2, path) == 1 && $4 > 1e6 {sub("[-/].*", "", $5); print $5}' access.log | xargs; }

# A seed, and the nodes `one` and `two` with these lines, in which PORT is 4201 and 4301.
swarm() { peer seed; peer one "${@//PORT/4201}"; peer two "${@//PORT/4301}"; }
MIRRORING='mirror: {listen: 127.0.0.1:PORT}'
PROXYING='proxy: {listen: 127.0.0.1:PORT, decrypt: [files.example], connectPorts: [443, 9001]}'

# For programs that know no proxy: 127.0.0.2:443 is a CONNECT to files.example at node one.
relay() {
    socat TCP-LISTEN:443,bind=127.0.0.2,fork,backlog=128,nodelay PROXY:127.0.0.1:files.example:443,proxyport=4201,nodelay 2>relay.log &
    at one proxy ca >ca.crt
    await curl -s --cacert ca.crt --connect-to ::127.0.0.2: https://files.example/ping
}
