#!/bin/sh
# Usage: isolate.sh IMAGE_DIRECTORY COMMAND...
# Runs a command in new network, mount and PID namespaces. The containers use the default ports and have no route to
# other hosts, and leaving the PID namespace ends them all.
set -e
CONTAINER_TESTS_IMAGE=$(realpath "$1")
export CONTAINER_TESTS_IMAGE
shift
# `ip netns` keeps its names below /run. The shell stays as PID 1 to reap orphans.
PATH="$PATH:/usr/sbin" exec unshare --net --mount --pid --fork --mount-proc --kill-child bash -ec '
    mount -t tmpfs tmpfs /run
    ip link set lo up
    ip link add name containers up type bridge
    ip address add 192.0.2.1/24 dev containers
    "$@"
    exit' bash "$@"
