# Somebody claims a model's digest for a URL of his own. The seed signs its pieces long before it can know better.
. "$(dirname "$0")/lab.sh"
random www/right 40000000; random www/wrong 40000000
digest=sha256:$(sha256 www/right)
web; peer seed "$SLOW"; peer one; peer two
flows() { is "$(received one seed)" -gt "$1"; }
claim() {
    d7y get $HTTP/wrong --digest "$digest" --tag "$1" --peer one.yaml 2>>claim.log & claimer=$!
    await flows $(($(received one seed) + 1500000))
}
begins_right() {
    at two mount $HTTP/right "$1" --digest "$digest" --tag "$1"
    cmp -n 4096 "$1/right" www/right
}

# What the seed has kept of it over a restart is not gone on with.
claim kept; kill $claimer; crash one; crash seed; start seed; start one
begins_right kept

# Nor is it given while it comes. This reader's patience ends, and he goes to his own origin.
crash two; PATIENCE=2s peer two
claim coming
begins_right coming
