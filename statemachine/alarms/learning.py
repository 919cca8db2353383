"""What the trainings of a config say: whether its models know more than nothing, and whether they still improve.

Losses are read from the metrics of the items that made the models, in ten-thousandths of a nat. A program that reports
none of them is judged by the fate of its models alone.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from functools import lru_cache
from itertools import islice, pairwise

from statemachine.evaluation.elo import target_reached
from statemachine.query_results import Alarm, Reason
from statemachine.schema.models import Model, ModelStatus
from statemachine.state import State

#: trainings in a row whose models knew less than a constant guess, before it is an alarm; one may be bad luck
WORSE_IN_A_ROW = 3
#: the same of models that know no more than a constant guess
FLAT_IN_A_ROW = 5
REJECTED_IN_A_ROW = 8
#: a loss is flat when it is within one part in so many of a constant guess
FLAT_PART = 200
#: no new model for so many times the longest wait between the last ones
IDLE_FACTOR = 5
#: and for so many times `timing.alarm_after_ms` at least
IDLE_ALARMS = 10
_NUMBER = re.compile(r"([0-9]{1,9})(?:\.([0-9]{1,18}))?")
_DEAD = re.compile(r"([0-9]{1,9}) of ([0-9]{1,9})")


def last_metrics(state: State, config: str) -> dict[str, str]:
    """The metrics of the training that made the newest model."""
    return next(_trainings(state, config), {})


def alarms(state: State) -> Iterator[Alarm]:
    """Configs whose models know less than a constant guess, and configs that learn nothing. O(configs).

    How well a branch learns is what it was started to find out, so that is no alarm.
    """
    enabled = [key for key, config in state.configs().items() if config.enabled and key not in state.branches]
    worse = [(key, losses) for key in enabled if (losses := _worse_than_guessing(state, key))]
    if worse:
        key, (loss, guess) = worse[0]
        text = (
            f"{_configs(len(worse), 'has', 'have')} models that predict the results of new games worse than a constant "
            f"guess, first {key}: loss {loss} against {guess}, for {WORSE_IN_A_ROW} trainings. They learn their games "
            "by heart: give a training more games (`training.window_games`) or fewer steps, or less `learning_rate`"
        )
        yield Alarm.of("worse_than_guessing", len(worse), text, work_type="training")
    stuck = [(key, reasons) for key in enabled if (reasons := tuple(_stuck(state, key)))]
    if stuck:
        key, reasons = stuck[0]
        text = f"{_configs(len(stuck), 'learns', 'learn')} nothing, first {key}: {reasons[0].detail}"
        others = "".join(f"; {reason.detail}" for reason in reasons[1:])
        yield Alarm.of("not_learning", len(stuck), text, others, work_type="training", reasons=reasons)


def _configs(count: int, one: str, many: str) -> str:
    return f"1 config {one}" if count == 1 else f"{count} configs {many}"


def _models(state: State, config: str) -> Iterator[Model]:
    """The models of a config, newest first."""
    return (state.models[digest] for _, digest in reversed(state.index.models.get(config, ())))


def _trainings(state: State, config: str) -> Iterator[dict[str, str]]:
    """The metrics of the trainings that made the models of a config, newest first, while their items are kept."""
    rows = (state.work.get(model.work) for model in _models(state, config))
    return (row.metrics for row in rows if row is not None and row.spec.work_type == "training")


@lru_cache(8_192)
def _number(text: str) -> int | None:
    """A loss in ten-thousandths."""
    found = _NUMBER.fullmatch(text)
    return int(found[1]) * 10_000 + int((found[2] or "").ljust(4, "0")[:4]) if found else None


def _beside_guess(metrics: dict[str, str], head: str) -> tuple[int, int] | None:
    """The loss of a head on games that were held back, and that of a constant guess."""
    loss, guess = (_number(metrics.get(f"{kind}_{head}_loss", "")) for kind in ("validation", "constant"))
    return None if loss is None or guess is None else (loss, guess)


def _worse_than_guessing(state: State, config: str) -> tuple[str, str] | None:
    """The last loss and that of a constant guess, as texts, when the last trainings were all worse."""
    last = list(islice(_trainings(state, config), WORSE_IN_A_ROW))
    pairs = [_beside_guess(metrics, "value") for metrics in last]
    if len(last) < WORSE_IN_A_ROW or not all(pair and pair[0] > pair[1] for pair in pairs):
        return None
    return last[0]["validation_value_loss"], last[0]["constant_value_loss"]


def _stuck(state: State, config: str) -> Iterator[Reason]:
    """Why a config seems to learn nothing, each with what to look at."""
    judged = (model for model in _models(state, config) if model.status is not ModelStatus.CANDIDATE)
    verdicts = [model.status is ModelStatus.REJECTED for model in islice(judged, REJECTED_IN_A_ROW)]
    if len(verdicts) == REJECTED_IN_A_ROW and all(verdicts):
        text = (
            f"the last {REJECTED_IN_A_ROW} candidates were rejected; their scores are in "
            f"`ringrift-node gauntlet results --config {config}`"
        )
        yield Reason("rejected", REJECTED_IN_A_ROW, text)
    last = list(islice(_trainings(state, config), FLAT_IN_A_ROW))
    if len(last) == FLAT_IN_A_ROW and all(_is_flat(metrics) for metrics in last):
        text = (
            f"in the last {FLAT_IN_A_ROW} trainings neither loss on new games came below a constant guess; look at the "
            "games: are they of this config, and decided by play?"
        )
        yield Reason("flat", FLAT_IN_A_ROW, text)
    dead = _DEAD.fullmatch(last[0].get("dead_units", "")) if last else None
    if dead and 2 * int(dead[1]) > int(dead[2]) > 0:
        text = f"{dead[0]} units of the score head are dead; lower `learning_rate`"
        yield Reason("dead_units", int(dead[1]), text)
    made = [model.created_at_ms for model in islice(_models(state, config), REJECTED_IN_A_ROW)]
    usual_ms = max((later - earlier for later, earlier in pairwise(made)), default=0)
    idle_ms = state.now_ms - made[0] if made else 0
    known = len(made) > 2 and not state.cluster.paused and not target_reached(state, config)
    if known and idle_ms >= max(IDLE_FACTOR * usual_ms, IDLE_ALARMS * state.timing.alarm_after_ms):
        text = (
            f"no model was trained for {idle_ms // 60_000} min; where its selfplay and trainings are says "
            f"`ringrift-node work list --config {config}`"
        )
        yield Reason("idle", 1, text)


def _is_flat(metrics: dict[str, str]) -> bool:
    pairs = [_beside_guess(metrics, head) for head in ("policy", "value")]
    return all(pair and FLAT_PART * pair[0] >= (FLAT_PART - 1) * pair[1] for pair in pairs)
