# shellcheck shell=bash
# `d7y get` beside curl and hf, on the destinations that destinations.py generates.
# usage: destinations.sh [FIRST SEED] [SEEDS]
export LIMIT=$((300 + ${2:-0}))
. "$(dirname "$0")/lab.sh"
. "$HERE/hub.sh"
# On both sides of the size from which a download resumes, and of one piece.
for bytes in 1 70000 1048575 1048576 2500000; do
    random "repos/org/m$bytes/model.bin" $bytes
    random "repos/org/m$bytes/config.json" 300
done
start_hub
HUB_ENDPOINT=$HUB_URL peer seed
echo "{local: {socket: $HOME/none.sock}, hub: {endpoint: '$HUB_URL'}}" >none.yaml
export HF_ENDPOINT=$HUB_URL HF_HUB_DISABLE_TELEMETRY=1 HF_HUB_DISABLE_UPDATE_CHECK=1 HF_HUB_DISABLE_XET=1
python3 -B "$HERE/destinations.py" "${1:-0}" "${2:-150}"
