"""Defines a node's settings and their sources: flags, the environment and a TOML file, in that order of precedence."""

from __future__ import annotations

import re
import shlex
import unicodedata
from collections.abc import Mapping
from enum import StrEnum
from pathlib import Path
from typing import Annotated, Any, Self

from pydantic import (
    AliasChoices,
    AliasGenerator,
    Field,
    ModelWrapValidatorHandler,
    SecretStr,
    field_validator,
    model_validator,
)
from pydantic_settings import (
    BaseSettings,
    EnvSettingsSource,
    InitSettingsSource,
    NoDecode,
    PydanticBaseSettingsSource,
    SettingsConfigDict,
)

from executors.agent.artifacts import object_store
from executors.machine.gpu import grant as gpu_grant
from executors.machine.owner_hours import AvailabilitySchedule
from executors.text import units
from ringrift_cluster.compat.variables import VARIABLE_ALIASES
from ringrift_cluster.config.members import NODE_ID
from ringrift_cluster.config.setting_values import AbsolutePath, BytesPerSecond, Gibibytes, LargeSize, Seconds, Time
from ringrift_cluster.protocol.unit_fields import find_quantity
from ringrift_cluster.security.secret_text import clean_secret, clean_token
from statemachine.quantities import Quantity
from statemachine.schema.artifacts import STORE
from statemachine.work.gang_members import NETWORK_LABEL

#: Maximum number and length of a node's labels. The cluster state allows one more label, for the object store.
MAX_LABELS, MAX_LABEL_CHARS = 31, 256
#: Matches `host` or `host:port`. An IPv6 address must be in brackets.
_SERVER_NAME = re.compile(r"(?:\[[0-9A-Fa-f:.]+\]|[^\s\[\]:/@*]+)(?::\d{1,5})?")
#: Keyword under which the values from the settings file are passed to `Settings` together with the flags.
FILE_VALUES = "_file"

#: Environment variables of the CLI, keyed by the node setting that falls back to them if no other source sets it.
SHELL_VARIABLES = {
    "auth_token": "RINGRIFT_AUTH_TOKEN",
    "auth_token_file": "RINGRIFT_AUTH_TOKEN_FILE",
    "tls_ca": "RINGRIFT_TLS_CA",
}
#: Settings whose value can also be read from a file, specified by the matching `..._file` setting.
SECRETS = ("auth_token", "join", "join_token", "cluster_secret")


class Role(StrEnum):
    AUTO = "auto"
    VOTER = "voter"
    FOLLOWER = "follower"


class RaftTimingPreset(StrEnum):
    """Raft timing presets."""

    #: For a single site: an election starts after 0.5 to 1 s without contact with the leader.
    FAST = "fast"
    #: For multiple sites or heavily loaded machines: an election starts after 1.5 to 3 s.
    WIDE = "wide"


def _build_setting_aliases(setting: str) -> AliasChoices:
    return AliasChoices(setting, f"RINGRIFT_{setting.upper()}", *VARIABLE_ALIASES.get(setting, ()))


