"""The steps that start a cluster by hand, which `serve` prints when it refuses a voter's network settings."""

from __future__ import annotations

import os
import shlex
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from executors.storage.addresses import is_loopback
from ringrift_cluster.config.derived_config import load_node_config
from ringrift_cluster.config.members import Member, SettingsError, is_wildcard_address, parse_voter_list
from ringrift_cluster.config.network_exposure import IncompleteVoterError
from ringrift_cluster.config.node_settings import SHELL_VARIABLES, setting_variable_names
from ringrift_cluster.config.voter_entry import DataDirConflictError
from ringrift_cluster.fleet.certificate_files import AUTHORITY_FILE_STEM, get_certificate_and_key_paths

#: The files that the steps create. They are outside the working directory, which may be a project that gets uploaded.
CERTS_DIR = Path("~/ringrift-certs")
CLUSTER_SECRET_FILE = Path("~/ringrift-secret")
ROOT_TOKEN_FILE = Path("~/ringrift-token")
JOIN_TOKEN_FILE = Path("~/ringrift-join")
#: Replaces a data directory that belongs to another node, such as the local node of `train`.
NEW_DATA_DIR = Path("~/ringrift-data")

#: Maps each option of a command line to its value. A switch has the value True.
Options = Mapping[str, object]


def describe_refusal(error: SettingsError, flags: Mapping[str, Any], config: Path | None, options: Options) -> str:
    """Return the message for refused settings, with the steps to follow if a voter lacks its network settings.

    `options` is the command line that has set `flags` and `config`.
    """
    if isinstance(error, IncompleteVoterError):
        return f"{error}\n\n{_format_setup_steps(error, options)}"
    if isinstance(error, DataDirConflictError):
        # Report now what the next attempt, with another directory, would lack.
        with suppress(SettingsError):
            try:
                load_node_config({**flags, "data_dir": NEW_DATA_DIR}, config)
            except IncompleteVoterError as next_error:
                steps = _format_setup_steps(next_error, {**options, "--data-dir": NEW_DATA_DIR})
                return f"{error} {next_error}\n\n{steps}"
    return str(error)


def _format_setup_steps(error: IncompleteVoterError, given_options: Options) -> str:
    """Return the steps for a trusted network and for TLS. Their commands keep `given_options`."""
    settings = error.settings
    has_certificate = bool(settings.tls_cert or settings.tls_key)
    has_token = settings.auth_token is not None
    sections = []
    if not (has_certificate and has_token):
        risk = "read its traffic, including tokens" if has_token else "run commands on the cluster"
        setup = _Setup(error, given_options, uses_tls=has_certificate, uses_tokens=has_token)
        sections.append([f"For a trusted network, where everyone may {risk}:", *setup.list_steps()])
    setup = _Setup(error, given_options, uses_tls=True, uses_tokens=True)
    sections.append(["For any network, with TLS and tokens:", *setup.list_steps()])
    sections.append(["Copy each file to the same path, creating its directory, and keep its permissions (`scp -p`)."])
    return "\n\n".join("\n".join(lines) for lines in sections)


