"""The summary that `train` prints at its start, and the commands that it suggests at its end."""

from __future__ import annotations

import os
import shlex
from collections.abc import Iterator, Sequence
from dataclasses import dataclass

from executors.engines.extras import advise_on_extra
from executors.text.plurals import format_count
from ringrift_cluster.cli.commands.train import devices
from ringrift_cluster.cli.commands.train.cluster import NODE_VARIABLES, LocalNode, is_cluster_configured
from ringrift_cluster.cli.commands.train.targets import TrainingTarget, find_builtin_game
from ringrift_cluster.cli.commands.train.view import fetch_rows, format_summary, is_paused_at_limit
from ringrift_cluster.cli.core.clock import fetch_clock
from ringrift_cluster.cli.core.context import CliContext
from ringrift_cluster.cli.render.configs import format_limits, format_pause
from ringrift_cluster.cli.render.output import print_text
from ringrift_cluster.cli.render.table import Fields
from ringrift_cluster.client import Client
from ringrift_cluster.client.defaults import DEFAULT_API
from ringrift_cluster.protocol.configs import ConfigView
from ringrift_cluster.protocol.wire import decode_response
from statemachine.settings.game_configs import GameConfig


def list_views(client: Client, configs: Sequence[str]) -> list[ConfigView]:
    return [view for view in client.configs().configs if view.config in configs]


@dataclass(frozen=True)
class SessionMessages:
    """The messages of one `train` command. The methods raise ClientError."""

    call: CliContext
    target: TrainingTarget
    #: The node that the command has started.
    node: LocalNode | None
    first_url: str

    def print_greeting(self, configs: Sequence[str], new_configs: Sequence[str], *, is_watching: bool) -> None:
        client = self.call.client
        runs = (
            f"{row.config} is new" if row.config in new_configs else f"continuing {format_summary(row)}"
            for row in fetch_rows(client, configs)
        )
        fields = {
            "Cluster": self._describe_cluster(),
            "Run": "; ".join(runs),
            "Device": devices.describe_devices(client, configs),
            "Limit": "; ".join(filter(None, map(format_limits, list_views(client, configs)))),
            "Dashboard": client.session.current_url,
            "Also training": self.node and self._list_other_training_configs(configs),
        }
        effect = "stop watching" if is_watching else "stop the training"
        closing_note = "" if self.node else " If you close this terminal, the training continues."
        if all(view.paused for view in list_views(client, configs)):
            effect, closing_note = "exit", ""
        lines = [*self._describe_unused_gpus(configs), f"Press Ctrl-C to {effect}.{closing_note}"]
        self.call.emit(None, lambda _: ["", Fields(fields), *lines, ""])

    def _describe_cluster(self) -> str:
        if self.node is not None:
            return f"a node on this machine, with its data in {self.node.plan.data_dir}"
        nodes = format_count(self.call.client.status().total_peers, "node")
        if self.call.saved_cluster:
            return f"your fleet of {nodes}"
        return f"{nodes} at {self.first_url}, which this command has not started"

    def _describe_unused_gpus(self, configs: Sequence[str]) -> Iterator[str]:
        client = self.call.client
        gpus = devices.describe_gpus(client)
        if not gpus or not configs or devices.uses_gpus(client, configs):
            return
        if not find_builtin_game(client, configs[0]):
            yield f"Unused: {gpus}. To use GPUs, add `needs = {{ gpus = 1 }}` to the stages in ringrift.toml."
            return
        needs_build = self.node is not None and devices.has_cpu_build_of_torch()
        installation = f"{advise_on_extra('openspiel')}, " if needs_build else ""
        command = self._format_command("train", configs[0], "--gpu")
        yield f"Unused: {gpus}. To continue this run on GPUs, press Ctrl-C, {installation}and run `{command}`."

    def print_reached_limit(self, view: ConfigView) -> None:
        command = self._format_command("train", view.config, "--pause-after", "none")
        pause = format_pause(view, fetch_clock(self.call.client).gaps)
        print_text(f"{view.config} was {pause}. To continue, run `{command}`, or give a new limit.")

    def print_farewell(self, configs: Sequence[str]) -> None:
        client = self.call.client
        rows = fetch_rows(client, configs)
        for row in rows:
            print_text(format_summary(row))
        for row in rows:
            if row.champion:
                self._print_uses_of_champion(row.config)
        if self.node is not None and (other_configs := self._list_other_training_configs(configs)):
            print_text(f"The local node stops too, and with it the training of {', '.join(other_configs)}.")
        views = list_views(client, configs)
        for view in views:
            if is_paused_at_limit(view):
                self.print_reached_limit(view)
            elif not view.paused:
                command = self._format_command("pause", view.config)
                print_text(f"{view.config} keeps training. To stop it, run `{command}`.")
        if any(view.paused and not is_paused_at_limit(view) for view in views):
            config_option = ["--config", self.target.config] if self.target.config else []
            command = self._format_command("train", self.target.text, *config_option)
            print_text(f"Training is paused. To continue, run `{command}`.")

    def _print_uses_of_champion(self, config: str) -> None:
        client = self.call.client
        is_builtin = find_builtin_game(client, config) is not None
        if is_builtin or decode_response(client.setting(f"config/{config}").value, GameConfig).play:
            print_text(f"To play against the champion, run `{self._format_command('games', 'play', config)}`.")
        command = self._format_command("models", "export" if is_builtin else "get", config)
        print_text(f"To save the champion{' as an ONNX file' if is_builtin else ''}, run `{command}`.")

    def _format_command(self, *words: str) -> str:
        """Return a command that reaches the same cluster, even if variables were set only for this command."""
        current_url = self.call.client.session.current_url
        command = shlex.join(["ringrift-node", *words])
        is_local = not is_cluster_configured(self.call)
        # After a failover, the only configured node no longer responds.
        has_failed_over = "," not in self.call.api and current_url != self.first_url
        if has_failed_over or (is_local and words[0] == "pause" and current_url != DEFAULT_API):
            return f"{command} --api {shlex.quote(current_url)}"
        names = NODE_VARIABLES if is_local and words[0] != "pause" else ()
        assignments = [f"{name}={shlex.quote(os.environ[name])}" for name in names if os.environ.get(name)]
        return " ".join([*assignments, command])

    def _list_other_training_configs(self, configs: Sequence[str]) -> list[str]:
        views = self.call.client.configs().configs
        return [
            view.config for view in views if view.enabled and not (view.paused or view.parent or view.config in configs)
        ]
