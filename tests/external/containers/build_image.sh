#!/bin/sh
# Usage: build_image.sh DIRECTORY
# Builds deploy/Dockerfile without torch, and leaves the image's file system in DIRECTORY/root and its configuration in
# DIRECTORY/image.json. The base comes from debootstrap, so neither a container engine nor an image registry is needed.
set -eu
PATH="$PATH:/usr/sbin"
for program in buildah debootstrap bwrap ip unshare; do
    command -v "$program" >/dev/null || {
        echo "$program was not found; on Debian, install buildah debootstrap bubblewrap iproute2" >&2
        exit 1
    }
done
[ "$(id -u)" = 0 ] || { echo "the container tests need root, for namespaces" >&2; exit 1; }
mkdir -p "$1"
directory=$(realpath "$1")
buildah() { command buildah --root "$directory/storage" --runroot "$directory/run" --storage-driver vfs "$@"; }

if [ ! -d "$directory/debian" ]; then
    rm -rf "$directory/debian.partial"
    debootstrap --variant=minbase bookworm "$directory/debian.partial"
    mv "$directory/debian.partial" "$directory/debian"
fi
if ! buildah inspect --type image localhost/base >/dev/null 2>&1; then
    container=$(buildah from scratch)
    buildah add --quiet "$container" "$directory/debian" /
    buildah commit --quiet --rm "$container" localhost/base
fi

# pip in the build uses the same package index and trusts the same CAs as this machine.
{
    printf '[global]\ncert = /etc/host-ca.crt\n'
    if index=$(python3 -m pip config get global.index-url 2>/dev/null); then echo "index-url = $index"; fi
} >"$directory/pip.conf"
buildah bud --isolation chroot --pull-never --build-arg BASE=localhost/base --build-arg EXTRAS= \
    --volume "$directory/pip.conf:/etc/pip.conf:ro" --volume /etc/ssl/certs/ca-certificates.crt:/etc/host-ca.crt:ro \
    -f deploy/Dockerfile -t localhost/ringrift-cluster .

buildah rm --all >/dev/null
buildah rmi --prune >/dev/null
ln -sfn "$(buildah mount "$(buildah from --pull-never localhost/ringrift-cluster)")" "$directory/root"
buildah inspect --type image localhost/ringrift-cluster >"$directory/image.json"
