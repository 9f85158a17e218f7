# shellcheck shell=bash
# Real daemons, each on a host of its own, on a network with only IPv6 and names with only IPv6 addresses. Then on a dual-stack network.
. "$(dirname "$0")/lab.sh"
NET=2001:db8:
declare -A NUMBER=([manager]=11 [scheduler]=12 [seed]=13 [one]=14 [two]=15)
on() { ip netns exec "$@"; }

ip link add lan type bridge
ip addr add $NET:1/64 dev lan nodad
ip link set lan up
printf '::1 localhost\n%s registry.example\n' $NET:1 >/etc/hosts
for host in "${!NUMBER[@]}"; do
    ip netns add "$host"
    ip link add "to-$host" type veth peer eth0 netns "$host"
    ip link set "to-$host" master lan up
    printf '%s\n' "link set lo up" "addr add $NET:${NUMBER[$host]}/64 dev eth0 nodad" "link set eth0 up" | ip -n "$host" -batch -
    echo "$NET:${NUMBER[$host]} $host.example" >>/etc/hosts
    # With this, a socket on [::] accepts IPv4 only if the program asks for it.
    on "$host" sysctl -q net.ipv6.bindv6only=1
done
# shellcheck disable=SC2119 # The registry needs no extra settings.
registry
site "listen [::]:80; listen [::]:443 ssl; location /v2/ { proxy_pass http://$REGISTRY; }"
ORIGINS="origin: {registries: [{host: registry.example}, {host: '[$NET:1]:80', scheme: http}]}"

# daemon PROGRAM HOST LINE...
daemon() {
    printf '%s\n' "cluster: {secretFile: $HOME/keys/cluster.secret, stateFile: $HOME/$2.json}" "${@:3}" >"$2.yaml"
    ip netns exec "$2" "d7y-$1" --config "$2.yaml" >>"$2.log" 2>&1 &
    PID[$2]=$!
}
member() {
    rm -rf "$1"
    daemon peer "$1" "peerId: $1" "store: {directory: $HOME/$1, limit: 1GiB, keepFreePercent: 0}" "local: {socket: $HOME/$1.sock}" \
        "$ORIGINS" "mirror: {listen: '[::1]:4001'}" "${@:2}"
}
SIGNING="indexTrust: {signingKeyFile: $HOME/keys/index.key}"
# shows HOST PORT LINE: the host's metrics have that line, as seen from another host.
shows() { curl -sf "http://$1.example:$2/metrics" | grep -x "$3"; }
# pulls HOST REGISTRY NAME: the host's mirror gives the image's layer.
pulls() {
    local mirror="http://[::1]:4001/v2/$3" layer
    layer=$(crane manifest "$REGISTRY/$3:1" | grep -o 'sha256:[0-9a-f]*' | tail -n 1)
    on "$1" curl -gsSf -o layer "$mirror/blobs/$layer?ns=$2"
    is "sha256:$(sha256 layer)" = "$layer"
}
# shared REGISTRY NAME: two nodes get a new image, and the registry sends it once.
shared() {
    image "$2"
    for host in one two; do
        await shows $host 4002 'd7y_peer_scheduler_connected 1'
        pulls $host "$1" "$2"
    done
    is "$(sent "/v2/$2/blobs/")" = "$(size layer)"
}
# gossip NAME LINE-OF-ONE LINE-OF-TWO [KEYS OF GOSSIP]
gossip() {
    for host in "${!PID[@]}"; do crash "$host"; done
    PID=()
    member one "$SIGNING" "gossip: {join: [one.example:4007], layerTrust: members, ${4:-}}" "$2"
    member two "$SIGNING" "gossip: {join: [one.example:4007], layerTrust: members, ${4:-}}" "$3"
    for host in one two; do await shows $host 4002 'd7y_peer_gossip_members 2'; done
    shared registry.example "$1"
}

# The command line recognises the manager by this file.
install -D keys/cluster.secret /etc/d7y/cluster.secret

# No daemon is told where to listen or what to advertise.
daemon manager manager "directory: $HOME/manager" "$ORIGINS" "initialRootPassword: correct horse battery"
daemon scheduler scheduler "name: scheduler" "manager: {address: '[$NET:11]:65003'}"
member seed "role: seed" "$SIGNING" "manager: {address: manager.example:65003}"
for host in one two; do member $host "manager: {address: manager.example:65003}"; done
await shows scheduler 8000 'd7y_scheduler_peers{role="seed"} 1'
shared registry.example by-name
shared "[$NET:1]:80" by-address
await shows seed 4002 'd7y_peer_received_bytes_total{source="origin"} [1-9][0-9]*'
image preheated
on one d7y login --password-stdin "[$NET:11]" <<<'correct horse battery'
on one d7y preheat registry.example/preheated:1
is "$(sent /v2/preheated/blobs/)" -gt 2000000

gossip ipv6-only '' ''

# Dual stack. An advertised IPv6 address is enough, and [::] also serves a cluster that advertises IPv4, as the Helm chart writes it.
ip addr add 192.0.2.1/24 dev lan
for host in one two; do ip -n $host addr add "192.0.2.${NUMBER[$host]}/24" dev eth0; done
METRICS="observability: {listen: ['[::]:4002']}"$'\n'
gossip ipv6-first "${METRICS}transfer: {advertise: '[$NET:14]:4000'}" "${METRICS}transfer: {advertise: '[$NET:15]:4000'}"
printf '%s\n' "192.0.2.14 one.example" "192.0.2.15 two.example" "$NET:1 registry.example" >/etc/hosts
gossip ipv4-first "${METRICS}transfer: {listen: '[::]:4000', advertise: '[192.0.2.14]:4000'}" \
    "${METRICS}transfer: {listen: '[::]:4000', advertise: '[192.0.2.15]:4000'}" "listen: '[::]:4007'"
