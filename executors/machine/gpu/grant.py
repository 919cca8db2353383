"""Restricts a node to the GPUs that both its `gpus` setting and CUDA_VISIBLE_DEVICES allow.

Both list devices by index, UUID, unique UUID prefix or MIG name. Listing a physical device selects all of its MIG
instances.

CUDA_VISIBLE_DEVICES is interpreted as CUDA does: the list ends at the first entry that matches no device, and devices
are numbered fastest first unless CUDA_DEVICE_ORDER is PCI_BUS_ID. The `gpus` setting uses nvidia-smi's indexes.
"""

from __future__ import annotations

import dataclasses
import logging
import os
import re
import subprocess
import sys
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass

from executors.machine.gpu.nvml import PLACEHOLDER_UUID, GpuScanner, GpuScanResult, create_placeholder_gpu
from statemachine.types import Gpu

log = logging.getLogger(__name__)

_INDEX = re.compile(r"\+?[0-9]{1,9}")
_UUID = re.compile(r"(?:GPU|MIG)-[\w/-]+", re.ASCII | re.IGNORECASE)
#: Values of the first CUDA_VISIBLE_DEVICES entry that users and Slurm set to hide all GPUs deliberately.
_HIDE_ALL_VALUES = frozenset({"", "-1", "none", "nodevfiles"})
#: A script that prints the device UUIDs in CUDA's order. It runs in a subprocess so that the node never loads CUDA.
_LIST_CUDA_DEVICES = """
import ctypes, sys, uuid
cuda, count, device, raw = ctypes.CDLL("libcuda.so.1"), ctypes.c_int(), ctypes.c_int(), ctypes.create_string_buffer(16)
if cuda.cuInit(0) or cuda.cuDeviceGetCount(ctypes.byref(count)):
    sys.exit(1)
for index in range(count.value):
    if cuda.cuDeviceGet(ctypes.byref(device), index) or cuda.cuDeviceGetUuid(raw, device):
        sys.exit(1)
    print(f"GPU-{uuid.UUID(bytes=raw.raw)}")
"""
CUDA_TIMEOUT_S = 20.0
UNKNOWN_ORDER = (
    "grant: CUDA_VISIBLE_DEVICES uses indexes, but the GPUs are different models and CUDA did not report their order; "
    "use UUIDs (nvidia-smi -L) or set CUDA_DEVICE_ORDER=PCI_BUS_ID"
)


def parse_gpus_setting(text: str) -> tuple[str, ...] | None:
    """Return the entries of the `gpus` setting, or None for all GPUs. Raises ValueError."""
    entries = tuple(entry for entry in re.split(r"[,\s]+", text) if entry)
    if len(entries) == 1 and entries[0].lower() in ("all", "none"):
        return None if entries[0].lower() == "all" else ()
    for entry in entries:
        if not (_INDEX.fullmatch(entry) or _UUID.fullmatch(entry)):
            raise ValueError(f"invalid GPU {entry!r}; expected indexes or UUIDs from `nvidia-smi -L`, all, or none")
    return entries


@dataclass(frozen=True, slots=True)
class GpuAllowlist:
    """The entries of the `gpus` setting and of CUDA_VISIBLE_DEVICES. None means no restriction."""

    setting: tuple[str, ...] | None = None
    visible: tuple[str, ...] | None = None
    pci_order: bool = False

    @classmethod
    def from_setting_and_environment(cls, setting: str, environment: Mapping[str, str]) -> GpuAllowlist:
        """Build the grant from a node's `gpus` setting and environment. Raises ValueError if the setting is invalid."""
        variable = environment.get("CUDA_VISIBLE_DEVICES")
        visible = None if variable is None else tuple(entry.strip() for entry in variable.rstrip(", ").split(","))
        if visible and visible[0].lower() in _HIDE_ALL_VALUES:
            visible = ()
        return cls(parse_gpus_setting(setting), visible, environment.get("CUDA_DEVICE_ORDER") == "PCI_BUS_ID")

    @property
    def is_empty(self) -> bool:
        return () in (self.setting, self.visible)


def query_gpu_uuids_in_cuda_order() -> list[str]:
    """Return the UUIDs of all devices in CUDA's order, or an empty list if the query fails. Blocks."""
    environment = {name: value for name, value in os.environ.items() if name != "CUDA_VISIBLE_DEVICES"}
    command = [sys.executable, "-I", "-c", _LIST_CUDA_DEVICES]
    try:
        listing = subprocess.run(
            command, env=environment, capture_output=True, text=True, timeout=CUDA_TIMEOUT_S, check=True
        )
    except OSError, subprocess.SubprocessError:
        return []
    return listing.stdout.split()


