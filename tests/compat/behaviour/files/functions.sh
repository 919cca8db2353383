# The functions that every step of a script can use.

# Repeat a command until it succeeds, for at most a minute.
retry() { until "$@"; do [ $SECONDS -lt 60 ] || return 1; sleep 0.2; done; }

# Print a Python expression of `value`, which is the JSON value on standard input.
query() { python -I -S -c 'import json, sys; value = json.load(sys.stdin); print(eval(sys.argv[1]))' "$1"; }

# Succeed if a Python condition of `key` and `row` holds for a row of a table: has_row TABLE CONDITION
has_row() {
    [ "$(ringrift-node state dump --table "$1" --json |
        query "any($2 for key, row in value['tables']['$1'].items())")" = True ]
}

# Keep controllers from changing the state between the steps.
disable_controllers() {
    for name; do ringrift-node settings set "controller/$name" '{"enabled": false}' || return; done
}

# Queue an item that is not retried: add_single_attempt ID TEMPLATE
add_single_attempt() {
    printf '{"work_id": "%s", "work_type": "probe", "template": "%s", "max_attempts": 1}' "$1" "$2" |
        ringrift-node work add --file -
}

# Run a file of jobs/ as the item of the same name: run_program NAME [FURTHER FIELDS OF THE TEMPLATE]
run_program() {
    ringrift-node settings set "template/$1" '{'"${2:+$2,}"'
        "argv": ["bash", "'"$HOME/jobs/$1.sh"'", "{out}", "{python}"], "summary": "(?P<results>[0-9]+) results"}' &&
        add_single_attempt "$1" "$1"
}

is_stopped() { ! (: < "/dev/tcp/127.0.0.1/${1##*:}") 2> /dev/null; }

# Compress standard input. The program `zstd` may not be installed.
compress_zstd() {
    python -c 'import importlib, sys
zstd = importlib.import_module("compression.zstd" if sys.version_info >= (3, 14) else "backports.zstd")
sys.stdout.buffer.write(zstd.compress(sys.stdin.buffer.read()))'
}

# Run `train`, and press Ctrl-C when it shows the progress: train_and_interrupt ARGUMENTS
train_and_interrupt() {
    rm -f ~/train.log
    # Without job control, a background command ignores SIGINT.
    set -m
    python -m ringrift_cluster train "$@" > ~/train.log 2>&1 &
    retry grep -qs Ctrl-C ~/train.log
    kill -INT $! && wait $! || { cat ~/train.log >&2; return 1; }
}
