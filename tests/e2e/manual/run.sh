#!/bin/bash
# Runs the shell blocks of the README or of a tutorial on new hosts, as the page has them, and prints what a reader would see.
# usage: run.sh PAGE, such as run.sh docs/tutorial/first-model.md
#
# Each page has a function below, which says on which host a command runs and what must hold afterwards.
# A command that the function does not know fails the test. So does output in a `console` block that the command has not printed (shown.py).
export KUBERNETES=no NODES='' TIMEOUT=${TIMEOUT:-240}
# shellcheck source=../../kubernetes/steps.sh
source "$(dirname "$0")/../../kubernetes/steps.sh"
trap - EXIT
TOOLS=${TOOLS:-$BIN/../tools}
# shellcheck source=hosts.sh
source "$HERE/../e2e/manual/hosts.sh"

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
        start_lazily app:1
        served_once app
        ;;
    'd7y why') enter "$NODE" ;;
    'kubectl '* | 'helm '*)
        # These hosts have no Kubernetes, so the command is only compared with the guide's.
        step "not run, but in the guide: $1"
        is -n "$(commands docs/how-to/kubernetes.md | grep -xF -- "$1")"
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
    'nerdctl '*) start_lazily app:1.1 ;;
    'd7y status')
        enter "$NODE" 'app:1\.1'
        await doctor_prints_as_shown
        ;;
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
    'd7y cluster init') enter "$ALONE" ;;
    'd7y-peer '*'&')
        enter "$ALONE"
        await cluster on "$ALONE" test -S /run/d7y/peer.sock
        ;;
    'd7y mount '*) enter "$ALONE" ;;
    'python3 '*) enter "$ALONE" '^104 tensors' ;;
    'd7y task ls') enter "$ALONE" 'model\.safetensors' ;;
    'd7y get '*)
        start_hub
        prepare "$ALONE"
        cluster on "$ALONE" sh -c 'ln -s /share/programs/* /usr/local/bin/'
        enter "$ALONE"
        opens_with docs/how-to/files.md "$1"
        diff -r -x README.md -x model.safetensors "share/programs/${MODEL#*/}" www/small
        cmp "share/programs/${MODEL#*/}/model.safetensors" www/signed/weights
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

# start_lazily NAME:TAG: the current line starts that image in the background, on d7y's layers.
start_lazily() {
    local pid
    push_image "$1" '["sleep","inf"]'
    await_node
    enter "$NODE"
    # Read on the host, because `nerdctl exec` can lose the output of a process that ends at once.
    pid=$(cluster on "$NODE" nerdctl inspect --format '{{.State.Pid}}' "$(grep -xE '[0-9a-f]{64}' output)")
    has 'lowerdir=/run/d7y/' cluster on "$NODE" grep ' / overlay ' "/proc/$pid/mounts"
}

# A reader takes longer to type the next command than the node takes to connect.
await_node() { await has '^d7y_peer_scheduler_connected 1' metrics "$NODE"; }

# enter HOST [PATTERN...]: runs the current line there, with its placeholders filled in. It must succeed, and print each pattern and what the page shows.
# What it printed stays in the file `output`.
enter() {
    local typed=${LINE//registry.example/registry.test} status=0 pattern
    typed=${typed//--token TOKEN/--token ${TOKEN:-}}
    prepare "$1"
    step "$1\$ $LINE"
    # A command in the background keeps writing to the previous file.
    rm -f output
    timeout "$TIMEOUT" cluster on "$1" bash -o pipefail -c "$PROFILE; $typed" &>output </dev/null || status=$?
    sed 's/^/        /' output
    is "$status" = 0
    for pattern in "${@:2}"; do has "$pattern" cat output; done
    printed_as_shown "$PAGE" "$NUMBER"
}

# printed_as_shown PAGE N: the file `output` has the lines that the page shows for its Nth command.
printed_as_shown() { commands "$1" -v "output_of=$2" | python3 "$HERE/../e2e/manual/shown.py" output; }

# opens_with GUIDE COMMAND: the guide's first command is this one, and shows what the file `output` has.
opens_with() {
    is "$(commands "$1" | sed -n 1p)" = "$2" && printed_as_shown "$1" 1
}

# The doctor runs under `await`, because a check can time out on a busy machine.
doctor_prints_as_shown() {
    cluster on "$NODE" d7y doctor &>output || true
    opens_with docs/how-to/troubleshoot.md 'd7y doctor'
}

# enter_with_password HOST: runs the current line on a terminal, and types the password once the terminal hides it.
enter_with_password() {
    step "$1\$ $LINE"
    { await has ' -echo ' cluster on "$1" stty -a -F /dev/pts/0 </dev/null && echo "$PASSWORD"; } |
        timeout "$TIMEOUT" cluster on "$1" script --echo always -qefc "$LINE" /dev/null | sed 's/^/        /'
}

# commands PAGE [OPTION...]
commands() { awk "${@:2}" -f "$HERE/../e2e/manual/commands.awk" "$HERE/../../$1"; }

unknown() {
    echo "$PAGE has a command that tests/e2e/manual/run.sh does not know: $LINE" >&2
    return 1
}

PAGE=$1
scenario=$(basename "${PAGE,,}" .md)
mapfile -t lines < <(commands "$PAGE")
is "${#lines[@]}" -gt 0
NUMBER=0
for LINE in "${lines[@]}"; do
    NUMBER=$((NUMBER + 1))
    command=$(sed -E 's/ +# .*//' <<<"$LINE")
    if [ -n "${NOT_RUN[$command]:-}" ]; then
        step "not run, because ${NOT_RUN[$command]}: $command"
    else
        "$scenario" "$command"
    fi
done
step Done
