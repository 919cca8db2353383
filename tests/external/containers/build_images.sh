#!/bin/sh
# Usage: isolate.sh --host-network CACHE_DIRECTORY build_images.sh
# Builds deploy/Dockerfile without torch in CACHE_DIRECTORY/images. podman repeats only the steps whose inputs have
# changed. The base comes from debootstrap, so no image registry is needed.
set -eu
: "${RUNTIME_TESTS_DIRECTORY:?run this script with isolate.sh}"
here=$(dirname "$(realpath "$0")")
for program in podman runc debootstrap micromamba; do
    command -v "$program" >/dev/null || {
        echo "$program was not found; install the packages that docs/internals/testing.md lists for real runtimes" >&2
        exit 1
    }
done
export CONTAINERS_CONF="$here/containers.conf" TMPDIR="$RUNTIME_TESTS_DIRECTORY"
podman() { command podman --root "$RUNTIME_TESTS_CACHE/images" --storage-driver overlay "$@"; }
exec 9>"$RUNTIME_TESTS_CACHE/build.lock"
flock 9

if ! podman image exists localhost/base-3.14; then
    TMPDIR=/tmp debootstrap --variant=minbase --include=ca-certificates bookworm "$RUNTIME_TESTS_DIRECTORY/debian"
    "$here/../add_python.sh" "$RUNTIME_TESTS_DIRECTORY/debian"
    tar -C "$RUNTIME_TESTS_DIRECTORY/debian" --exclude='*.deb' -cf "$RUNTIME_TESTS_DIRECTORY/debian.tar" .
    podman import --quiet "$RUNTIME_TESTS_DIRECTORY/debian.tar" localhost/base-3.14
fi

# pip in the build uses the same package index and trusts the same CAs as this machine.
{
    printf '[global]\ncert = /run/host-ca.crt\n'
    if index=$(python3 -m pip config get global.index-url 2>/dev/null); then echo "index-url = $index"; fi
} >/run/pip.conf
build() {
    podman build --layers --network host --pull-never \
        --volume /run/pip.conf:/etc/pip.conf:ro --volume /etc/ssl/certs/ca-certificates.crt:/run/host-ca.crt:ro "$@"
}

build --build-arg BASE=localhost/base-3.14 --build-arg EXTRAS= -f deploy/Dockerfile -t ringrift-cluster .
# Kubernetes needs an image whose process holds the namespaces of a pod.
printf 'FROM localhost/ringrift-cluster\nENTRYPOINT ["sleep", "infinity"]\n' >/run/Containerfile
build -f /run/Containerfile -t pause "$here"
podman image prune --force >/dev/null
