"""The settings of one node, and where they come from: flags, then the environment, then a TOML file."""

from __future__ import annotations

import os
import re
import shlex
import string
import unicodedata
from collections.abc import Mapping
from enum import StrEnum
from pathlib import Path
from typing import Annotated, Any

from pydantic import (
    AfterValidator,
    AliasChoices,
    AliasGenerator,
    BeforeValidator,
    ByteSize,
    Field,
    SecretStr,
    ValidationError,
    field_validator,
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
from executors.machine.owner_hours import OwnerHours
from executors.storage.disk_errors import trouble_with
from executors.text import files as text_files
from executors.text import numbers
from ringrift_cluster.compat.variables import OTHER_VARIABLES
from ringrift_cluster.config.members import NODE_ID, SettingsError
from ringrift_cluster.security.secret_text import clean_secret, clean_token
from statemachine.schema.artifacts import STORE

#: a node may have this many labels of this length; the log takes one more, which names its object store
MAX_LABELS, MAX_LABEL_CHARS = 31, 256
#: `host` or `host:port`, an IPv6 address in brackets
_SERVER_NAME = re.compile(r"(?:\[[0-9A-Fa-f:.]+\]|[^\s\[\]:/@*]+)(?::\d{1,5})?")
#: under this name the values of the file travel among the flags
_FILE = "_file"

#: variables for the commands that a person types in a shell, by the setting that a node takes from them when nothing
#: else names it
SHELL_VARIABLES = {
    "auth_token": "RINGRIFT_AUTH_TOKEN",
    "auth_token_file": "RINGRIFT_AUTH_TOKEN_FILE",
    "tls_ca": "RINGRIFT_TLS_CA",
}
#: settings whose value may also be in a file that `..._file` names
SECRETS = ("auth_token", "join_token", "cluster_secret")


class Role(StrEnum):
    AUTO = "auto"
    VOTER = "voter"
    FOLLOWER = "follower"


class Network(StrEnum):
    """Raft timing presets."""

    #: one site: elections after 0.5 to 1 s of silence
    FAST = "fast"
    #: several sites or busy machines: 1.5 to 3 s
    WIDE = "wide"


def absolute_path(path: Path) -> Path:
    """The path from the root on, since jobs run in other directories. Raises ValueError."""
    if "\0" in str(path):
        raise ValueError("no path has a null character")
    try:
        return path.expanduser().absolute()
    except RuntimeError as error:
        raise ValueError("this user has no home directory; give a path that begins with /") from error
    except OSError as error:
        raise ValueError(
            f"the current directory cannot be read ({error.strerror}); give a path that begins with /"
        ) from error


def size_text(size: Any) -> Any:
    """A size whose number is read as people write it; ByteSize takes 1,5GB for one byte. Raises ValueError."""
    if not isinstance(size, str):
        return size
    text = size.strip()
    number = text.removesuffix("/s").rstrip(string.ascii_letters)
    try:
        return f"{numbers.value(number):f}{text[len(number) :]}"
    except ValueError as error:
        raise ValueError(f"{size!r} {error}") from error


AbsolutePath = Annotated[Path, AfterValidator(absolute_path)]
#: a number of bytes as people write it, such as 500GB; msgspec encodes plain numbers only
Bytes = Annotated[ByteSize, BeforeValidator(size_text), AfterValidator(int)]


def _names(setting: str) -> AliasChoices:
    return AliasChoices(setting, f"RINGRIFT_{setting.upper()}", *OTHER_VARIABLES.get(setting, ()))


class Settings(BaseSettings):
    """What flags, environment and file say about this node, each value checked on its own.

    A field is a key of the file, a variable (RINGRIFT_DATA_DIR) and an option of `ringrift-node serve` (--data-dir),
    whose help is the description.
    """

    model_config = SettingsConfigDict(
        extra="forbid",
        populate_by_name=True,
        env_ignore_empty=True,
        frozen=True,
        alias_generator=AliasGenerator(validation_alias=_names),
    )

    cluster: Annotated[tuple[str, ...], NoDecode] = Field(
        (), description="The voters, the same on every node: [id=]host:port, separated by commas."
    )
    node_id: str | None = Field(
        None, description="This node's name; else its id in the list, or one made once and kept."
    )
    role: Role = Field(Role.AUTO, description="auto: a voter when the list names this node, else a follower.")
    port: int | None = Field(None, ge=1, le=65535, description="HTTP port; else the one in the list, or 8770.")
    raft_port: int | None = Field(None, ge=1, le=65535, description="Port between voters; else the HTTP port + 1.")
    bind: str = Field("127.0.0.1", min_length=1, description="Address to listen on; else 127.0.0.1.")
    advertise: str | None = Field(None, min_length=1, description="host[:port] under which others reach this node.")
    advertise_port: int | None = Field(None, ge=1, le=65535, description="Port under which others reach this node.")
    data_dir: AbsolutePath = Field(
        Path("~/.local/state/ringrift"),
        validate_default=True,
        description="Log, snapshots, jobs and files; one process at a time.",
    )
    log_level: str = Field("INFO", description="DEBUG, INFO, WARNING or ERROR.")
    cpu_slots: int | None = Field(
        None, ge=0, le=1024, description="Workload processes without a GPU; else one for each core."
    )
    gpus: str = Field("all", description="GPUs to offer: indexes or UUIDs as in nvidia-smi -L, or none; else all.")
    max_processes: int = Field(
        0,
        ge=0,
        le=65_536,
        description="Jobs at the same time, whatever they need; 0: twice the slots and GPUs, at least 32.",
    )
    starts_per_s: float = Field(50.0, gt=0.0, le=10_000.0, description="Jobs started in a second, at most.")
    reserve_cpus: int | None = Field(
        None,
        ge=0,
        le=1024,
        description="Cores that jobs may not use; else one on a voter with four or more, none elsewhere.",
    )
    available: str = Field(
        "", description="Hours in which this machine takes work, such as 20:00-08:00 or Sat Sun; else all."
    )
    notice_file: AbsolutePath | None = Field(
        None, description="File that appears when the provider is about to reclaim this machine."
    )
    notice_command: str = Field(
        "", description="Command that exits with 0 when the provider is about to reclaim this machine."
    )
    notice_url: str = Field("", description="URL that answers 200 when the provider is about to reclaim this machine.")
    notice_every_s: float = Field(
        5.0, ge=0.5, le=3600.0, description="Seconds between two checks of the file, command or URL."
    )
    notice_left_s: float | None = Field(
        None,
        gt=0.0,
        le=86_400.0,
        description="Seconds from a notice to the machine's end, where the provider does not say; 30 on Google Cloud.",
    )
    disk_floor_percent: float = Field(
        10.0,
        ge=0.0,
        le=90.0,
        description="The disk is low when less than this share and less than --disk-floor-gib are free.",
    )
    disk_floor_gib: float = Field(
        20.0, ge=0.0, le=1_000_000.0, description="Free GiB for the same check; see --disk-floor-percent."
    )
    labels: Annotated[tuple[str, ...], NoDecode] = Field(
        (), description="Words that work items can ask for, separated by commas."
    )
    store_bytes: Bytes = Field(
        ByteSize(0),
        validate_default=True,
        ge=0,
        le=2**60,
        description="Quota of the store of files, such as 500GB; else 0, which is none.",
    )
    transfer_bytes_per_s: Bytes = Field(
        ByteSize(0),
        validate_default=True,
        ge=0,
        le=2**40,
        description="Bandwidth of file transfers in each direction, such as 12MB; else no limit.",
    )
    object_store: str | None = Field(
        None,
        max_length=100,
        description="A bucket that holds files too: s3://BUCKET/PREFIX (needs ringrift-cluster[s3]).",
    )
    object_store_endpoint: str | None = Field(
        None, pattern=r"^https?://[^\s?#@]+$", description="Address of the object store, when it is not Amazon's."
    )
    object_store_region: str | None = Field(
        None, pattern=r"^[a-z0-9-]{1,64}$", description="Region of the bucket; else AWS_REGION, or us-east-1."
    )
    object_store_credentials_file: AbsolutePath | None = Field(
        None, description="File with credentials for the bucket, like ~/.aws/credentials; else AWS_... variables."
    )
    #: gets alarms as JSON when they begin and end; a secret, since those of chats have a key in them
    alert_url: SecretStr | None = None
    auth_token: SecretStr | None = None
    auth_token_file: AbsolutePath | None = Field(None, description="File with the token that is good for everything.")
    join_token: SecretStr | None = None
    join_token_file: AbsolutePath | None = Field(
        None, description="File with the join token that a follower exchanges for its own token, once."
    )
    cluster_secret: SecretStr | None = None
    cluster_secret_file: AbsolutePath | None = Field(None, description="File with the secret that voters share.")
    tls_cert: AbsolutePath | None = Field(None, description="This node's certificate (PEM); see `ringrift-node certs`.")
    tls_key: AbsolutePath | None = Field(None, description="Private key of the certificate (PEM).")
    tls_ca: AbsolutePath | None = Field(None, description="The cluster's authority (PEM); alone: a client only.")
    tls_transition: bool = Field(False, description="Accept plain text too, while the cluster moves to TLS.")
    insecure: bool = Field(False, description="Allow a bind beyond loopback without TLS or without tokens.")
    server_names: Annotated[tuple[str, ...], NoDecode] = Field(
        (),
        description="Names, such as a proxy's, under which a node without tokens is reached too.",
    )
    network: Network = Field(Network.FAST, description="fast: one site; wide: several.")
    stop_jobs: bool = Field(False, description="On SIGTERM stop jobs, or leave them for adoption.")
    stop_grace_s: float = Field(
        10.0, ge=0.0, le=3600.0, description="Seconds to hand over leadership and close connections."
    )
    fresh_within_s: float = Field(
        5.0, gt=0.0, le=3600.0, description="Oldest view that a follower's fresh reads show, in seconds."
    )
    snapshot_every_entries: int = Field(
        10_000, ge=100, le=10_000_000, description="Log entries between two snapshots of this node."
    )
    progress_every_s: float = Field(
        30.0, ge=0.2, le=3600.0, description="Seconds between two reports of a job's progress."
    )
    program_env_file: AbsolutePath | None = Field(
        None, description="File with the secrets that programs need, as lines NAME=value; only this node can read it."
    )
    ssh_key_file: AbsolutePath | None = Field(None, description="Private key for hosts without an agent.")
    ssh_known_hosts_file: AbsolutePath | None = Field(
        None, description="Public keys of hosts without an agent whose setting pins none."
    )
    ssh_jobs: int = Field(0, ge=0, le=100_000, description="Jobs on all hosts without an agent together; 0: no limit.")
    ssh_transfers: int = Field(
        4, ge=1, le=256, description="Files sent to and fetched from hosts without an agent at a time."
    )
    exit_with_parent: int = Field(
        0,
        ge=0,
        description="Stop jobs and exit when this process, which started the node, is gone; 0: never.",
    )
    min_nodes: int | None = Field(None, ge=0, le=10_000, description="While this node leads: autoscaling's min_nodes.")
    max_nodes: int | None = Field(None, ge=0, le=10_000, description="While this node leads: autoscaling's max_nodes.")
    autoscale_dry_run: bool | None = Field(
        None, description="While this node leads: autoscaling says what it would do, and does nothing."
    )
    fail_on_subscription_failure: bool = Field(False, description="Accepted for old unit files.")

    @field_validator("cluster", mode="before")
    @classmethod
    def _voters(cls, value: object) -> object:
        """Split one text or several at blanks, commas and semicolons."""
        texts = [value] if isinstance(value, str) else value
        if not isinstance(texts, list | tuple) or not all(isinstance(text, str) for text in texts):
            return value
        # Full-width colons and commas are made plain ones.
        joined = re.sub(r"\s*=\s*", "=", unicodedata.normalize("NFKC", " ".join(texts)))
        return tuple(voter for voter in re.split(r"[,;\s]+", joined) if voter)

    @field_validator("labels", "server_names", mode="before")
    @classmethod
    def _split(cls, value: object) -> object:
        return tuple(p for p in re.split(r"[,\s]+", value) if p) if isinstance(value, str) else value

    @field_validator("gpus", mode="before")
    @classmethod
    def _gpus(cls, value: object) -> str:
        text = ",".join(map(str, value)) if isinstance(value, list) else value
        if not isinstance(text, str):  # a bare number could be a count or an index
            raise ValueError('it must be a list of indexes or UUIDs such as [0, 1], "all" or "none"')
        gpu_grant.parse_setting(text)
        return text

    @field_validator("labels")
    @classmethod
    def _labels(cls, value: tuple[str, ...]) -> tuple[str, ...]:
        for label in value:
            if label.startswith(STORE):
                raise ValueError(f"{label!r} is for nodes with an object store; give --object-store")
            if len(label) > MAX_LABEL_CHARS:
                raise ValueError(
                    f"{label[:20]!r}... has {len(label)} characters, a label has {MAX_LABEL_CHARS} at most"
                )
        if len(value) > MAX_LABELS:
            raise ValueError(f"a node has {MAX_LABELS} labels at most, these are {len(value)}")
        return value

    @field_validator("server_names")
    @classmethod
    def _server_names(cls, value: tuple[str, ...]) -> tuple[str, ...]:
        for name in value:
            if not _SERVER_NAME.fullmatch(name):
                raise ValueError(f"{name!r} is no name; write it without http:// and path, such as ringrift.example")
        return value

    @field_validator("auth_token", "join_token", mode="before")
    @classmethod
    def _token(cls, value: object) -> object:
        return clean_token(value) if isinstance(value, str) and value else value

    @field_validator("cluster_secret", mode="before")
    @classmethod
    def _secret(cls, value: object) -> object:
        return clean_secret(value) if isinstance(value, str) and value else value

    @field_validator("alert_url", mode="after")
    @classmethod
    def _alert_url(cls, value: SecretStr | None) -> SecretStr | None:
        if value is not None and not re.match(r"https?://[^/\s]", value.get_secret_value()):
            raise ValueError("it must begin with http:// or https:// and a host")
        return value

    @field_validator("object_store")
    @classmethod
    def _object_store(cls, value: str | None) -> str | None:
        if value is not None:
            object_store.parse(value)
        return value

    @field_validator("log_level")
    @classmethod
    def _level(cls, value: str) -> str:
        level = value.upper()
        if level not in ("DEBUG", "INFO", "WARNING", "ERROR"):
            raise ValueError("must be DEBUG, INFO, WARNING or ERROR")
        return level

    @field_validator("node_id")
    @classmethod
    def _node_id(cls, value: str | None) -> str | None:
        if value is not None and not NODE_ID.match(value):
            raise ValueError("must start with a letter or digit and hold only letters, digits and ._:@/+-")
        return value

    @field_validator("available")
    @classmethod
    def _available(cls, value: str) -> str:
        if value.strip():
            OwnerHours(value)
        return value.strip()

    @field_validator("notice_command")
    @classmethod
    def _notice_command(cls, value: str) -> str:
        try:
            shlex.split(value)
        except ValueError as error:
            raise ValueError(f"it is no command ({error})") from error
        return value

    @field_validator("notice_url")
    @classmethod
    def _notice_url(cls, value: str) -> str:
        if value and not re.match(r"https?://[^/\s]", value):
            raise ValueError("it must begin with http:// or https:// and a host")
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
        """Flags win over the environment, and that over the file."""
        flags = dict(init_settings())
        file = dict(flags.pop(_FILE, {}))
        if isinstance(env_settings, EnvSettingsSource):
            variables = _of_nodes(env_settings.env_vars)
            for secret in SECRETS:
                _leave_strongest(secret, flags, variables, file)
            env_settings.env_vars = variables
        return (
            InitSettingsSource(settings_cls, init_kwargs=flags),
            env_settings,
            InitSettingsSource(settings_cls, init_kwargs=file),
        )


def _of_nodes(variables: Mapping[str, str | None]) -> dict[str, str | None]:
    """The variables, named in lower case, that are a node's own.

    PORT, ROLE and the like, without RINGRIFT_, belong to other programs, and some with it to the person in the shell.
    """
    persons = {name.lower() for name in SHELL_VARIABLES.values()}
    return {name: value for name, value in variables.items() if name.startswith("ringrift_") and name not in persons}


def _leave_strongest(
    secret: str, flags: Mapping[str, Any], variables: dict[str, str | None], file: dict[str, Any]
) -> None:
    """Drop a secret, and the file that has it, from sources that are weaker than one which names either."""
    settings = (secret, f"{secret}_file")
    names = [str(name).lower() for setting in settings for name in _names(setting).choices]
    named = any(setting in flags for setting in settings)
    if named:
        for name in names:
            variables.pop(name, None)
    if named or any(name in variables for name in names):
        for setting in settings:
            file.pop(setting, None)


def names_of_variables() -> frozenset[str]:
    """Every variable that says a setting of a node."""
    return frozenset(
        name for field in Settings.model_fields for name in map(str, _names(field).choices) if name.isupper()
    )


def load(flags: Mapping[str, Any], config: Path | None = None) -> Settings:
    """Read the sources in order. A flag that is None was not given.

    Raises SettingsError naming the source, the key and what is wrong with it.
    """
    path = config or (Path(p) if (p := os.environ.get("RINGRIFT_CONFIG")) else None)
    file: dict[str, Any] = {}
    if path is not None:
        try:
            file = text_files.parse_toml(text_files.read(absolute_path(path)))
        except OSError as error:
            raise SettingsError(
                f"The settings file {path} cannot be read ({trouble_with(path, error)});"
                " check --config or RINGRIFT_CONFIG."
            ) from error
        except text_files.BadText as error:
            raise SettingsError(f"The settings file {path} is not valid TOML: {error}.") from error
        except ValueError as error:
            raise SettingsError(f"The settings file {path} cannot be found: {error}.") from error
        for key in file:
            if key not in Settings.model_fields:
                raise SettingsError(
                    f"The settings file {path} has the key {key!r}, which no setting is called;"
                    f" settings are {', '.join(sorted(Settings.model_fields))}."
                )
    try:
        given = {key: value for key, value in flags.items() if value is not None}
        return Settings(**{**given, _FILE: file})
    except ValidationError as error:
        first = error.errors()[0]
        name = str(first["loc"][0]) if first["loc"] else "a setting"
        reason = first["msg"].removeprefix("Value error, ")
        given_value = str(first["input"]) if isinstance(first["input"], Path) else first["input"]
        shown = "" if _is_secret(name) else f" {given_value!r}"
        raise SettingsError(f"{name}{shown} is not usable: {_lower(reason)}.") from error


def _is_secret(name: str) -> bool:
    return any(word in name.lower() for word in ("token", "secret", "alert_url"))


def _lower(sentence: str) -> str:
    return sentence[:1].lower() + sentence[1:]
