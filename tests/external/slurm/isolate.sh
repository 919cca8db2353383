#!/bin/sh
# Runs a command in new network, PID and host name namespaces. Slurm's daemons listen on all addresses, and leaving the
# PID namespace ends every daemon and job.
set -e
for program in unshare ip munged slurmctld slurmd sbatch sshd ssh cc; do
    PATH="$PATH:/usr/sbin" command -v "$program" >/dev/null || {
        echo "$program was not found; on Debian, install slurm-wlm munge iproute2 openssh-server gcc" >&2
        exit 1
    }
done
[ "$(id -u)" = 0 ] || { echo "the Slurm tests need root, for namespaces" >&2; exit 1; }
# With only a loopback address, getaddrinfo fails in the daemons. The shell stays as PID 1 to reap orphans.
export PORT_GUARD_PORTS= # All ports of the new network namespace belong to the tests.
PATH="$PATH:/usr/sbin" SLURM_TESTS_ISOLATED=1 exec unshare --net --pid --uts --fork --mount-proc --kill-child bash -ec '
    hostname localhost
    ip link set lo up
    ip link add v0 type veth peer name v1
    ip address add 192.0.2.1/32 dev v0
    "$@"
    exit' bash "$@"
