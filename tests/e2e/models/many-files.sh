# shellcheck shell=bash
# A repository has too many files for a snapshot. Each costs the hub one download, and a second node costs it only the listing.
. "$(dirname "$0")/lab.sh"
. "$HERE/hub.sh"
mkdir -p repos/org/many
for n in {1..2600}; do echo "$n" >"repos/org/many/$n.json"; done
PAGE_ENTRIES=1000 start_hub
for name in seed one two; do HUB_ENDPOINT=$HUB_URL peer $name; done
# The mount checks the first 256 files at once, and the others at their first read.
loads() { at "$1" mount "hf://$(pinned org/many)" "$1-mount" && is "$(cat "$1-mount"/{7..9}??.json)" = "$(seq 700 999)"; }

loads one
is "$(requests hub)" -le $((2 * 300 + 30))
: >repos/requests
loads two
is "$(requests hub)" -le 30

# The files are read with the token if the repository is gated.
touch repos/org/many.gated
refused 'needs HF_TOKEN' at two mount "hf://$(pinned org/many)" gated
HF_TOKEN=hf_good at two mount "hf://$(pinned org/many)" gated
is "$(cat gated/999.json)" = 999
