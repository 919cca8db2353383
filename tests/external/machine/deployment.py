"""A voter and a spare worker on the host, and a follower under one kind of systemd unit in the guest."""

from __future__ import annotations

import shlex
from dataclasses import dataclass

from tests.external.containers.cluster import Cluster
from tests.external.containers.terminal import read_commands, replace_once
from tests.external.machine.guest import Guest
from tests.support.node_processes import free_ports

PAGE = "deploy-by-hand.md"


@dataclass(frozen=True)
class Unit:
    node_id: str
    user: str
    name: str
    directory: str = "/etc/systemd/system"
    parent_cgroup: str = "/system.slice"
    #: The command with which root controls the unit without a login of its user.
    systemctl: str = "systemctl"

    @property
    def path(self) -> str:
        return f"{self.directory}/{self.name}"


MANUAL = Unit("manual", "ringrift", "ringrift-node.service")
SYSTEM = Unit("system", "root", "ringrift-node-system.service")
USER = Unit(
    "user",
    "me",
    "ringrift-node-user.service",
    directory="/home/me/.config/systemd/user",
    parent_cgroup="/user.slice/user-1000.slice/user@1000.service/app.slice",
    systemctl="XDG_RUNTIME_DIR=/run/user/1000 setpriv --reuid me systemctl --user",
)
UNITS = {unit.node_id: unit for unit in (MANUAL, SYSTEM, USER)}


def deploy_cluster(guest: Guest, unit: Unit) -> Cluster:
    """Start all three nodes. As behind NAT, no other node can connect to the follower in the guest."""
    cluster = start_host_nodes(guest)
    if unit == USER:
        # Without polkit, only root can let a user's services outlive a logout.
        advice = f"loginctl enable-linger {USER.user}"
        assert advice in guest.workstation.run(f"{format_install_command(USER)} 2>&1", exit_code=1)
        guest.root.run(advice)
    if unit == MANUAL:
        deploy_by_hand(guest)
    else:
        run_installation(guest, format_install_command(unit))
    cluster.wait_for_followers(2)
    return cluster


def start_host_nodes(guest: Guest) -> Cluster:
    """Start the voter `a` and the follower `spare`, and connect the workstation's commands to them."""
    workstation = guest.workstation
    home = workstation.home
    address = f"127.0.0.1:{guest.host_port}"
    workstation.run(read_commands("security.md", "certs init"))
    workstation.run(replace_once(read_commands(PAGE, "certs issue"), "10.0.0.1", "127.0.0.1"))

    def start_node(node_id: str, **settings: object) -> None:
        configuration = _format_configuration(
            guest, node_id, data_dir=f"{home}/{node_id}", tls_ca="certs/ca.crt", gpus="none", **settings
        )
        (home / f"{node_id}.toml").write_text(configuration)
        serve = f"ringrift-node serve --config-file {node_id}.toml"
        workstation.start(node_id, f"unset RINGRIFT_AUTH_TOKEN_FILE; exec setpriv --pdeathsig KILL {serve}")

    start_node("a", cpu_slots=0, auth_token_file="root-token", tls_cert="certs/a.crt", tls_key="certs/a.key")
    cluster = Cluster(workstation, address, home / "certs/ca.crt", home / "root-token")
    cluster.wait_for_voters("a")
    create_tokens = read_commands(PAGE, "tokens add alice")
    workstation.run(replace_once(create_tokens, "10.0.0.1:8770,10.0.0.2:8770,10.0.0.3:8770", address))
    _, create_join_token, *_ = read_commands(PAGE, "tokens add gpus").splitlines()
    workstation.run(create_join_token)
    start_node("spare", cpu_slots=1, port=free_ports(1)[0], join_token_file="gpus.join")
    return cluster


def deploy_by_hand(guest: Guest) -> None:
    """Follow "Run a node as a service" for a permanent follower. The image already has the package."""
    configuration = _format_configuration(
        guest,
        MANUAL.node_id,
        port=free_ports(1)[0],
        join_token_file="/etc/ringrift/gpus.join",
        tls_ca="/etc/ringrift/ca.crt",
    )
    guest.root.run(f"mkdir /etc/ringrift; echo {shlex.quote(configuration)} > /etc/ringrift/node.toml")
    guest.workstation.run("tar -c gpus.join -C certs ca.crt | ssh guest tar -xm -C /etc/ringrift")
    guest.root.run(read_commands(PAGE, "systemctl enable"))


def run_installation(guest: Guest, command: str) -> None:
    """An emulated node needs about as long to start as `fleet` waits. A repeated command continues the wait."""
    guest.workstation.run(f"{command} || {command}")


def format_install_command(unit: Unit) -> str:
    # The host's nodes try the follower's loopback address, so the port must not belong to another program of the host.
    return f"ringrift-node fleet install {unit.node_id}={unit.user}@localhost --set port={free_ports(1)[0]}"


def assert_uninstalled(guest: Guest, unit: Unit) -> None:
    files = f"find /etc/systemd /root /home -name {unit.name} -o -path '*/.ringrift-node/*' -prune -name {unit.node_id}"
    assert not guest.root.run(files)
    guest.root.run(f"pgrep --uid {unit.user} --full 'ringrift_cluster [s]erve'", exit_code=1)
    assert guest.root.run(f"{unit.systemctl} show --value --property LoadState {unit.name}") == "not-found"


def _format_configuration(guest: Guest, node_id: str, **settings: object) -> str:
    settings = {"cluster": [f"a=127.0.0.1:{guest.host_port}"], "node_id": node_id, **settings}
    return "".join(f"{name} = {value!r}\n" for name, value in settings.items())