class AllowedGpuScanner:
    """A scanner wrapper that reports only the GPUs that this node is allowed to use."""

    def __init__(
        self,
        scanner: GpuScanner,
        grant: GpuAllowlist,
        ask_cuda: Callable[[], list[str]] = query_gpu_uuids_in_cuda_order,
    ) -> None:
        self._scanner = scanner
        self._grant = grant
        self._ask_cuda = ask_cuda
        # Both device orders are cached, so that the index of a failed device never shifts to another user's device.
        self._pci_order: list[str] = []
        self._cuda_order: list[str] = []
        self._logged_entries: set[str] = set()

    def scan(self) -> GpuScanResult:
        """Return the allowed GPUs, plus a faulty placeholder GPU if the grant cannot be resolved. Blocks."""
        if self._grant.is_empty:
            source = "the gpus setting" if self._grant.setting == () else "CUDA_VISIBLE_DEVICES"
            return GpuScanResult(absent=f"{source} excludes all GPUs on this node")
        scan = self._scanner.scan()
        is_unrestricted = self._grant.setting is None and self._grant.visible is None
        if is_unrestricted or all(gpu.uuid == PLACEHOLDER_UUID for gpu in scan.gpus):
            return scan
        order = self._pci_order or list(dict.fromkeys(gpu.part_of or gpu.uuid for gpu in scan.gpus))
        if not any(gpu.fault_code == "lost" for gpu in scan.gpus):
            self._pci_order = order
        by_setting, setting_fault = self._find_gpus_allowed_by_setting(scan, order)
        by_variable, variable_fault = self._find_cuda_visible_gpus(scan, order)
        granted = by_setting & by_variable
        gpus = tuple(gpu for gpu in scan.gpus if gpu.uuid in granted)
        fault = setting_fault or variable_fault
        absent_reason = scan.absent
        if not gpus:
            absent_reason = fault or "the gpus setting and CUDA_VISIBLE_DEVICES exclude all GPUs"
        return dataclasses.replace(
            scan,
            gpus=gpus + (create_placeholder_gpu(fault) if fault else ()),
            readings={uuid: reading for uuid, reading in (scan.readings or {}).items() if uuid in granted},
            absent=absent_reason,
        )

    def close(self) -> None:
        self._scanner.close()

    def _find_gpus_allowed_by_setting(self, scan: GpuScanResult, order: Sequence[str]) -> tuple[set[str], str]:
        """Return the UUIDs that the `gpus` setting allows, and a fault message if an entry matches no device."""
        if self._grant.setting is None:
            return {gpu.uuid for gpu in scan.gpus}, ""
        matches = {entry: _find_gpus_for_allowlist_entry(entry, scan, order) for entry in self._grant.setting}
        unknown = ", ".join(entry for entry, uuids in matches.items() if not uuids)
        fault = f"grant: {unknown[:120]} in the gpus setting does not match exactly one GPU; check nvidia-smi -L"
        return set().union(*matches.values()), fault if unknown else ""

    def _find_cuda_visible_gpus(self, scan: GpuScanResult, order: Sequence[str]) -> tuple[set[str], str]:
        """Return the UUIDs that CUDA_VISIBLE_DEVICES allows, and a fault message if its indexes cannot be resolved."""
        entries = self._grant.visible
        if entries is None:
            return {gpu.uuid for gpu in scan.gpus}, ""
        if not self._grant.pci_order and _has_different_gpu_models(scan.gpus) and any(map(_INDEX.fullmatch, entries)):
            order = self._cuda_order = self._cuda_order or self._ask_cuda()
            if not order:
                return set(), UNKNOWN_ORDER
        allowed: set[str] = set()
        for entry in entries:
            if not (uuids := _find_gpus_for_allowlist_entry(entry, scan, order)):
                if entry not in self._logged_entries:
                    self._logged_entries.add(entry)
                    detail = "ignoring CUDA_VISIBLE_DEVICES from this entry on: it does not match exactly one GPU"
                    log.warning("event=gpu_grant_invalid entry=%s detail=%s", entry, detail)
                break
            allowed |= uuids
        return allowed, ""


def _has_different_gpu_models(gpus: Sequence[Gpu]) -> bool:
    """Return whether the GPUs are of different models. CUDA numbers identical GPUs in PCI bus order."""
    return len({gpu.name.partition(" MIG ")[0] for gpu in gpus if gpu.name}) > 1


def _find_gpus_for_allowlist_entry(entry: str, scan: GpuScanResult, order: Sequence[str]) -> set[str]:
    """Return the UUIDs of the GPUs that an entry selects, or an empty set if it is unknown or ambiguous."""
    if _INDEX.fullmatch(entry):
        devices = set(order[int(entry) : int(entry) + 1])
    elif _UUID.fullmatch(entry):
        names = {uuid.lower(): uuid for gpu in scan.gpus for uuid in (gpu.uuid, gpu.part_of)}
        aliases = {alias.lower(): uuid for alias, uuid in scan.mig_names.items()}
        exact = (names | aliases).get(entry.lower())
        devices = {exact} if exact else {uuid for name, uuid in names.items() if name.startswith(entry.lower())}
    else:
        return set()
    if len(devices) != 1:
        return set()
    return {gpu.uuid for gpu in scan.gpus if devices & {gpu.uuid, gpu.part_of}}
