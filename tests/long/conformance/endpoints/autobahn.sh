# Autobahn's WebSocket cases against its own server: directly, through CONNECT, and as an upgrade of a proxied request.
LIMIT=${LIMIT:-900}
. "$(dirname "$0")/../../../e2e/endpoints/lab.sh"
PATH=$TOOLS/doors/autobahn/bin:$PATH
peer seed; peer one "${PROXYING//PORT/4201}"
wstest -m testeeserver -w ws://127.0.0.1:9001 --webport 0 >server.log 2>&1 &
await curl -s 127.0.0.1:9001

# Its client has a proxy, but no setting for one.
cat >client.py <<'END'
import sys
from autobahntestsuite import fuzzing
from twisted.internet import reactor

way, factory = sys.argv[1], fuzzing.FuzzingClientFactory
next_server = factory.nextServer
def through(self):
    has_one = next_server(self)
    if way == "tunnel":
        self.proxy = {"host": "127.0.0.1", "port": 4201}
    if way == "upgrade":
        self.port, self.resource = 4201, "http://tunnelled.example:9001/"
    return has_one
factory.nextServer = through
# Not those that measure the two ends' compression, nor their largest messages.
cases = ["%d.*" % n for n in (1, 2, 3, 4, 5, 6, 7, 10)] + ["9.%d.%d" % (a, b) for a in (1, 2) for b in (1, 2, 3)]
factory({"outdir": way, "cases": cases, "exclude-cases": [], "servers": [{"agent": "lab", "url": "ws://tunnelled.example:9001"}]})
reactor.run()
END
for way in direct tunnel upgrade; do
    python client.py $way >$way.log 2>&1
    jq -r '.lab | to_entries[] | "\(.value.behavior) \(.value.behaviorClose) \(.key)"' $way/index.json | sort >$way.verdicts
    echo "autobahn $way: $(cut -d' ' -f1 $way.verdicts | uniq -c | xargs)"
    diff direct.verdicts $way.verdicts
done
cases=$(wc -l <direct.verdicts)
is "$cases" -gt 250
is "$(curl -s 127.0.0.1:4202/metrics | grep -c "^d7y_peer_proxied_requests_total{way=\"\(tunnelled\|passed\)\"} $cases$")" = 2
