"""A cluster without controllers, in which a test trains, promotes and rolls back models by name."""

from __future__ import annotations

from statemachine.commands import AttributedCommand, Command
from statemachine.commands.artifacts import RegisterArtifact
from statemachine.commands.branches import BranchSpec, StartBranches
from statemachine.commands.gauntlets import ConcludeGauntlet, StartGauntlet
from statemachine.commands.models import PromoteModel, RollbackModel
from statemachine.commands.origins import Creator, Purpose, RowOrigin
from statemachine.commands.work import AddWork
from statemachine.feature_levels import ORIGINS, SUPPORTED_FEATURE_LEVEL
from statemachine.models.training_line import find_head
from statemachine.origins import add_item_origin, build_pipeline_origin
from statemachine.schema.artifacts import TRAINING_STATE
from statemachine.types import Evidence, Input, Output
from tests.statemachine.test_recovery import FIRST
from tests.support.state_machine import (
    CONFIG,
    StateMachineCluster,
    add_work,
    assign_work,
    build_pair_result,
    complete_job,
    define_game_config,
    define_template,
    digest_of,
    join_node,
    model_file,
    participant,
)

BRANCH = f"{CONFIG}.fork"
BY_USER, BY_ADMIN = RowOrigin(Creator.USER, Purpose.REQUEST), RowOrigin(Creator.ADMIN, Purpose.REQUEST)


def digest_of_state(name: str) -> str:
    return digest_of(f"state {name}")


def state_file(name: str) -> Output:
    return Output("state", digest_of_state(name), 10, TRAINING_STATE)


class LineCluster(StateMachineCluster):
    """The first champion is `g0`. A training job's state has the name of its model."""

    def __init__(self, *, keeps_state: bool = True, level: int = SUPPORTED_FEATURE_LEVEL, **training: object) -> None:
        super().__init__(level=level)
        self.keeps_state = keeps_state
        self._names: dict[str, str] = {"": ""}
        self.apply_steps(define_template(state=keeps_state), define_game_config(**training), join_node("a"))
        self.create_first_model("g0")

    def remember(self, name: str) -> str:
        """Return the digest of a model, and let `head` report the name of that model and of its state."""
        self._names |= {digest_of(name): name, digest_of_state(name): name}
        return digest_of(name)

    def head(self, config: str = CONFIG) -> tuple[str, str] | None:
        """Return the names of the head's model and state, as a replica that has loaded a snapshot sees them."""
        head = find_head(self.copy_via_snapshot().state, config)
        return (self._names[head.model], self._names[head.state]) if head is not None else None

    def status(self, name: str) -> str:
        return self.state.models[digest_of(name)].status

    def request(self, command: Command, origin: RowOrigin = BY_USER) -> None:
        self.apply_steps(AttributedCommand(origin, command) if self.state.cluster.supports(ORIGINS) else command)

    def queue_for_pipeline(self, item: AddWork, purpose: Purpose = Purpose.TRAINING) -> str:
        has_origins = self.state.cluster.supports(ORIGINS)
        self.apply_steps(add_item_origin(item, build_pipeline_origin(purpose)) if has_origins else item)
        return item.work

    def queue_training(self, config: str = CONFIG, **fields: object) -> str:
        """Queue the pipeline's next training item, which starts from the head."""
        head = find_head(self.state, config)
        inputs = (Input("init", head.model), *([Input("state", head.state)] if head.state else []))
        name = f"training-{config}-g{self.state.cluster.seq}-0"
        return self.queue_for_pipeline(add_work(name, "training", config, inputs=inputs, **fields))

    def finish(self, work: str, *outputs: Output, stopped: bool = False) -> None:
        self.apply_steps(assign_work(work, "a"), complete_job(work, counts={}, outputs=outputs, stopped=stopped))

    def finish_training(self, work: str, name: str) -> None:
        self.remember(name)
        self.finish(work, model_file(name), *([state_file(name)] if self.keeps_state else []))

    def train(self, *names: str, config: str = CONFIG) -> None:
        for name in names:
            self.finish_training(self.queue_training(config), name)

    def train_by_hand(self, name: str, work: str = "mine") -> None:
        inputs = (Input("init", self.state.index.champions[CONFIG]),)
        self.request(add_work(work, "training", inputs=inputs))
        self.finish_training(work, name)

    def create_first_model(self, name: str, config: str = CONFIG) -> None:
        work = self.queue_for_pipeline(add_work(f"initial-{config}-0", "initial", config), Purpose.INITIAL)
        self.finish(work, model_file(name))
        self.apply_steps(PromoteModel(config, self.remember(name), "", Evidence("initial")))

    def import_model(self, name: str) -> None:
        self.request(RegisterArtifact(self.remember(name), 10, "model", CONFIG, "a"), BY_ADMIN)

    def promote(self, name: str, config: str = CONFIG) -> None:
        champion = self.state.index.champions[config]
        self.apply_steps(PromoteModel(config, digest_of(name), champion, Evidence("operator", note="stronger")))

    def roll_back(self, name: str) -> None:
        self.apply_steps(RollbackModel(CONFIG, digest_of(name), self.state.index.champions[CONFIG], "weaker"))

    def play_gating_games(self, name: str, wins: int, losses: int, **fields: object) -> str:
        """Start a gating match against the champion, and play pairs of games. Return the match's ID."""
        test = f"gate-{self.state.cluster.seq}"
        opponent = f"{self.state.index.champions[CONFIG]}@policy-only"
        self.request(StartGauntlet(test, CONFIG, digest_of(name), **{"opponent": opponent, **fields}))
        result = build_pair_result(participant(name), self.state.gauntlets[test].spec.opponent, wins, losses)
        self.apply_steps(add_work(f"{test}-0", "evaluation", gauntlet=test), assign_work(f"{test}-0", "a"))
        self.apply_steps(complete_job(f"{test}-0", counts={}, match=result))
        return test

    def win_gate(self, name: str) -> None:
        test = self.play_gating_games(name, wins=50, losses=0)
        evidence = Evidence("gauntlet", test, games=100, groups=50, llr_milli=9, upper_milli=3)
        self.apply_steps(ConcludeGauntlet(test, "accepted", evidence))
        self.apply_steps(PromoteModel(CONFIG, digest_of(name), self.state.index.champions[CONFIG], evidence))

    def restore_backup(self) -> None:
        self.machine.begin_new_cluster("n" * 24, FIRST, "a test")
        self.elect_new_leader()

    def start_branch(self, branch: str = BRANCH, *, anew: bool = False) -> None:
        self.apply_steps(StartBranches((BranchSpec(branch, CONFIG, branch.rpartition(".")[2], anew=anew),)))

    def train_branch_champion(self, name: str, branch: str = BRANCH) -> None:
        self.start_branch(branch)
        self.train(name, config=branch)
        self.promote(name, branch)
