# shellcheck shell=bash
# Real loaders are killed in mid-download and started again. They must get the right bytes, at about one copy from the origin.
# usage: interrupted.sh [LOADER:ROUTE]...
# It prints the copies that the origin sent, for a direct download without an interruption and for each pause.
LIMIT=1500
. "$(dirname "$0")/../../../e2e/models/lab.sh"
(($#)) || set -- runai:{s3,mount,volume} safetensors:{mount,volume} huggingface_hub:hub llama.cpp:{mount,volume,hub} ollama:mirror kserve:{hub,s3}
PAUSES=(direct 1 10 30)
# A case mostly waits, and holds up to 800 MB of memory.
CASES_AT_ONCE=10

# Each case has a lab of its own.
run_case() {
    BIN=${PATH%%:*} TOOLS=${JUDGES%/judges/bin} bash "$HERE/../../long/conformance/models/interrupted-case.sh" "${1%:*}" "${1#*:}" "$2" \
        >"$1-$2.copies" 2>"$1-$2.errors" || touch "$1-$2.failed"
}

for name; do
    for pause in "${PAUSES[@]}"; do
        while (($(jobs -pr | wc -l) >= CASES_AT_ONCE)); do wait -n || true; done
        run_case "$name" "$pause" &
    done
done
wait

shopt -s nullglob
failures=(*.failed)
for failure in "${failures[@]}"; do tail -v -n 120 "${failure%.failed}.errors" >&2; done
row() { printf '%-22s %-12s %-12s %-12s %s\n' "$@"; }
row loader:route direct 'after 1 s' 'after 10 s' 'after 30 s'
for name; do
    cells=()
    for pause in "${PAUSES[@]}"; do
        cells+=("$(<"$name-$pause.copies")$([ ! -e "$name-$pause.failed" ] || echo ' FAILED')")
    done
    row "$name" "${cells[@]}"
done
trap - EXIT
is ${#failures[@]} = 0
