#!/bin/bash
# Usage: isolate.sh [--host-network] CACHE_DIRECTORY COMMAND...
# Runs a command in new network, mount, PID, UTS, IPC and cgroup namespaces, in which container runtimes and a
# kubelet cannot change the host. Leaving the PID namespace ends all of their processes. The command finds an empty
# directory in RUNTIME_TESTS_DIRECTORY, which is deleted afterwards. Only the image build needs --host-network.
set -euo pipefail
export PATH="$PATH:/usr/sbin"

fail() {
    echo "$1" >&2
    exit 1
}

# Prints the mount point, type and mount options of each cgroup hierarchy, followed by the caller's cgroup in it.
list_hierarchies() {
    while IFS=: read -r _ controllers cgroup; do
        if [ -n "$controllers" ]; then
            echo "/sys/fs/cgroup/${controllers#name=} cgroup $controllers $cgroup"
        elif mountpoint -q /sys/fs/cgroup/unified; then
            echo "/sys/fs/cgroup/unified cgroup2 rw $cgroup"
        fi
    done </proc/self/cgroup
}

# The cgroup namespace is rooted at these cgroups, so everything that the runtimes create is below them.
create_cgroups() {
    while read -r mount_point _ _ cgroup; do
        parent=$mount_point$cgroup
        child=$(mktemp -d "$parent/ringrift-tests.XXXXXX")
        cgroups+=("$child")
        chmod 755 "$child"
        for file in cpuset.cpus cpuset.mems; do
            if [ -e "$child/$file" ]; then cat "$parent/$file" >"$child/$file"; fi
        done
        # By default, the whole cgroup would get as much CPU time as one process of a busy host.
        if [ -e "$child/cpu.shares" ]; then echo 4096 >"$child/cpu.shares"; fi
    done <<<"$RUNTIME_TESTS_HIERARCHIES"
}

clean_up() {
    trap '' INT TERM
    if [ -n "$unshare_pid" ]; then kill -KILL "$unshare_pid" 2>/dev/null || true; fi
    for cgroup in "${cgroups[@]}"; do
        for _ in $(seq 300); do
            if find "$cgroup" -depth -type d -delete 2>/dev/null; then continue 2; fi
            sleep 0.1 # A cgroup is busy until its killed processes have exited.
        done
        echo "could not remove the cgroup $cgroup" >&2
    done
    rm -rf --one-file-system "$RUNTIME_TESTS_DIRECTORY"
}

make_read_only() {
    mount --bind "$1" "$1"
    mount -o remount,bind,ro "$1"
}

prepare_namespaces() {
    for directory in /run /dev/shm /var/lib /var/log /var/tmp; do
        mount -t tmpfs tmpfs "$directory"
    done
    for directory in /etc /opt /usr /proc/sys/fs /proc/sys/kernel /proc/sys/vm; do
        make_read_only "$directory"
    done
    # No namespace isolates these sysctls. A kubelet leaves them alone if they seem to have the values that it wants.
    for mask in vm/overcommit_memory=1 kernel/panic=10 kernel/panic_on_oops=1; do
        file=$(mktemp /run/sysctl.XXXXXX)
        echo "${mask#*=}" >"$file"
        mount --bind "$file" "/proc/sys/${mask%=*}"
    done
    umount --recursive /sys/fs/cgroup
    if [ "$RUNTIME_TESTS_NETWORK" = own ]; then
        # A new sysfs lists the interfaces of the new network namespace.
        mount -t sysfs sysfs /sys
        ip link set lo up
    fi
    mount -o remount,bind,ro /sys
    mount -t tmpfs -o mode=755 tmpfs /sys/fs/cgroup
    while read -r mount_point type options _; do
        mkdir "$mount_point"
        mount -t "$type" -o "$options" "$type" "$mount_point"
    done <<<"$RUNTIME_TESTS_HIERARCHIES"
    hostname runtime-tests
}

if [ "$1" = --inside ]; then
    [ $$ = 1 ] || fail "--inside is only for the script's own use"
    shift
    prepare_namespaces
    # The shell stays as PID 1 to reap orphans.
    "$@"
    exit
fi

namespaces=(--mount --pid --uts --ipc --cgroup)
if [ "$1" = --host-network ]; then
    export RUNTIME_TESTS_NETWORK=host
    shift
else
    export RUNTIME_TESTS_NETWORK=own
    export PORT_GUARD_PORTS= # All ports of the new network namespace belong to the tests.
    namespaces+=(--net)
fi
[ "$(id -u)" = 0 ] || fail "these tests need root, for namespaces"
[ -d /sys/fs/cgroup/memory ] || fail "these tests need cgroup v1; boot with systemd.unified_cgroup_hierarchy=0"
mkdir -p "$1"
RUNTIME_TESTS_CACHE=$(realpath "$1")
RUNTIME_TESTS_DIRECTORY=$(mktemp -d "$RUNTIME_TESTS_CACHE/run.XXXXXX")
RUNTIME_TESTS_HIERARCHIES=$(list_hierarchies)
export RUNTIME_TESTS_CACHE RUNTIME_TESTS_DIRECTORY RUNTIME_TESTS_HIERARCHIES
shift

cgroups=()
unshare_pid=
trap clean_up EXIT
trap 'exit 130' INT
trap 'exit 143' TERM
create_cgroups
(
    for cgroup in "${cgroups[@]}"; do echo "$BASHPID" >"$cgroup/cgroup.procs"; done
    exec unshare "${namespaces[@]}" --fork --mount-proc --kill-child "$0" --inside "$@"
) &
unshare_pid=$!
exit_code=0
wait "$unshare_pid" || exit_code=$?
unshare_pid=
exit "$exit_code"
