# Each layer that stargz-snapshotter's own suites build, as its reader and as `d7y image` see it.
set -euo pipefail
PATH=$BIN:$PATH "$TOOLS/stargz/judge" -test.timeout 20m
