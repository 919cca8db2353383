# The functions that every step of a script can use.

# Repeat a command until it succeeds, for at most a minute.
retry() { until "$@"; do [ $SECONDS -lt 60 ] || return 1; sleep 0.2; done; }

# Print a Python expression of `value`, which is the JSON value on standard input.
query() { python -I -S -c 'import json, sys; value = json.load(sys.stdin); print(eval(sys.argv[1]))' "$1"; }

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
