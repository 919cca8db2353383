# A Debian machine with systemd and sshd, on which pip installs the node's libraries without a network.
FROM localhost/base
RUN apt-get update \
    && DEBIAN_FRONTEND=noninteractive apt-get install -y --no-install-recommends \
        dbus libpam-systemd openssh-server procps python3-venv systemd systemd-sysv \
    && rm -rf /var/lib/apt/lists/* \
    && useradd --create-home --shell /bin/bash me
COPY constraints.txt pyproject.toml /usr/src/
RUN cd /usr/src \
    && python3 -c 'import tomllib; print(*tomllib.load(open("pyproject.toml", "rb"))["project"]["dependencies"], sep="\n")' \
        > requirements.txt \
    && python3 -m venv venv \
    && venv/bin/pip wheel --quiet --use-pep517 --no-cache-dir --wheel-dir /srv/wheels -c constraints.txt -r requirements.txt \
    && rm -rf /usr/src/*
RUN mkdir -p /etc/xdg/pip && printf '[global]\nno-index = true\nfind-links = /srv/wheels\n' > /etc/xdg/pip/pip.conf
# In a container on cgroup v1, systemd is not told that a cgroup is empty. After a logout it would therefore wait two
# minutes for the user's instance to stop, and the next login would hang for that long.
RUN mkdir /etc/systemd/system/user@.service.d \
    && printf '[Service]\nTimeoutStopSec=1\n' > /etc/systemd/system/user@.service.d/stop.conf
CMD ["/sbin/init"]
