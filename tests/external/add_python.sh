#!/bin/sh
# Usage: add_python.sh ROOT
# Adds the project's Python version from conda-forge to the file tree of a Debian 12 system, which lacks that version.
set -eu
version=$(cat "$(dirname "$0")/../../.python-version")
micromamba create --quiet --yes --always-copy --prefix "$(realpath "$1")/opt/python" --relocate-prefix /opt/python \
    --override-channels --channel conda-forge "python=$version"
ln -s "/opt/python/bin/python$version" "$1/usr/bin/python$version"
