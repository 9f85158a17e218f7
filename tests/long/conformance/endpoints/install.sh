# Installs into TOOLS/doors what the scripts here run and Debian does not have, and skips what is there. It needs micromamba and go.
set -euo pipefail
mkdir -p "$TOOLS/doors" && cd "$TOOLS/doors"
export CGO_ENABLED=0 GOBIN=$PWD/bin PIP_CERT=/etc/ssl/certs/ca-certificates.crt

[ -e bin/conformance ] || go install github.com/opencontainers/distribution-spec/conformance@v0.0.0-20260831232431-97274622c111
[ -e bin/olareg ] || go install github.com/olareg/olareg/cmd/olareg@v0.2.2
if [ ! -e python/bin/sslyze ]; then
    /usr/bin/python3 -m venv python
    python/bin/pip install --quiet --no-compile redbot==2.7.1 sslyze==6.3.1
fi
# The suite runs on Python 2 only.
[ -e autobahn/bin/pip ] || micromamba create --quiet --yes --channel conda-forge --prefix "$PWD/autobahn" python=2.7 pip
[ -e autobahn/bin/wstest ] || autobahn/bin/pip install --quiet autobahntestsuite==25.10.1
# Its package would start a service.
[ -e vsftpd ] || { apt-get download -qq vsftpd && dpkg -x vsftpd_*.deb vsftpd && rm vsftpd_*.deb; }
if [ ! -e bin/buildkitd ]; then
    go mod download github.com/moby/buildkit@v0.26.0
    go build -C "$(go env GOMODCACHE)/github.com/moby/buildkit@v0.26.0" -mod=readonly -ldflags '-s -w' -o "$GOBIN/" ./cmd/buildctl ./cmd/buildkitd
fi