class Settings(BaseSettings):
    """A node's settings from flags, the environment and the settings file, with each value validated individually.

    Each field is a key in the file, an environment variable (RINGRIFT_DATA_DIR) and an option of `ringrift-node serve`
    (--data-dir). The field's description is the help text of the option.
    """

    model_config = SettingsConfigDict(
        extra="forbid",
        populate_by_name=True,
        env_ignore_empty=True,
        frozen=True,
        alias_generator=AliasGenerator(validation_alias=_build_setting_aliases),
    )

    cluster: Annotated[tuple[str, ...], NoDecode] = Field(
        (),
        description="Comma-separated list of voters, as [id=]host:port. Use the same list on every node. "
        "Default: only this node.",
    )
    node_id: str | None = Field(
        None, description="ID of this node. Default: its ID in --cluster, or an ID generated at the first start."
    )
    role: Role = Field(
        Role.AUTO, description="Role of this node. auto: a voter if --cluster lists this node, otherwise a follower."
    )
    port: int | None = Field(
        None,
        ge=0,
        le=65535,
        description="HTTP port. 0: any free port, on a follower. Default: the port in --cluster, "
        "0 on an ephemeral node, or 8770.",
    )
    raft_port: int | None = Field(
        None, ge=1, le=65535, description="Port for Raft traffic between voters. Default: the HTTP port + 1."
    )
    bind: str = Field(
        "127.0.0.1",
        min_length=1,
        description="Address to listen on. Default: 127.0.0.1, or all addresses on a voter that creates or receives "
        "the voter join value.",
    )
    advertise: str | None = Field(
        None, min_length=1, description="Address that other nodes use to reach this node, as host[:port]."
    )
    advertise_port: int | None = Field(
        None, ge=1, le=65535, description="Port that other nodes use to reach this node."
    )
    data_dir: AbsolutePath = Field(
        Path("~/.local/state/ringrift"),
        validate_default=True,
        description="Directory for the Raft log, snapshots, jobs and artifacts. Each node needs its own. "
        "An ephemeral node chooses its own by default.",
    )
    ephemeral: bool = Field(
        False,
        description="Run a follower whose disk may disappear, as in a container. On SIGTERM or SIGUSR1 it stops its "
        "jobs, uploads its files and leaves the cluster.",
    )
    handover_s: Seconds = Field(
        25.0,
        ge=2.0,
        le=86_400.0,
        description="Seconds within which an ephemeral node exits after a signal. Its jobs get half of this time. "
        "Default: 25.",
    )
    ends_at: Time | None = Field(
        None,
        description="Time limit of an ephemeral node, in ISO 8601 or Unix seconds. The node exits before this time.",
    )
    exit_when_idle: Seconds = Field(
        0.0,
        ge=0.0,
        le=10**9,
        description="Time without a job after which an ephemeral node leaves, such as 10m. Default: 0 (never).",
    )
    log_level: str = Field("INFO", description="Log level: DEBUG, INFO, WARNING or ERROR.")
    cpu_slots: int | None = Field(
        None, ge=0, le=1024, description="Maximum number of concurrent CPU-only jobs. Default: one per core."
    )
    ram_bytes: LargeSize = Field(
        0,
        ge=0,
        le=2**60,
        description="Most memory that jobs may reserve, such as 32GiB. Default: 0 (that of the machine or container).",
    )
    gpus: str = Field(
        "all", description="GPUs that jobs may use: indexes or UUIDs from nvidia-smi -L, or none. Default: all."
    )
    max_processes: int = Field(
        0,
        ge=0,
        le=65_536,
        description="Maximum number of concurrent jobs of any kind. 0: twice the number of CPU slots and GPUs, "
        "but at least 32.",
    )
    starts_per_s: float = Field(1000.0, gt=0.0, le=10_000.0, description="Maximum number of jobs started per second.")
    reserve_cpus: int | None = Field(
        None,
        ge=0,
        le=1024,
        description="Number of cores that jobs may not use. Default: 1 on a voter with 4 or more cores, otherwise 0.",
    )
    available: str = Field(
        "", description="Hours during which this node runs jobs, such as 20:00-08:00 or Sat Sun. Default: always."
    )
    notice_file: AbsolutePath | None = Field(
        None, description="File that appears when the provider is about to reclaim this machine."
    )
    notice_command: str = Field(
        "", description="Command that exits with 0 when the provider is about to reclaim this machine."
    )
    notice_url: str = Field("", description="URL that returns 200 when the provider is about to reclaim this machine.")
    notice_every_s: Seconds = Field(
        5.0, ge=0.5, le=3600.0, description="Seconds between checks for a preemption notice (file, command or URL)."
    )
    notice_left_s: Seconds | None = Field(
        None,
        gt=0.0,
        le=86_400.0,
        description="Seconds from a preemption notice to termination, if the provider does not report it. "
        "Default: 30 on Google Cloud.",
    )
    disk_floor_percent: float = Field(
        10.0,
        ge=0.0,
        le=90.0,
        description="The disk counts as low when free space is below both this percentage and --disk-floor-gib.",
    )
    disk_floor_gib: Gibibytes = Field(
        20.0, ge=0.0, le=1_000_000.0, description="Low-disk threshold in GiB of free space; see --disk-floor-percent."
    )
    labels: Annotated[tuple[str, ...], NoDecode] = Field(
        (), description="Comma-separated node labels that work items can require."
    )
    gang_network: str = Field(
        "",
        description="Name of this node's private network, for jobs that need several nodes. Nodes with the same "
        "network name must reach each other on every port. Only nodes with a network name run such jobs, whose "
        "traffic is not authenticated or encrypted.",
    )
    gang_interface: str = Field("", description="Network interface of --gang-network, such as eth0.")
    store_bytes: LargeSize = Field(
        0,
        ge=0,
        le=2**60,
        description="Size limit of the local artifact store, such as 500GB. Default: 0 (unlimited).",
    )
    transfer_bytes_per_s: BytesPerSecond = Field(
        0,
        ge=0,
        le=2**40,
        description="Bandwidth limit per second for artifact transfers in each direction, such as 12MB. "
        "Default: unlimited.",
    )
    object_store: str | None = Field(
        None,
        max_length=100,
        description="Bucket that also stores artifacts, as s3://BUCKET/PREFIX. Requires the s3 extra.",
    )
    object_store_endpoint: str | None = Field(
        None, pattern=r"^https?://[^\s?#@]+$", description="Endpoint URL of the object store, if it is not Amazon S3."
    )
    object_store_region: str | None = Field(
        None, pattern=r"^[a-z0-9-]{1,64}$", description="Region of the bucket. Default: AWS_REGION, or us-east-1."
    )
    object_store_credentials_file: AbsolutePath | None = Field(
        None,
        description="Credentials file for the bucket, in the format of ~/.aws/credentials. Default: the AWS_... "
        "environment variables.",
    )
    #: URL of a webhook that receives JSON when alerts fire and resolve. The URL is treated as a secret, since chat
    #: webhook URLs contain a key.
    alert_url: SecretStr | None = None
    #: The cluster's root token. Setting it enables authentication.
    auth_token: SecretStr | None = None
    auth_token_file: AbsolutePath | None = Field(None, description="File that contains the cluster's root token.")
    #: A join value. The value from `nodes join-command` sets the voters, the CA, a join token and `ephemeral`. The
    #: voter join value sets the voters, the CA and the root token.
    join: SecretStr | None = None
    join_file: AbsolutePath | None = Field(
        None, description="File that contains the voter join value, or a follower's value from `nodes join-command`."
    )
    #: A join token, which a follower exchanges once for its own token.
    join_token: SecretStr | None = None
    join_token_file: AbsolutePath | None = Field(
        None, description="File that contains a join token, which a follower exchanges once for its own token."
    )
    #: The secret with which the voters authenticate each other.
    cluster_secret: SecretStr | None = None
    cluster_secret_file: AbsolutePath | None = Field(None, description="File that contains the voters' shared secret.")
    tls_cert: AbsolutePath | None = Field(None, description="This node's certificate (PEM); see `cluster certs`.")
    tls_key: AbsolutePath | None = Field(None, description="Private key of the certificate (PEM).")
    tls_ca: AbsolutePath | None = Field(
        None, description="The cluster's CA certificate (PEM). Without --tls-cert, only outgoing connections use TLS."
    )
    tls_transition: bool = Field(
        False, description="Also accept unencrypted connections while the cluster migrates to TLS."
    )
    insecure: bool = Field(
        False, description="Allow listening on a non-loopback address without TLS or without tokens."
    )
    server_names: Annotated[tuple[str, ...], NoDecode] = Field(
        (),
        description="Additional host names, such as a proxy's, that are accepted when the node requires no tokens.",
    )
    network: RaftTimingPreset = Field(
        RaftTimingPreset.FAST, description="Raft timing preset: fast for one site, wide for multiple sites."
    )
    stop_jobs: bool = Field(
        False,
        description="Stop jobs on SIGTERM or Ctrl-C, as a local node does. With --cluster, they keep running by "
        "default, and the node reattaches after a restart.",
    )
    stop_grace_s: Seconds = Field(
        10.0, ge=0.0, le=3600.0, description="Seconds allowed at shutdown to transfer leadership and close connections."
    )
    fresh_within_s: Seconds = Field(
        5.0, gt=0.0, le=3600.0, description="Maximum staleness, in seconds, of a `fresh` read served by a follower."
    )
    snapshot_every_entries: int = Field(
        10_000, ge=100, le=10_000_000, description="Number of Raft log entries between snapshots on this node."
    )
    progress_every_s: Seconds = Field(
        30.0,
        ge=0.2,
        le=3600.0,
        description="Seconds between progress reports of a running job. Default: 30, or 2 on a local node.",
    )
    program_env_file: AbsolutePath | None = Field(
        None,
        description="File of NAME=value lines with secrets to pass to jobs. Must be readable only by the node's user.",
    )
    ssh_key_file: AbsolutePath | None = Field(None, description="Private key for connecting to SSH hosts.")
    ssh_known_hosts_file: AbsolutePath | None = Field(
        None, description="known_hosts file for SSH hosts whose setting does not pin a host key."
    )
    ssh_jobs: int = Field(
        0, ge=0, le=100_000, description="Maximum number of concurrent jobs across all SSH hosts. 0: no limit."
    )
    ssh_transfers: int = Field(
        4, ge=1, le=256, description="Maximum number of concurrent file transfers to and from SSH hosts."
    )
    exit_with_parent: int = Field(
        0,
        ge=0,
        description="Stop jobs and exit when the parent process with this PID exits. 0: disabled.",
    )
    min_nodes: int | None = Field(
        None, ge=0, le=10_000, description="Override the autoscaler's min_nodes while this node is the leader."
    )
    max_nodes: int | None = Field(
        None, ge=0, le=10_000, description="Override the autoscaler's max_nodes while this node is the leader."
    )
    autoscale_dry_run: bool | None = Field(
        None, description="While this node is the leader, report autoscaling decisions without executing them."
    )
    fail_on_subscription_failure: bool = Field(
        False, description="Has no effect. Accepted for compatibility with old unit files."
    )

    _unit_mistakes: dict[str, str] = {}

    @property
    def unit_mistakes(self) -> Mapping[str, str]:
        """The error for each duration or size that has an ambiguous unit, or is a number outside its range."""
        return self._unit_mistakes

    @model_validator(mode="wrap")
    @classmethod
    def _record_unit_mistakes(cls, written: Any, validate: ModelWrapValidatorHandler[Self]) -> Self:
        settings = validate(written)
        for name, value in written.items():
            if value is not None and (quantity := find_node_quantity(name)):
                try:
                    units.parse_quantity(value, quantity)
                except ValueError as error:
                    settings._unit_mistakes[name] = f"{name} is {value!r}: {error}"
        return settings

    @field_validator("cluster", mode="before")
    @classmethod
    def _split_voter_list(cls, value: object) -> object:
        """Split a string, or a list of strings, at whitespace, commas and semicolons."""
        texts = [value] if isinstance(value, str) else value
        if not isinstance(texts, list | tuple) or not all(isinstance(text, str) for text in texts):
            return value
        # NFKC converts full-width colons and commas to ASCII.
        joined = re.sub(r"\s*=\s*", "=", unicodedata.normalize("NFKC", " ".join(texts)))
        return tuple(voter for voter in re.split(r"[,;\s]+", joined) if voter)

    @field_validator("labels", "server_names", mode="before")
    @classmethod
    def _split_list_value(cls, value: object) -> object:
        return tuple(p for p in re.split(r"[,\s]+", value) if p) if isinstance(value, str) else value

    @field_validator("gpus", mode="before")
    @classmethod
    def _validate_gpus(cls, value: object) -> str:
        text = ",".join(map(str, value)) if isinstance(value, list) else value
        if not isinstance(text, str):  # A bare number is ambiguous: it could be a count or an index.
            raise ValueError('expected a list of indexes or UUIDs such as [0, 1], "all" or "none"')
        gpu_grant.parse_gpus_setting(text)
        return text

    @field_validator("labels")
    @classmethod
    def _validate_labels(cls, value: tuple[str, ...]) -> tuple[str, ...]:
        for label in value:
            if label.startswith(STORE):
                raise ValueError(f"the label {label!r} is reserved for nodes with an object store; use --object-store")
            if label.startswith(NETWORK_LABEL):
                raise ValueError(f"the label {label!r} is reserved for nodes that join gangs; use --gang-network")
            if len(label) > MAX_LABEL_CHARS:
                raise ValueError(
                    f"the label {label[:20]!r}... has {len(label)} characters; the maximum is {MAX_LABEL_CHARS}"
                )
        if len(value) > MAX_LABELS:
            raise ValueError(f"a node can have at most {MAX_LABELS} labels, got {len(value)}")
        return value

    @field_validator("gang_network", "gang_interface")
    @classmethod
    def _validate_network_or_interface_name(cls, value: str) -> str:
        if not re.fullmatch(r"[A-Za-z0-9._:@-]{0,64}", value.strip()):
            raise ValueError("must be one name of at most 64 letters, digits and ._:@-")
        return value.strip()

    @field_validator("server_names")
    @classmethod
    def _validate_server_names(cls, value: tuple[str, ...]) -> tuple[str, ...]:
        for name in value:
            if not _SERVER_NAME.fullmatch(name):
                raise ValueError(f"{name!r} is not a host name; omit http:// and the path, as in ringrift.example")
        return value

    @field_validator("auth_token", "join_token", mode="before")
    @classmethod
    def _clean_token_value(cls, value: object) -> object:
        return clean_token(value) if isinstance(value, str) and value else value

    @field_validator("cluster_secret", mode="before")
    @classmethod
    def _clean_secret_value(cls, value: object) -> object:
        return clean_secret(value) if isinstance(value, str) and value else value

    @field_validator("alert_url", mode="after")
    @classmethod
    def _validate_alert_url(cls, value: SecretStr | None) -> SecretStr | None:
        if value is not None and not re.match(r"https?://[^/\s]", value.get_secret_value()):
            raise ValueError("expected a URL that starts with http:// or https://, followed by a host")
        return value

    @field_validator("object_store")
    @classmethod
    def _validate_object_store(cls, value: str | None) -> str | None:
        if value is not None:
            object_store.parse_bucket_url(value)
        return value

    @field_validator("log_level")
    @classmethod
    def _validate_log_level(cls, value: str) -> str:
        level = value.upper()
        if level not in ("DEBUG", "INFO", "WARNING", "ERROR"):
            raise ValueError("must be DEBUG, INFO, WARNING or ERROR")
        return level

    @field_validator("node_id")
    @classmethod
    def _validate_node_id(cls, value: str | None) -> str | None:
        if value is not None and not NODE_ID.match(value):
            raise ValueError("must start with a letter or digit and contain only letters, digits and ._:@/+-")
        return value

    @field_validator("available")
    @classmethod
    def _validate_availability_schedule(cls, value: str) -> str:
        if value.strip():
            AvailabilitySchedule(value)
        return value.strip()

    @field_validator("notice_command")
    @classmethod
    def _validate_preemption_notice_command(cls, value: str) -> str:
        try:
            shlex.split(value)
        except ValueError as error:
            raise ValueError(f"cannot parse the command ({error})") from error
        return value

    @field_validator("notice_url")
    @classmethod
    def _validate_preemption_notice_url(cls, value: str) -> str:
        if value and not re.match(r"https?://[^/\s]", value):
            raise ValueError("expected a URL that starts with http:// or https://, followed by a host")
        return value

    @classmethod
    def settings_customise_sources(
        cls,
        settings_cls: type[BaseSettings],
        init_settings: PydanticBaseSettingsSource,
        env_settings: PydanticBaseSettingsSource,
        dotenv_settings: PydanticBaseSettingsSource,
        file_secret_settings: PydanticBaseSettingsSource,
    ) -> tuple[PydanticBaseSettingsSource, ...]:
        """Order the sources by precedence: flags, then the environment, then the settings file."""
        flags = dict(init_settings())
        file = dict(flags.pop(FILE_VALUES, {}))
        if isinstance(env_settings, EnvSettingsSource):
            variables = _select_node_environment_variables(env_settings.env_vars)
            for secret in SECRETS:
                _drop_overridden_secret(secret, flags, variables, file)
            env_settings.env_vars = variables
        return (
            InitSettingsSource(settings_cls, init_kwargs=flags),
            env_settings,
            InitSettingsSource(settings_cls, init_kwargs=file),
        )