@dataclass(frozen=True)
class _Setup:
    """One way to secure the cluster. It reuses the secrets and certificates that the settings already name."""

    error: IncompleteVoterError
    given_options: Options
    uses_tls: bool
    uses_tokens: bool

    @property
    def _voters(self) -> tuple[Member, ...]:
        return parse_voter_list(self.error.settings.cluster)

    @property
    def _creates_certificates(self) -> bool:
        return self.uses_tls and not (self.error.settings.tls_cert or self.error.settings.tls_key)

    @property
    def _ca_file(self) -> Path:
        settings = self.error.settings
        given_file = settings.tls_cert or settings.tls_key
        if given_file and settings.tls_ca:
            return settings.tls_ca
        return get_certificate_and_key_paths(given_file.parent if given_file else CERTS_DIR, AUTHORITY_FILE_STEM)[0]

    @property
    def _shared_files(self) -> dict[str, Path]:
        """The files that are the same on all voters, by option. A secret that is given as a value has no file."""
        settings = self.error.settings
        files = {"--cluster-secret-file": settings.cluster_secret_file, "--auth-token-file": settings.auth_token_file}
        if settings.cluster_secret is None and not self.uses_tls:
            files["--cluster-secret-file"] = CLUSTER_SECRET_FILE
        if settings.auth_token is None and self.uses_tokens:
            files["--auth-token-file"] = ROOT_TOKEN_FILE
        if self.uses_tls:
            files["--tls-ca"] = self._ca_file
        return {option: path for option, path in files.items() if path}

    def list_steps(self) -> Iterator[str]:
        # Every voter's refusal names the same host, so that the secrets are created only once.
        first_host = self._voters[0].host
        if commands := list(self._list_creation_commands()):
            yield from _format_step(f"On {first_host}", *commands)
        yield from self._list_copy_steps(first_host)
        yield from self._list_voter_steps()
        yield from self._list_client_and_follower_steps(first_host)

    def _list_creation_commands(self) -> Iterator[str]:
        for path in self._shared_files.values():
            if path in (CLUSTER_SECRET_FILE, ROOT_TOKEN_FILE):
                # `set -C` protects the secret of a running cluster from a repeated command.
                yield f"(umask 077; set -C; head -c 32 /dev/urandom | base64 > {path})"
        if self._creates_certificates:
            yield _format_command("cluster certs init", {"--dir": CERTS_DIR})
            for voter in self._voters:
                options = {"--voter": True, "--host": voter.host, "--dir": CERTS_DIR}
                yield _format_command(f"cluster certs issue {_quote(voter.id)}", options)

    def _list_copy_steps(self, first_host: str) -> Iterator[str]:
        settings, own_entry = self.error.settings, self.error.own_entry
        new_files = [path for path in self._shared_files.values() if not path.is_absolute()]
        new_files_by_host: dict[str, list[Path]] = {}
        for voter in self._voters:
            own_files = self._locate_certificate_and_key(voter) if self._creates_certificates else ()
            if voter.host != first_host:
                new_files_by_host.setdefault(voter.host, [*new_files]).extend(own_files)
        for hosts, files in _group_hosts([(host, _quote_all(files)) for host, files in new_files_by_host.items()]):
            if files:
                yield f"  Copy from {first_host} to {hosts}: {files}"
        if len(self._voters) == 1:
            return
        given_files = [path for path in self._shared_files.values() if path.is_absolute()]
        config_file = self.given_options.get("--config-file") or os.environ.get("RINGRIFT_CONFIG")
        if files := _quote_all([*given_files, *filter(None, [config_file])]):
            yield f"  Copy from this machine to the other voters: {files}"
        names = {*setting_variable_names(), *SHELL_VARIABLES.values(), "RINGRIFT_CONFIG"} - {"RINGRIFT_TLS_CA"}
        if variables := sorted(name for name in names if os.environ.get(name)):
            yield f"  Set these variables on the other voters as on this machine: {' '.join(variables)}"
        if settings.tls_cert or settings.tls_key:
            for voter in self._voters:
                if voter != own_entry:
                    files = _quote_all(self._locate_certificate_and_key(voter))
                    yield f"  Give {voter.host} its own voter certificate and key: {files}"

    def _locate_certificate_and_key(self, voter: Member) -> tuple[Path, Path]:
        settings, own_entry = self.error.settings, self.error.own_entry
        given_file = settings.tls_cert or settings.tls_key
        if given_file is None:
            return get_certificate_and_key_paths(CERTS_DIR, voter.id)
        paths = settings.tls_cert or given_file.with_suffix(".crt"), settings.tls_key or given_file.with_suffix(".key")
        is_named_after_voter = own_entry and paths == get_certificate_and_key_paths(given_file.parent, own_entry.id)
        return get_certificate_and_key_paths(given_file.parent, voter.id) if is_named_after_voter else paths

    def _list_voter_steps(self) -> Iterator[str]:
        preparations = []
        if not self.uses_tls and os.environ.get("RINGRIFT_TLS_CA"):
            preparations.append("unset RINGRIFT_TLS_CA")
        elif not self.uses_tls and self.error.settings.tls_ca and "--tls-ca" not in self.given_options:
            yield "  Remove tls_ca from the configuration file."
        commands = [(voter.host, _format_command("serve", self._build_voter_options(voter))) for voter in self._voters]
        for hosts, command in _group_hosts(commands):
            yield from _format_step(f"On {hosts}", *preparations, command)

    def _build_voter_options(self, voter: Member) -> Options:
        settings, own_entry = self.error.settings, self.error.own_entry
        options: dict[str, object] = {"--cluster": ",".join(settings.cluster), **self.given_options}
        shares_host = sum(other.host == voter.host for other in self._voters) > 1
        if own_entry is None or settings.node_id or shares_host:
            options["--node-id"] = voter.id
        is_other_machine = own_entry is not None and voter != own_entry
        if is_loopback(settings.bind) or (is_other_machine and not is_wildcard_address(settings.bind)):
            options["--bind"] = "::" if ":" in voter.host else "0.0.0.0"  # noqa: S104 - printed, not bound
        if is_other_machine:
            # An option also overrides the value that a copied variable or configuration file has for this machine.
            addresses = {
                "--port": settings.port and voter.port,
                "--raft-port": settings.raft_port and voter.raft_port,
                "--advertise": settings.advertise and voter.address,
                "--advertise-port": settings.advertise_port and voter.port,
            }
            options |= {option: value for option, value in addresses.items() if value}
        options["--insecure"] = not (self.uses_tls and self.uses_tokens)
        options.pop("--tls-ca", None)
        options |= self._shared_files
        if self.uses_tls:
            options["--tls-cert"], options["--tls-key"] = self._locate_certificate_and_key(voter)
        return options

    def _list_client_and_follower_steps(self, first_host: str) -> Iterator[str]:
        follower_files = {"--tls-ca": self._ca_file} if self.uses_tls else {}
        token_file = self._shared_files.get("--auth-token-file")
        variables = {
            "RINGRIFT_API": ",".join(voter.address for voter in self._voters),
            "RINGRIFT_TLS_CA": follower_files.get("--tls-ca"),
            "RINGRIFT_AUTH_TOKEN_FILE": token_file,
        }
        assignments = " ".join(f"{name}={_quote(value)}" for name, value in variables.items() if value)
        commands = [f"export {assignments}", "ringrift-node status"]
        if self.uses_tokens:
            follower_files["--join-token-file"] = JOIN_TOKEN_FILE
            options = {"--scope": "join", "--expires-s": "1d", "--out": JOIN_TOKEN_FILE}
            commands.append(_format_command("cluster tokens add followers", options))
        condition = " with the root token in RINGRIFT_AUTH_TOKEN" if self.uses_tokens and not token_file else ""
        yield from _format_step(f"On {first_host}, in another terminal{condition}", *commands)
        if follower_files:
            yield f"  Copy from {first_host} to each follower: {_quote_all(list(follower_files.values()))}"
        follower_options = {"--cluster": ",".join(self.error.settings.cluster), **follower_files}
        yield from _format_step("On each follower", _format_command("serve", follower_options))


def _format_step(place: str, *commands: str) -> list[str]:
    return [f"  {place}:", *(f"    {command}" for command in commands)]


def _group_hosts(texts_of_hosts: Sequence[tuple[str, str]]) -> list[tuple[str, str]]:
    """Merge the pairs that have the same text, and list their hosts as `a, b and c`."""
    hosts_by_text: dict[str, list[str]] = {}
    for host, text in texts_of_hosts:
        hosts_by_text.setdefault(text, []).append(host)
    return [
        (" and ".join(filter(None, [", ".join(hosts[:-1]), hosts[-1]])), text) for text, hosts in hosts_by_text.items()
    ]


def _format_command(name: str, options: Options) -> str:
    words = [
        option if value is True else f"{option} {_quote(value)}"
        for option, value in options.items()
        if value is not False
    ]
    return " ".join(["ringrift-node", name, *words])


def _quote_all(values: Sequence[object]) -> str:
    return " ".join(map(_quote, values))


def _quote(value: object) -> str:
    """Quote a value for the shell, which may still expand the `~` of a path."""
    text = str(value)
    if isinstance(value, Path) and text.startswith("~/"):
        return f"~/{shlex.quote(text.removeprefix('~/'))}"
    return shlex.quote(text)
