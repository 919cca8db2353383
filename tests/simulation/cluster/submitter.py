"""A user with a `submit` token, who sends any command of that scope under IDs that imitate generated ones."""

from __future__ import annotations

from msgspec.structs import replace

from ringrift_cluster.controllers.evaluation.gauntlets import build_gating_match_command
from ringrift_cluster.controllers.work_defaults import apply_work_defaults
from statemachine import generated_ids
from statemachine.commands import COMMAND_TYPES, Effect
from statemachine.commands.gauntlets import StartGauntlet
from statemachine.commands.searches import StartSearch
from statemachine.commands.work import AddWork
from statemachine.schema.models import Model
from statemachine.types import Input, MatchResult, Scope, Tally
from statemachine.work import chains
from tests.simulation.cluster.drawing import StructDrawer
from tests.simulation.cluster.programs import PACK, USER_MARK
from tests.simulation.cluster.scenario import CONFIGS
from tests.simulation.cluster.units import HOUR_MS
from tests.simulation.cluster.world import World

SUBMIT_COMMANDS = tuple(kind for kind in COMMAND_TYPES if kind.required_scope is Scope.SUBMIT)
WORK_TYPES = ("training", "training", "training", "initial", "selfplay", "evaluation", PACK, "report")


class Submitter:
    def __init__(self, world: World) -> None:
        self._world = world
        self._rng = rng = world.rng
        #: The config that the command being drawn is about.
        self._key = ""
        sources = {
            "config": lambda: self._key,
            "work": self._draw_item_id,
            "work_type": lambda: rng.choice(WORK_TYPES),
            "template": lambda: rng.choice(("", "", "run", "train")),
            "params": self._draw_params,
            "unique": lambda: rng.choice(("",) * 8 + (f"training/{self._key}", f"mine/{self._key}")),
            "inputs": lambda: rng.choice(((), (Input("init", self._draw_digest()),))),
            "job": lambda: rng.choice([*world.state.jobs][-10:]),
            "StartGauntlet.gauntlet": self._draw_test_id,
            "plan": self._draw_test_id,
            "search": lambda: f"search-{rng.randrange(3)}",
            "match": lambda: f"match-{world.next_serial()}",
            "meeting": lambda: "test",
            "status": lambda: rng.choice(("cancelled", "completed")),
            "candidate": self._draw_candidate,
            "model": self._draw_digest,
            "opponent": lambda: self._name_player(world.state.index.champions[self._key]),
            "players": lambda: (self._name_player(self._draw_digest()), "random"),
            "result": self._draw_false_result,
            "ReproduceModel.candidate": lambda: True,
            "TellCandidate.candidate": lambda: 0,
        }
        self._drawer = StructDrawer(rng, sources)

    def act_at_random(self) -> None:
        if self._world.is_due_at_random(mean_minutes=12):
            self.send_drawn_command(self._rng.choice(SUBMIT_COMMANDS))
        if self._world.is_due_at_random(mean_minutes=40):
            # Everyone is an administrator in a cluster without tokens.
            self.send_drawn_command(AddWork, self._rng.choice((Scope.SUBMIT, Scope.ADMIN)))

    def send_drawn_command(self, kind: type[Effect], scope: Scope = Scope.SUBMIT) -> None:
        state = self._world.state
        keys = [key for key in state.configs() if key.startswith(CONFIGS) and key in state.index.champions]
        if not keys:
            return
        self._key = self._rng.choice(keys)
        if (command := self._drawer.draw(kind)) is not None:
            self._world.request(self._complete_command(command, scope), scope)

    def _complete_command(self, command: Effect, scope: Scope) -> Effect:
        """Fill in what a route would take from the config, for most commands."""
        state = self._world.state
        is_from_route = scope is Scope.ADMIN or self._rng.random() < 0.7
        match command:
            case AddWork():
                item = _mark_item(replace(command, gauntlet="") if is_from_route else command)
                if scope is Scope.ADMIN:
                    item = replace(item, unique="")  # An administrator may hold back the pipeline on purpose.
                return apply_work_defaults(state, item) if is_from_route else item
            case StartSearch(evaluation=AddWork() as evaluation):
                return replace(command, evaluation=_mark_item(evaluation))
            case StartGauntlet() if is_from_route:
                gate, players = state.configs()[self._key].gate, (command.candidate, command.opponent)
                return build_gating_match_command(gate, command.gauntlet, self._key, *players, gate.cap_games)
        return command

    def _list_models(self) -> list[Model]:
        state = self._world.state
        own_models = [state.models[digest] for _, digest in state.index.models.get(self._key, ())]
        return own_models[-5:] or [state.models[state.index.champions[self._key]]]

    def _draw_digest(self) -> str:
        return self._rng.choice(self._list_models()).digest

    def _draw_candidate(self) -> str:
        return self._list_models()[-1].digest if self._rng.random() < 0.5 else self._draw_digest()

    def _name_player(self, digest: str) -> str:
        return f"{digest}@{self._world.state.configs()[self._key].gate.harness}"

    def _draw_item_id(self) -> str:
        """Return the ID of an existing item, or an ID that a controller is about to choose."""
        state, key = self._world.state, self._key
        generation = state.totals[key].generations + self._rng.choice((1, 2))
        training = generated_ids.build_numbered_id(generated_ids.build_training_stem(key, generation), 0)
        selfplay = generated_ids.build_numbered_id(generated_ids.build_selfplay_stem(key), state.cluster.seq + 3)
        baseline_check = generated_ids.build_baseline_check_id(key, self._draw_candidate(), 0)
        imitations = (training, generated_ids.build_stage_id(training, PACK), selfplay, baseline_check)
        existing = self._rng.choice([*state.work][-20:])
        return self._rng.choice((*imitations, existing, f"mine-{self._world.next_serial()}"))

    def _draw_test_id(self) -> str:
        """Return the ID of an existing plan, or the ID of a test or series of items that a controller will need."""
        state, key = self._world.state, self._key
        model, champion = self._list_models()[-1], state.index.champions[key]
        imitations = (
            generated_ids.build_regression_check_id(model, champion),
            generated_ids.build_gating_match_id(key, model, champion, 0),
            generated_ids.build_training_stem(key, state.totals[key].generations + 2),
        )
        return self._rng.choice((*imitations, *[*state.plans][-2:]))

    def _draw_params(self) -> dict[str, str]:
        players = {"participant_a": self._name_player(self._draw_digest()), "participant_b": "random", "groups": "10"}
        links = ({chains.TRAINING_ITEM: self._draw_item_id()}, {chains.NEXT_ITEM: self._draw_item_id()})
        return self._rng.choice(({}, {"games": "20"}, players, *links))

    def _draw_false_result(self) -> MatchResult:
        """Report that the newest model loses every game."""
        champion = self._name_player(self._world.state.index.champions[self._key])
        loser = self._name_player(self._list_models()[-1].digest)
        return MatchResult(loser, self._rng.choice((champion, "random")), (Tally(1, 1, 0, 100, 0),))


def _mark_item(item: AddWork) -> AddWork:
    """Let the oracle recognize a user's item. An item that no node can run expires before the shutdown ends."""
    return replace(item, params={**item.params, USER_MARK: "yes"}, ttl_ms=HOUR_MS)