def find_node_quantity(name: str) -> Quantity | None:
    """Return the unit and range of a node setting, or None if it is not a duration or a size."""
    field = Settings.model_fields.get(name)
    return field and find_quantity(field.rebuild_annotation())


def describe_node_quantity(settings: Settings, name: str) -> str:
    """Return the name and the amount of a duration or size, such as `handover_s: 25 s`, or "" for another setting."""
    quantity, number = find_node_quantity(name), getattr(settings, name)
    return f"{name}: {units.format_readable_quantity(number, quantity)}" if quantity and number is not None else ""


def _select_node_environment_variables(variables: Mapping[str, str | None]) -> dict[str, str | None]:
    """Return the environment variables that configure a node. Variable names are in lower case.

    Variables without the RINGRIFT_ prefix, such as PORT and ROLE, belong to other programs. Those in `SHELL_VARIABLES`
    belong to the CLI. Kubernetes sets variables such as RINGRIFT_PORT=tcp://10.96.0.5:8770 for each Service.
    """
    cli_variables = {name.lower() for name in SHELL_VARIABLES.values()}
    return {
        name: value
        for name, value in variables.items()
        if name.startswith("ringrift_")
        and name not in cli_variables
        and not (name.endswith("_port") and re.match(r"(tcp|udp|sctp)://", value or ""))
    }


def _drop_overridden_secret(
    secret: str, flags: Mapping[str, Any], variables: dict[str, str | None], file: dict[str, Any]
) -> None:
    """Keep a secret and its `..._file` setting only in the highest-precedence source that sets either of them."""
    settings = (secret, f"{secret}_file")
    names = [str(name).lower() for setting in settings for name in _build_setting_aliases(setting).choices]
    set_by_flag = any(setting in flags for setting in settings)
    if set_by_flag:
        for name in names:
            variables.pop(name, None)
    if set_by_flag or any(name in variables for name in names):
        for setting in settings:
            file.pop(setting, None)


def setting_variable_names() -> frozenset[str]:
    """Return the names of all environment variables that correspond to a node setting."""
    return frozenset(
        name
        for field in Settings.model_fields
        for name in map(str, _build_setting_aliases(field).choices)
        if name.isupper()
    )
