"""Gives each launch request of `provider.py` a machine of the fleet, for as long as the request exists."""

from __future__ import annotations

import json
from pathlib import Path

from tests.system.real_fleet.fleet import STARTS_AT_ONCE, Fleet
from tests.system.unattended import provider


class Cloud:
    def __init__(self, fleet: Fleet) -> None:
        self._fleet = fleet
        self._folder = fleet.cluster.folder / "cloud"
        self._folder.mkdir()
        (self._folder / "ledger").touch()
        #: The node ID of each machine, including the destroyed ones.
        self.node_ids: dict[str, str] = {}

    def build_autoscaling_setting(self, worker_count: int) -> str:
        """Return the setting with which the autoscaler rents this many machines."""
        budget_cents = worker_count * provider.PRICE_CENTS
        command = ["{python}", "-I", provider.__file__, str(self._folder)]
        # `fill_budget` spends 1/26 of the daily budget per hour.
        budgets = {"fill_budget": True, "budget_cents": budget_cents, "day_budget_cents": 27 * budget_cents}
        return json.dumps({"enabled": True, "provider": command, "up_at_once": STARTS_AT_ONCE, **budgets})

    def start_and_destroy_machines(self) -> None:
        requests = {path.stem: path for path in self._folder.glob("*.json")}
        for machine in self._fleet.list_workers():
            if self.node_ids[machine] not in requests:
                self._fleet.destroy_worker(machine)
        for node_id in sorted(requests.keys() - self.node_ids.values()):
            self.node_ids[self._fleet.start_worker(self._prepare_flags(requests[node_id]))] = node_id

    def take_away_machine(self, machine: str) -> None:
        provider.destroy_machine(self._folder, self.node_ids[machine])
        self._fleet.destroy_worker(machine)

    def compute_rent_cents(self, until_s: float) -> float:
        return provider.compute_rent_cents((self._folder / "ledger").read_text(), until_s)

    def _prepare_flags(self, path: Path) -> list[str]:
        request = json.loads(path.read_text())
        flags = ["--node-id", request["name"], "--role", "follower", "--cluster", ",".join(request["cluster"])]
        for option, field in (("--join-token-file", "join_token"), ("--tls-ca", "tls_ca")):
            file = path.with_suffix(f".{field}")
            file.touch(mode=0o600)
            file.write_text(request[field])
            flags += [option, str(file)]
        return flags
