# Assertions, and the runner of the scripts whose functions step_NAME are tests.

# has PATTERN COMMAND...
has() {
    local output
    output=$("${@:2}" 2>&1) && grep -qE -- "$1" <<< "$output"
}

# is OUTPUT COMMAND...
is() {
    local output
    output=$("${@:2}") && [ "$output" = "$1" ]
}

# exits CODE COMMAND...
exits() {
    local code=0
    "${@:2}" || code=$?
    [ $code = "$1" ]
}

eventually() {
    until "$@"; do sleep 1; done
}

# run_steps [STEP...] runs each step in a new directory, and lists those that fail.
run_steps() {
    script=$(realpath "$0")
    if [ "${1:-}" = --step ]; then
        trap '{ kill $(jobs -p) || true; } 2> /dev/null 9>&2' EXIT
        # The trace must not end up in the output that a step checks.
        exec 9>&2
        BASH_XTRACEFD=9
        PS4='+ ${SECONDS}s '
        set -euxo pipefail
        "step_$2"
        exit
    fi

    scratch=$(mktemp -d)
    trap 'rm -rf "$scratch"' EXIT
    failed=
    for step in ${*:-$(sed -n 's/^step_\(.*\)() {$/\1/p' "$script")}; do
        cd "$(mktemp -dp "$scratch")"
        SECONDS=0
        if timeout -k 5 "${STEP_SECONDS:-600}" "$script" --step "$step" < /dev/null > ../trace 2>&1; then
            echo "ok     $step ($SECONDS s)"
        else
            echo "FAILED $step ($SECONDS s, exit code $?)"
            tail -qn20 ../trace errors 2> /dev/null | cut -c-500 | sed 's/^/    /'
            failed+=" $step"
        fi
    done
    echo "failed:${failed:- none}"
    [ -z "$failed" ]
}
