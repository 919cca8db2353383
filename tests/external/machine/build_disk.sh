#!/bin/sh
# Usage: unshare --mount build_disk.sh BASE_DIRECTORY WHEEL RELEASE_ID
# Builds `disk.raw` and an SSH key in the current directory, from the base and from the product in `source` and WHEEL.
# The product is installed and compiled here, because the same steps take minutes under emulation.
set -eux
umask 022
in_guest() { env -i PATH=/usr/sbin:/usr/bin chroot root "$@"; }

cp "$1/kernel" "$1/initrd" .
mkdir root changes scratch
mount -t overlay -o "lowerdir=$1/root,upperdir=changes,workdir=scratch" overlay root
cp -a source "$2" root/srv/
in_guest sh -ec 'cd /srv/source; /opt/ringrift/venv/bin/pip install --quiet -c constraints.txt .'

# `fleet` finds this release unpacked, as after an interrupted installation, and performs all other steps.
in_guest /opt/ringrift/venv/bin/python - "$2" "$3" >/dev/null <<'END'
import compileall, pathlib, sys
from ringrift_cluster.fleet.on_machine import NodeInstallation

wheel_name, release_id = sys.argv[1:]
for home, node_id in (("/root", "system"), ("/home/me", "user")):
    installation = NodeInstallation(f"{home}/.ringrift-node", node_id)
    configuration = installation.folder / "node.toml"
    configuration.touch()
    installation._install_wheel_as_release(pathlib.Path("/srv", wheel_name).read_bytes(), wheel_name, release_id, "")
    configuration.unlink()
    compileall.compile_dir(installation.folder / "releases", quiet=1)
END

ssh-keygen -q -t ed25519 -N '' -C guest -f key
install -D -m 600 key.pub root/root/.ssh/authorized_keys
install -D -m 600 key.pub root/home/me/.ssh/authorized_keys
in_guest chown -R me: /home/me
# The default key exchange takes seconds under emulation.
echo 'KexAlgorithms curve25519-sha256' >root/etc/ssh/sshd_config.d/fast.conf
printf '[Match]\nName=e*\n[Network]\nDHCP=ipv4\nLinkLocalAddressing=no\n' >root/etc/systemd/network/wired.network

# host-port@PORT.socket gives a server on the host's loopback interface the same address in the guest. Without the
# default dependencies and the slice of a template, the relay works throughout a shutdown, as a real network does.
cat >root/etc/systemd/system/host-port@.socket <<'END'
[Unit]
DefaultDependencies=no
[Socket]
ListenStream=127.0.0.1:%i
Slice=system.slice
[Install]
WantedBy=sockets.target
END
cat >root/etc/systemd/system/host-port@.service <<'END'
[Unit]
DefaultDependencies=no
[Service]
ExecStart=/lib/systemd/systemd-socket-proxyd 10.0.2.100:%i
Slice=system.slice
END

mke2fs -q -t ext4 -E lazy_itable_init=0 -d root disk.raw 60G
