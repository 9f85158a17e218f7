# The distribution specification's suite, read-only, against a registry and through the mirror before it: what passes there has to pass here,
# and with a registry that conforms that is all.
. "$(dirname "$0")/../../../e2e/endpoints/lab.sh"
OLAREG=127.0.0.1:5001
olareg serve --addr 127.0.0.1 --port 5001 --store-type mem >olareg.log 2>&1 &
registry; await curl -s $OLAREG
ORIGINS="origin: {registries: [{host: '$REGISTRY', scheme: http}, {host: '$OLAREG', scheme: http}]}"
swarm "$MIRRORING"

# An image, an index of it, and an artifact that refers to it.
fill() {
    REGISTRY=$1 image app --oci-empty-base
    crane index append -m "$1/app:1" -t "$1/app:index" &>/dev/null
    artifact=$(oras attach --plain-http --artifact-type application/x.sbom "$1/app:1" layer.tar --format go-template='{{.digest}}')
    export OCI_RO_DATA_TAGS="1 index" OCI_RO_DATA_{REFERRERS,MANIFESTS,BLOBS}
    OCI_RO_DATA_REFERRERS=$(crane digest "$1/app:1")
    OCI_RO_DATA_MANIFESTS="$OCI_RO_DATA_REFERRERS $(crane digest "$1/app:index") $artifact"
    OCI_RO_DATA_BLOBS=$(for name in :1 "@$artifact"; do crane manifest "$1/app$name"; done | jq -r '.config.digest, .layers[].digest' | xargs)
}
# verdicts HOST REPOSITORY, of tests that have none below them. Read from its output: in this mode it panics before it writes its reports.
verdicts() {
    env OCI_REGISTRY="$1" OCI_REPO1="$2" OCI_TLS=disabled OCI_API_{PUSH,{BLOBS,MANIFESTS,TAGS}_DELETE}=false conformance >conformance.log 2>&1 || :
    sed -n 's|^ *OCI Conformance Test/\(.*\): \([A-Za-z]*\)$|\1:\2|p' conformance.log | tr ' :' '- ' | tac |
        awk 'index(next_one, $1 "/") != 1 && $2 != "Disabled" {print NR, $0} {next_one = $1}'
}
passed() { echo "$(grep -c ' Pass$' "$1") of $(wc -l <"$1")$(awk '$3 != "Pass" {printf ", not %s", $2}' "$1")"; }
for name in docker-registry olareg; do
    host=$([ $name = olareg ] && echo $OLAREG || echo $REGISTRY)
    fill "$host"
    verdicts "$host" app >direct
    for port in 4201 4301; do
        verdicts 127.0.0.1:$port "${host/:/.port}/app" >through
        is -z "$(comm -23 <(grep ' Pass$' direct | sort) <(sort through))"
    done
    echo "conformance of $name: $(passed direct); through the peer: $(passed through)"
done
is "$(grep -c ' Pass$' through)" -ge 15
is "$(grep -c ' Pass$' through)" = "$(wc -l <through)"
is "$(received two seed)" -gt 8000000
