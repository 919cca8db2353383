"""The settings host/NAME and machine/NAME, which describe one SSH host or one machine of the inventory."""

from __future__ import annotations

from typing import Annotated, Literal

from msgspec import UNSET, Meta, Struct, UnsetType

from statemachine.feature_levels import MACHINE_DETAILS, PRICE_HISTORY, TERMINATION_CONSENT
from statemachine.quantities import SIZE_IN_GB
from statemachine.types import Count, Id, Natural, Short, Text
from statemachine.versioned_structs import SinceLevel

#: An amount of money as a decimal number, because the state contains no floats.
Price = Annotated[str, Meta(pattern=r"^[0-9]{1,7}(\.[0-9]{1,8})?$")]


class Host(Struct, frozen=True, forbid_unknown_fields=True):
    """A machine that has only an SSH server. It appears as a node named after the setting, managed by its gateway."""

    #: The node that connects to this host.
    gateway: Id
    #: The host name or IP address of the SSH server.
    address: Annotated[str, Meta(min_length=1, max_length=256)]
    #: The user to log in as.
    user: Annotated[str, Meta(min_length=1, max_length=64)]
    #: The port of the SSH server.
    port: Annotated[int, Meta(ge=1, le=65_535)] = 22
    #: The host's public key, as in "ssh-ed25519 AAAA...". If empty, the gateway's known_hosts file is used.
    host_key: Text = ""
    #: The path of the private key on the gateway. If empty, the key from the gateway's configuration is used.
    key_file: Short = ""
    #: Number of CPU slots to offer. Default: one per core.
    slots: Annotated[int, Meta(ge=0, le=1024)] | None = None
    #: Labels in addition to `ssh`, which every SSH host has.
    labels: Annotated[tuple[Short, ...], Meta(max_length=31)] = ()
    #: The Python interpreter on the host, version 3.8 or newer.
    python: Annotated[str, Meta(min_length=1, max_length=256)] = "python3"
    #: The directory for jobs and inputs on the host. A subdirectory is created for this cluster.
    root: Annotated[str, Meta(min_length=1, max_length=256)] = "~/.ringrift"
    #: If false, the host leaves the cluster and its jobs are stopped gracefully.
    enabled: bool = True


#: The prefix of the name of every machine that the autoscaler launches, which is also the ID of its node.
RENTED_NAME_PREFIX = "rented-"


class Rented(Struct, frozen=True, forbid_unknown_fields=True):
    """The autoscaler's record of a machine that it rents."""

    #: The provider's name for the machine type.
    type: Short
    #: The hourly price in cents, rounded up.
    cents: Natural = 0
    #: When the autoscaler decided to rent the machine, on the cluster clock.
    since_ms: Natural = 0
    #: Why the machine is being terminated. Empty while it is still needed.
    ending: Text = ""
    #: The exact hourly price in currency units, if it is not a whole number of cents.
    price_per_hour: Annotated[Price | UnsetType, SinceLevel(PRICE_HISTORY)] = UNSET
    #: Who asked for the termination.
    ended_by: Annotated[Literal["autoscaler", "operator"] | UnsetType, SinceLevel(TERMINATION_CONSENT)] = UNSET
    #: Whether the operator has accepted the loss of the files that exist only on the machine, while its node is dead.
    may_lose_files: Annotated[bool | UnsetType, SinceLevel(TERMINATION_CONSENT)] = UNSET


class Machine(Struct, frozen=True, forbid_unknown_fields=True):
    """An inventory entry for a machine that runs or should run a node. The entry's name is the node ID."""

    #: The address of the machine's SSH server. Empty if the machine is not accessed over SSH.
    address: Short = ""
    #: The port of the SSH server.
    port: Annotated[int, Meta(ge=1, le=65_535)] = 22
    #: A fallback address, such as a VPN address, used if `address` does not respond.
    other_address: Short = ""
    #: The user to log in as.
    user: Short = ""
    #: SSH jump hosts, in the format of `ssh -J`.
    jump: Annotated[Short | UnsetType, SinceLevel(MACHINE_DETAILS)] = UNSET
    #: The directory on the machine that contains the node's directory. If unset, the default is used.
    folder: Annotated[Short | UnsetType, SinceLevel(MACHINE_DETAILS)] = UNSET
    #: The path of the private key on the operator's machine.
    key_file: Short = ""
    #: The public key that the SSH server must present. If empty, the operator's known_hosts file is used.
    host_key: Text = ""
    #: The machine's purpose, as named in the imported hosts file.
    role: Short = ""
    #: `ready`, or the reason that the machine is not used, such as offline, retired or maintenance.
    status: Short = "ready"
    #: If false, no node is expected to run on the machine.
    takes_part: bool = True
    #: Number of CPU cores.
    cpus: Natural = 0
    #: Size of the main memory.
    memory_gb: Annotated[Natural, SIZE_IN_GB] = 0
    #: The GPU model.
    gpu: Short = ""
    #: Size of the GPU memory.
    gpu_memory_gb: Annotated[Natural, SIZE_IN_GB] = 0
    #: The cloud provider.
    provider: Short = ""
    #: The machine's ID at its provider.
    provider_id: Short = ""
    #: The provider's region.
    region: Short = ""
    #: A free-form comment.
    note: Text = ""
    #: The file that this entry was imported from. Importing the file again removes entries that it no longer lists.
    source: Short = ""
    #: Set if the autoscaler launched the machine and may terminate it.
    rented: Rented | None = None
    #: The hourly cost in cents, including electricity. Null if unknown.
    cents: Annotated[Count | None, SinceLevel(MACHINE_DETAILS)] = None
    #: The hourly cost in currency units, such as 0.384, as an alternative to `cents`. A price that is a whole number of
    #: cents is stored in `cents` instead.
    price_per_hour: Annotated[Price | UnsetType, SinceLevel(PRICE_HISTORY)] = UNSET
