#!/bin/sh
# Usage: build_base.sh PYTHON CONSTRAINTS REQUIREMENT...
# Builds the parts of the guest that do not depend on the product's code, in the current directory: `kernel`, `initrd`
# and the file tree `root`. This is the only step that downloads.
set -eux
umask 022
python=$1
constraints=$2
shift 2
in_guest() { env -i PATH=/usr/sbin:/usr/bin chroot root "$@"; }

mirror=$(apt-get indextargets --format '$(REPO_URI)' 'Origin: Debian' 'Codename: bookworm' | sed -n 1p)
install_debian() {
    mmdebstrap --variant=apt --include="ca-certificates,python3,$2" --dpkgopt='path-exclude=/usr/share/locale/*' \
        bookworm "$1" ${mirror:+"$mirror"}
    "$(dirname "$0")/../add_python.sh" "$1"
    : >"$1/etc/resolv.conf"
    : >"$1/etc/apt/sources.list"
    cp -r wheels "$1/srv/"
    printf '[global]\nno-index = true\nfind-links = /srv/wheels\n' >"$1/etc/pip.conf"
}

"$python" -m pip wheel --quiet --use-pep517 --wheel-dir wheels -c "$constraints" "$@"
packages=linux-image-cloud-amd64,tiny-initramfs,systemd-sysv,udev,dbus-user-session,libpam-systemd
install_debian root "$packages,openssh-server,procps,iproute2,docker.io,apparmor"

# Debian 12 has only version 1 of Compose.
micromamba create --quiet --yes --prefix "$PWD/compose" --override-channels --channel conda-forge docker-compose=2
install -D compose/bin/docker-compose root/usr/local/lib/docker/cli-plugins/docker-compose
rm -r compose

echo guest >root/etc/hostname
echo '127.0.0.1 localhost guest' >root/etc/hosts
echo '/dev/vda / ext4 defaults 0 0' >root/etc/fstab
in_guest systemctl enable systemd-networkd
in_guest systemctl disable docker.service docker.socket containerd
in_guest systemctl mask apt-daily.timer apt-daily-upgrade.timer getty.target
in_guest useradd --create-home --shell /bin/bash me
for environment in /opt/ringrift/venv /root/.ringrift-node/system/env /home/me/.ringrift-node/user/env; do
    in_guest python3.14 -m venv "$environment"
    in_guest "$environment/bin/pip" install --quiet "$@"
done

# The base image for deploy/Dockerfile has Python, which the guest cannot download, and the libraries.
install_debian root/srv/container apt
cp -a root/opt/ringrift root/srv/container/opt/
rm -r wheels

kernel_version=$(ls root/lib/modules)
in_guest mktirfs -o /initrd -m no -M no --include-modules=virtio_pci,virtio_blk "$kernel_version"
mv root/initrd initrd
cp "root/boot/vmlinuz-$kernel_version" kernel
