"""Asserts that the cluster never deletes a needed file from the last intact disk that keeps it.

The rule accepts these documented losses:

- Decisions from after a backup, and the files of a machine that the restored cluster does not know.
- A deletion that relies on a copy on a lost disk, because the cluster learns of a node's changes with a delay.
- Games on a rented machine, if the daily budget does not cover another hour.
- Files other than models and training states on a rented machine that was silent for `dead_peer_ms`.
- An eviction on an ephemeral node, and the saves of the job with which a replaced item does not continue.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import NamedTuple

from ringrift_cluster.extensions.autoscaler.costs import compute_rental_costs
from statemachine.commands import Command
from statemachine.commands.artifacts import ExpireOldFile, ForgetArtifact, QueueGames
from statemachine.commands.branches import TakeBackBranch, TakeOverBranch
from statemachine.commands.checkpoints import SaveCheckpoint2
from statemachine.commands.deletions import DeleteResource
from statemachine.commands.jobs import CompleteJob, ReinstateJob, SaveCheckpoint
from statemachine.commands.orphans import RegisterOrphan
from statemachine.schema.artifacts import TRAINING_STATE
from statemachine.schema.plans import PlanStatus
from statemachine.schema.work import OPEN_WORK, WorkStatus
from statemachine.work.availability import is_artifact_unavailable
from statemachine.work.window import has_collapsed
from tests.simulation.cluster.findings import Rule
from tests.simulation.cluster.machines import Machine
from tests.simulation.cluster.oracle.learning import LearningOracle
from tests.simulation.cluster.oracle.training import TrainingOracle
from tests.simulation.cluster.oracle.unread_games import UnreadGamesOracle
from tests.simulation.cluster.world import World


class PlayedFile(NamedTuple):
    config: str
    games: int
    #: The model that played the games.
    model: str


class Promotion(NamedTuple):
    """A branch promotion, with the size of the parent's training window before it."""

    parent: str
    at_ms: int
    window_games: int


