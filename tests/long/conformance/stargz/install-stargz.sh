# Builds into TOOLS/stargz the program that stargz.sh runs. It needs go.
set -euo pipefail
HERE=$(realpath "$(dirname "$0")")
mkdir -p "$TOOLS/stargz" && cd "$TOOLS/stargz"
cp "$HERE/stargz_test.go" .
if [ ! -e go.sum ]; then
    printf 'module judge\ngo 1.27\nrequire github.com/containerd/stargz-snapshotter v0.19.1\n' >go.mod
fi
CGO_ENABLED=0 go test -mod=mod -vet=off -c -o judge
