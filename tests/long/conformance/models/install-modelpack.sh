# Installs into TOOLS/judges what modelpack.sh runs, and skips what is there. It needs micromamba and go.
set -euo pipefail
PREFIX=$(realpath -m "${TOOLS:-$(dirname "$0")/../../../../target/tools}/judges")

# from_go MODULE@VERSION PACKAGE PROGRAM. `go install` refuses modules that replace others.
from_go() {
    [ ! -e "bin/$3" ] || return 0
    go mod download "$1"
    CGO_ENABLED=0 go build -C "$(go env GOMODCACHE)/$1" -tags disable_libgit2 -ldflags '-s -w' -o "$PREFIX/bin/$3" "$2"
}

[ -e "$PREFIX/bin/python" ] || micromamba create --quiet --yes --channel conda-forge --prefix "$PREFIX" python=3.11 pip
cd "$PREFIX"
bin/python -c 'import grpc' 2>/dev/null || bin/pip install --quiet --root-user-action ignore grpcio==1.86.1
from_go github.com/modelpack/modctl@v0.2.2 . modctl
from_go github.com/modelpack/model-csi-driver@v0.1.2 ./cmd/model-csi-driver model-csi-driver
[ -e bin/csi-sanity ] || CGO_ENABLED=0 GOBIN=$PREFIX/bin go install github.com/kubernetes-csi/csi-test/v5/cmd/csi-sanity@v5.4.0
