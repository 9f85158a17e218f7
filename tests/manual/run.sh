#!/bin/bash
# Runs the shell blocks of the README or of a tutorial on new hosts, as the page has them, and prints what a reader would see.
# usage: run.sh PAGE, such as run.sh docs/tutorial/first-model.md
#
# Each page has a function below, which says on which host a command runs and what must hold afterwards.
# A command that the function does not know fails the test.
export KUBERNETES=no NODES='' TIMEOUT=${TIMEOUT:-240}
# shellcheck source=../kubernetes/steps.sh
source "$(dirname "$0")/../kubernetes/steps.sh"
trap - EXIT
TOOLS=${TOOLS:-$BIN/../tools}
# shellcheck source=hosts.sh
source "$HERE/../manual/hosts.sh"

FIRST=n1 NODE=n2 ALONE=n3
declare -A NOT_RUN=(
    ['cargo xtask demo']="it compiles d7y for ten minutes; cargo xtask nightly runs it"
    ['cargo xtask test']="it runs this test"
)

readme() {
    case $1 in
    './d7y setup manager '*) set_up "$FIRST" ;;
    'd7y cluster join-token'*) create_token ;;
    './d7y setup node '*) set_up "$NODE" ;;
    'nerdctl '*)
        # The exit status carries the result, because nerdctl can lose the last output of a container that exits.
        push_image app:1 '["grep"," / overlay .*lowerdir=/run/d7y/","/proc/mounts"]'
        await_node
        enter "$NODE"
        served_once app
        ;;
    *) unknown ;;
    esac
}

first-cluster() {
    case $1 in
    './d7y setup')
        set_up "$ALONE"
        cluster off "$ALONE"
        ;;
    './d7y setup manager '*) set_up "$FIRST" ;;
    'journalctl '*)
        enter "$FIRST"
        PASSWORD=$(sed -n 's/.*with the password \([^ ]*\)\. .*/\1/p' output)
        is -n "$PASSWORD"
        ;;
    'd7y cluster join-token'*) create_token ;;
    './d7y setup node '*) set_up "$NODE" ;;
    'nerdctl '*)
        push_image app:1.1 '["sleep","inf"]'
        await_node
        enter "$NODE"
        CONTAINER=$(grep -xE '[0-9a-f]{64}' output)
        # Read on the host, because `nerdctl exec` can lose the output of a process that ends at once.
        CONTAINER_PID=$(cluster on "$NODE" nerdctl inspect --format '{{.State.Pid}}' "$CONTAINER")
        has 'lowerdir=/run/d7y/' cluster on "$NODE" grep ' / overlay ' "/proc/$CONTAINER_PID/mounts"
        ;;
    'd7y status') enter "$NODE" 'app:1\.1' ;;
    'd7y why'*) enter "$NODE" '^The start took at least ' 'app:1\.1' ;;
    'd7y login') enter_with_password "$FIRST" ;;
    'd7y preheat '*)
        push_image app:1.2 '[]'
        enter "$FIRST" ' 2/2 '
        before=$(cluster served app)
        reads_data app:1.2 cluster on "$NODE" nerdctl --snapshotter d7y run --rm registry.test/app:1.2
        # The registry has sent the image's configuration since the preheat, but not its layer.
        is "$(($(cluster served app) - before))" -lt "$((DATA_BYTES / 100))"
        ;;
    *) unknown ;;
    esac
}

first-model() {
    case $1 in
    'd7y cluster init')
        start_hub
        prepare "$ALONE"
        cluster on "$ALONE" sh -c 'ln -s /share/programs/* /usr/local/bin/'
        enter "$ALONE"
        ;;
    'd7y-peer '*'&')
        enter "$ALONE"
        await cluster on "$ALONE" test -S /run/d7y/peer.sock
        ;;
    'd7y mount '*) enter "$ALONE" ;;
    'ls '*) enter "$ALONE" 'config\.json' 'model\.safetensors' ;;
    'python3 '*) enter "$ALONE" '^3 tensors' ;;
    'd7y task ls') enter "$ALONE" 'model\.safetensors' ;;
    'd7y get '*)
        enter "$ALONE"
        is "$(ls share/programs/weights)" = model.safetensors
        cmp share/programs/weights/model.safetensors www/signed/weights
        ;;
    'umount '*)
        enter "$ALONE"
        cluster on "$ALONE" rmdir /models/m
        ;;
    *) unknown ;;
    esac
}

set_up() { enter "$1" '^This host is ready'; }

create_token() {
    enter "$FIRST"
    TOKEN=$(grep -x 'd7yj_.*' output)
}

# A reader takes longer to type the next command than the node takes to connect.
await_node() { await has '^d7y_peer_scheduler_connected 1' metrics "$NODE"; }

# enter HOST [PATTERN...]: runs the current line there, with its placeholders filled in. It must succeed and print each pattern.
# What it printed stays in the file `output`.
enter() {
    local typed=${LINE//registry.example/registry.test} status=0 pattern
    typed=${typed// IMAGE/ registry.test/app:1}
    typed=${typed//--token TOKEN/--token ${TOKEN:-}}
    prepare "$1"
    step "$1\$ $LINE"
    # A command in the background keeps writing to the previous file.
    rm -f output
    timeout "$TIMEOUT" cluster on "$1" bash -o pipefail -c "$PROFILE; $typed" &>output </dev/null || status=$?
    sed 's/^/        /' output
    is "$status" = 0
    for pattern in "${@:2}"; do has "$pattern" cat output; done
}

# enter_with_password HOST: runs the current line on a terminal, and types the password once the terminal hides it.
enter_with_password() {
    step "$1\$ $LINE"
    { await has ' -echo ' cluster on "$1" stty -a -F /dev/pts/0 </dev/null && echo "$PASSWORD"; } |
        timeout "$TIMEOUT" cluster on "$1" script --echo always -qefc "$LINE" /dev/null | sed 's/^/        /'
}

unknown() {
    echo "$PAGE has a command that tests/manual/run.sh does not know: $LINE" >&2
    return 1
}

PAGE=$1
scenario=$(basename "${PAGE,,}" .md)
mapfile -t lines < <(awk -f "$HERE/../manual/commands.awk" "$HERE/../../$PAGE")
is "${#lines[@]}" -gt 0
for LINE in "${lines[@]}"; do
    command=$(sed -E 's/ +# .*//' <<<"$LINE")
    if [ -n "${NOT_RUN[$command]:-}" ]; then
        step "not run, because ${NOT_RUN[$command]}: $command"
    else
        "$scenario" "$command"
    fi
done
step Done