class FileOracle:
    def __init__(
        self, world: World, training: TrainingOracle, learning: LearningOracle, unread_games: UnreadGamesOracle
    ) -> None:
        self._world = world
        self._training = training
        self._learning = learning
        self._unread_games = unread_games
        #: The game files that the cluster played, by digest, oldest first.
        self._played: dict[str, PlayedFile] = {}
        #: The played files of cancelled items. They count only if they are later registered as orphans.
        self._discarded_games: set[str] = set()
        #: The queued imports that no completed item has read.
        self._unread_imports: set[str] = set()
        self._promotions: dict[str, Promotion] = {}
        #: The promotions that were rolled back. The restore of an earlier backup puts them into effect again.
        self._undone_promotions: dict[str, Promotion] = {}
        #: The size of each config's training window at the end of the last step.
        self._windows: dict[str, int] = {}
        #: The files on each storage node at the end of the last step.
        self._files_by_storage_node: dict[str, set[str]] = {}
        #: The newest checkpoint of each work item.
        self._checkpoints: dict[str, str] = {}
        #: The machines whose files the administrator has given up.
        self._abandoned_machines: set[str] = set()
        #: When the cluster last heard from each node, including the nodes that it has removed.
        self._heard_at_ms: dict[str, int] = {}
        # The training oracle must not learn of a deletion before this oracle has judged it.
        world.cluster.observers.insert(0, self._observe_command)

    def check_step(self) -> None:
        state = self._world.state
        self._windows = {key: config.training.window_games for key, config in state.configs().items()}
        self._files_by_storage_node = self._collect_files_by_storage_node()
        self._heard_at_ms.update((name, peer.heard_at_ms) for name, peer in state.peers.items())
        for name, digest in list(self._checkpoints.items()):
            if name not in state.work or state.work[name].status not in OPEN_WORK:
                del self._checkpoints[name]
            elif digest not in state.artifacts:
                self._world.findings.report(Rule.FILES, f"the newest checkpoint of the open item {name} was deleted")

    def observe_restore(self) -> None:
        """Forget what the restored cluster cannot know."""
        self._checkpoints.clear()
        self._heard_at_ms.clear()
        self._unread_imports &= self._world.state.artifacts.keys()
        branches = self._world.state.branches
        self._promotions = {
            key: promotion
            for key, promotion in (self._undone_promotions | self._promotions).items()
            if key in branches and branches[key].taken_over is not None
        }

    def observe_eviction(self, machine: Machine, digest: str) -> None:
        others = (other for other in self._world.machines.values() if other is not machine and not other.is_ephemeral)
        if machine.is_ephemeral or any(digest in other.disk for other in others):
            return
        # The cluster cannot know of a disk that was lost since its node's last listing.
        holders = (self._world.state.peers.get(name) for name in self._world.state.artifacts[digest].holders)
        if not any(holder is not None and not holder.ephemeral for holder in holders):
            self._report_if_needed(digest, f"{machine.name} evicted the last durable copy")

    def observe_consent(self, name: str) -> None:
        self._abandoned_machines.add(name)

    def observe_termination(self, machine: Machine) -> None:
        if machine.name in self._abandoned_machines and not machine.is_reachable:
            return
        state = self._world.state
        entry = state.machines().get(machine.name)
        # After a restore, the alert about an unknown machine leaves its files to the administrator, because the
        # cluster cannot list them. `fleet terminate` then records the machine without a type.
        if machine.name not in state.peers and entry and entry.rented and not entry.rented.type:
            return
        others = [other for other in self._world.machines.values() if other is not machine]
        may_lose_games = self._is_daily_budget_exhausted()
        has_node_expired = self._has_node_expired(machine.name)
        for digest in machine.disk.files:
            file = state.artifacts.get(digest)
            if may_lose_games and file and file.kind == "games":
                continue
            if has_node_expired and file and file.kind not in ("model", TRAINING_STATE):
                continue
            is_listed_elsewhere = digest in state.artifacts and {*state.artifacts[digest].holders} - {machine.name}
            if not is_listed_elsewhere and not any(digest in other.disk for other in others):
                self._report_if_needed(digest, f"the autoscaler terminated {machine.name} with the last copy")

    def _has_node_expired(self, name: str) -> bool:
        """Return whether the cluster has removed a node that was silent for `dead_peer_ms`."""
        state = self._world.state
        silent_ms = state.now_ms - self._heard_at_ms.get(name, state.now_ms)
        return name not in state.peers and silent_ms >= state.retention.dead_peer_ms

    def _is_daily_budget_exhausted(self) -> bool:
        """Return whether the daily budget may not cover another hour. No machine is then kept for its games."""
        state = self._world.state
        policy, spent_cents = state.autoscaling, compute_rental_costs(state.rentals, state.cost_clock).day
        return policy.day_budget_cents is not None and spent_cents + policy.budget_cents > policy.day_budget_cents

    def _observe_command(self, command: Command) -> None:
        state = self._world.state
        match command:
            case ForgetArtifact(digest=digest, reason=reason) if self._world.is_stored(digest):
                self._report_if_needed(digest, f"retention ({reason}) deleted every copy")
            case ExpireOldFile(digest=digest, peer=name) if self._world.is_stored(digest):
                self._report_if_needed(digest, f"{name} gave up every copy")
            case CompleteJob(job=name):
                job = state.jobs[name]
                model = state.work[job.work].spec.model
                self._unread_imports.difference_update(state.work[job.work].reads)
                for output in job.outputs:
                    if output.kind == "games":
                        self._played[output.digest] = PlayedFile(job.config, output.counts["games"], model)
                        if state.work[job.work].status is WorkStatus.CANCELLED:
                            self._discarded_games.add(output.digest)
            case DeleteResource(resource=resource):
                # A new config of the same name starts without games.
                files = self._played.items()
                self._played = {digest: file for digest, file in files if f"config/{file.config}" != resource}
            case QueueGames(digest=digest):
                self._unread_imports.add(digest)
            case RegisterOrphan(digest=digest) if digest in self._played:
                self._discarded_games.discard(digest)
                # Recovered games count as the newest. A further copy of a registered file changes nothing.
                if state.artifacts[digest].created_at_ms == state.now_ms:
                    self._played[digest] = self._played.pop(digest)
            case SaveCheckpoint(job=name, digest=digest) | SaveCheckpoint2(job=name, digest=digest):
                if not state.jobs[name].replaced or digest in state.artifacts:
                    self._checkpoints[state.jobs[name].work] = digest
            case ReinstateJob(job=name):
                # The item continues with this job, whose saves supersede those of its replacement.
                digests = (output.digest for output in state.jobs[name].outputs if output.kind == "checkpoint")
                if own_saves := [digest for digest in digests if digest in state.artifacts]:
                    self._checkpoints[state.jobs[name].work] = own_saves[0]
            case TakeOverBranch(branch=key):
                parent = state.branches[key].spec.parent
                self._promotions.setdefault(key, Promotion(parent, state.now_ms, self._windows[parent]))
            case TakeBackBranch(branch=key) if key in self._promotions:
                self._undone_promotions[key] = self._promotions.pop(key)

    def _report_if_needed(self, digest: str, action: str) -> None:
        purpose = next((purpose for needed, purpose in self._list_needed_files() if needed == digest), "")
        if purpose:
            self._world.findings.report(Rule.FILES, f"{action} of {digest[:12]}, which is {purpose}")

    def _list_needed_files(self) -> Iterator[tuple[str, str]]:
        """Yield each file that a user would miss, with its purpose."""
        state = self._world.state
        for key, config in state.configs().items():
            if newest := self._training.find_newest_state(key):
                yield newest, f"the newest training state of {key}"
                yield self._find_model_of_state(newest), f"the model of the newest state of {key}"
            yield self._find_newest_state_on_storage(key), f"the newest state of {key} on a storage node"
            yield from (
                (digest, f"needed for a rollback of {key}") for digest in self._training.list_states_for_rollback(key)
            )
            yield state.index.champions.get(key, ""), f"the champion of {key}"
            yield from ((digest, f"in the training window of {key}") for digest in self._list_window(key))
            yield from self._learning.iter_needed_models(key)
            if config.training.is_automatic("window_games"):
                unread_files = self._unread_games.iter_files_of_next_window(key)
                yield from ((file.digest, f"waiting for the trainer of {key}") for file in unread_files)
        yield from ((digest, "an import that training has not read") for digest in self._unread_imports)
        yield from ((model.digest, "a pinned model") for model in state.models.values() if model.kept)
        yield from ((project.selected, "the selected code version") for project in state.projects().values())
        for name, plan in state.plans.items():
            if plan.status is PlanStatus.RUNNING:
                yield from ((player.partition("@")[0], f"a player of {name}") for player in plan.spec.players)

    def _find_model_of_state(self, digest: str) -> str:
        """A later model that was recovered without its own state continues with this state."""
        recovered_models = (model for model in self._world.state.models.values() if not model.work)
        # The model of a stage after training has the state of that training, which its own row does not name.
        models = (model for model in recovered_models if digest in (model.state, self._training.get_true_state(model)))
        recovered = max(models, key=lambda model: model.generation, default=None)
        return recovered.digest if recovered else self._training.models_by_state.get(digest, "")

    def _find_newest_state_on_storage(self, key: str) -> str:
        """Return the state that would remain if every other disk were lost, as far as the cluster knows of it."""
        # The row of a file that has just expired is gone, so the previous step tells where that file was.
        stored: set[str] = set()
        for name, digests in self._collect_files_by_storage_node().items():
            stored |= digests | (self._files_by_storage_node.get(name, set()) - self._world.state.artifacts.keys())
        return next((digest for digest in self._training.list_states_newest_first(key) if digest in stored), "")

    def _collect_files_by_storage_node(self) -> dict[str, set[str]]:
        state = self._world.state
        label = state.artifact_rules.storage_label
        storage = [name for name, peer in state.peers.items() if label in peer.facts.labels and not peer.ephemeral]
        return {name: state.index.digests_by_holder.get(name, set()) - state.index.doubted for name in storage}

    def _list_window(self, key: str) -> Iterator[str]:
        """Yield the newest games of a config, as they would be after a rollback of its recent branch promotions."""
        state = self._world.state
        sources = {key}
        if (member := state.branches.get(key)) is not None and member.spec.shares_games:
            branches = state.index.branches[member.spec.parent].items()
            sources.update(name for name, branch in branches if branch.spec.group == member.spec.group)
        missing_games = state.configs()[key].training.window_games
        for branch, promotion in self._promotions.items():
            if promotion.parent != key:
                continue
            if state.now_ms - promotion.at_ms <= state.retention.work_ms:
                missing_games = max(missing_games, promotion.window_games)
            else:
                sources.add(branch)
        for digest, file in reversed(self._played.items()):
            if missing_games <= 0:
                return
            # A copy on a lost disk counts, by the limit "The cluster learns of a node's changes with a delay".
            seems_available = digest in state.artifacts and not is_artifact_unavailable(state, digest)
            exists = seems_available or (self._training.exists(digest) and digest not in self._discarded_games)
            if file.config in sources and exists and not has_collapsed(state, file.model):
                missing_games -= file.games
                yield digest
