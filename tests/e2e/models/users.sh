# shellcheck shell=bash disable=SC1091,SC2154
# Members of local.group download through the peer without root, and get nothing that the origin would not give them.
. "$(dirname "$0")/lab.sh"
random www/open 300000; random www/login/a 300000; random www/signed/a 300000; random www/bait 300000
web
# shellcheck disable=SC2016 # The bcrypt hash of robot-password.
echo 'robot:$2b$05$abcdefghijklmnopqrstuuUz2sgbeiYB1e8wkggiWC76FO7kEdb4K' >htpasswd
registry "auth: {htpasswd: {realm: lab, path: $HOME/htpasswd}}"
oras login --plain-http -u robot -p robot-password "$REGISTRY" >/dev/null
(cd www && oras push --plain-http "$REGISTRY/private:1" bait >/dev/null)
peer seed

# The peer runs as under its unit: as root without capabilities, with a configuration that only root can read.
mkdir etc work bin && mount -t overlay lab -o "lowerdir=/etc,upperdir=$HOME/etc,workdir=$HOME/work" /etc
mkdir -p /etc/d7y && mkdir -m 700 /run/d7y
ORIGINS="origin: {fileRoots: [$HOME/www], registries: [{host: '${HTTP#*//}'}, {host: '$REGISTRY', scheme: http}]}" peer one; crash one
sed -i 's/^local: .*/local: {group: "4242"}/' one.yaml
install -m 600 one.yaml /etc/d7y/peer.yaml
(umask 077 && exec setpriv --bounding-set -all --inh-caps -all d7y-peer --config /etc/d7y/peer.yaml >one.log 2>&1) &
await test -e /run/d7y-users/peer.sock.yaml; await curl -s 127.0.0.1:4202/healthy
# The build directory need not be readable for others.
touch bin/d7y && mount --bind "$(which d7y)" bin/d7y
mkdir -m 777 out && cd out
member() { setpriv --reuid 1000 --regid 1000 --groups 4242 env HOME="$PWD" ~/bin/d7y "$@"; }
stranger() { setpriv --reuid 1001 --regid 1001 --clear-groups env HOME="$PWD" ~/bin/d7y "$@"; }
shared() { member get --disable-back-to-source -o - "$@"; }
copies() { is "$(received seed origin) $(received one origin)" = "$(($1 * 300000)) $(($2 * 300000))"; }
signed() { echo "$HTTP/signed/a?Expires=1&Signature=$1"; }

member get --disable-back-to-source "$HTTP/open"; cmp open ../www/open; is -n "$(find open -user 1000)"
copies 1 0
# The hub comes from the peer's settings, and a mistyped model is named as a possible cause.
refused '401.*check the name' shared hf://org/modle/a

refused 'permission denied for the peer.*local.group' stranger get --disable-back-to-source "$HTTP/open" -o -
stranger get "$HTTP/open" -o - 2>/dev/null | cmp - ../www/open
refused 'only root can mount' member mount hf://org/model m
refused 'cannot read /etc/d7y/peer.yaml: permission denied' member task ls
chmod 644 /etc/d7y/peer.yaml
shared "$HTTP/open" | cmp - ../www/open
refused 'permission denied: without root' member task ls

# Root's private files are on the node.
d7y get -o - "$HTTP/login/a" -H 'Authorization: root' >/dev/null
d7y get -o - "$(signed good1)" --digest "sha256:$(sha256 ../www/signed/a)" >/dev/null
d7y get -o - "$(signed good2)" >/dev/null
d7y get "oci://$REGISTRY/private:1" -o by-root
refused 401 shared "$HTTP/login/a"
refused 403 shared "$(signed forged)"
refused 'does not confirm' shared "$HTTP/bait" --digest "sha256:$(sha256 ../www/signed/a)"
refused 'does not confirm' shared "$HTTP/open" --digest "sha256:$(sha256 ../www/bait)"
refused 'only HTTP origins' shared "file://$HOME/www/open"
refused 'an address of this machine' shared http://127.0.0.1:4202/metrics
# With a login of his own a member lists a private artifact, and reads it without the peer.
install -D -m 644 ~/.docker/config.json .docker/config.json
refused 'only public artifacts' member get --disable-back-to-source "oci://$REGISTRY/private:1" -o by-member
member get "oci://$REGISTRY/private:1" -o by-member; cmp by-member/bait ../www/bait

# A member who has a signature of his own shares root's copies.
before="$(received seed origin) $(received one origin)"
shared "$(signed good3)" | cmp - ../www/signed/a
shared "$(signed good4)" --digest "sha256:$(sha256 ../www/signed/a)" | cmp - ../www/signed/a
is "$(received seed origin) $(received one origin)" = "$before"

# No download goes by the defaults when the configuration is broken or unreadable.
echo 'hubb: {}' >>/etc/d7y/peer.yaml
refused hubb d7y get "$HTTP/open" -o -
chmod 600 /etc/d7y/peer.yaml; rm /run/d7y-users/peer.sock.yaml
refused 'cannot read /etc/d7y/peer.yaml: permission denied' member get "$HTTP/open" -o -
