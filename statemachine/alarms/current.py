"""Alarms: what an operator should look at, each with a sentence that says what to do."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import islice

from statemachine.alarms import copies, deviations, failing, learning, orphans, rented_machines
from statemachine.evaluation.gauntlets import watch_of
from statemachine.evaluation.validations import untested
from statemachine.queries import champion, champions
from statemachine.query_results import Alarm
from statemachine.schema.gauntlets import GauntletStatus
from statemachine.schema.peers import OWNED
from statemachine.schema.work import WorkStatus
from statemachine.state import State
from statemachine.work.availability import REACHABLE, unserved

#: work types and nodes that an alarm explains; the others are only counted
MAX_EXPLAINED = 3
#: candidates of a config that are looked at for one without a verdict
MAX_ITEMS = 16
#: models of a config that are looked at for its last champions
MAX_MODELS = 100


def alarms(state: State) -> tuple[Alarm, ...]:
    """What an operator should look at, besides work that waits too long. O(types and configs)."""
    found: list[Alarm] = []
    failed = state.index.work_by_status[WorkStatus.FAILED]
    if failed:
        why = "; `ringrift-node work list --status failed` says why"
        found.append(Alarm.of("dead_letters", failed, f"{failed} items failed for good", why))
    missed = [
        (config, digest)
        for config, digest in state.index.champions.items()
        if unserved(state, digest) or (digest not in state.artifacts and state.config(config) is not None)
    ]
    if missed:
        found.append(_unserved_champions(state, *min(missed), len(missed)))
    found += copies.alarms(state)
    found += _not_ready(state)
    found += orphans.alarms(state)
    found += _failed_tests(state)
    found += _rolled_back(state)
    found += failing.alarms(state)
    found += learning.alarms(state)
    found += deviations.alarms(state)
    found += rented_machines.alarms(state)
    untold = list(_stages_without_template(state))
    if untold:
        config, template = untold[0]
        text = (
            f"{len(untold)} stages of configs have no template, first {config}: no setting template/{template} exists, "
            "so none of that work is made"
        )
        advice = f"; add it with `ringrift-node settings set template/{template} VALUE`"
        found.append(Alarm.of("no_template", len(untold), text, advice))
    return tuple(found)


def _not_ready(state: State) -> Iterator[Alarm]:
    """Reachable nodes that take no work, for example because of a low disk or a preemption notice."""
    peers = [state.peers[name] for name in sorted(state.index.not_ready)]
    there = [peer for peer in peers if peer.status in REACHABLE and not peer.facts.not_ready.startswith(OWNED)]
    if there:
        first, *others = (f"{peer.peer}: {peer.facts.not_ready}" for peer in there[:MAX_EXPLAINED])
        if len(there) > MAX_EXPLAINED:
            others.append(f"and {len(there) - MAX_EXPLAINED} more")
        verb = "node takes" if len(there) == 1 else "nodes take"
        text = f"{len(there)} {verb} no work: {first}"
        yield Alarm.of("not_ready", len(there), text, "".join(f"; {other}" for other in others))


def _failed_tests(state: State) -> Iterator[Alarm]:
    """Candidates whose tests failed, of configs in which no later model came to a verdict."""
    found = [(one, key) for key in state.configs() for one in untested(state, key, MAX_ITEMS)]
    if found:
        (_, digest, reason), key = max(found)
        again = f", and `ringrift-node gauntlet run {key} --model {digest}` does it now" if champion(state, key) else ""
        text = f"{len(found)} candidates have no verdict because their tests failed, last {digest[:12]} of {key}"
        why = f": {reason or 'no reason was given'}"
        advice = f"; they are tested again when the config or its template changes{again}"
        yield Alarm.of("failed_tests", len(found), text, why + advice)


def _stages_without_template(state: State) -> Iterator[tuple[str, str]]:
    """(config, template) of stages whose template does not exist."""
    for key, config in state.configs().items():
        for name, stage in config.stages.items() if config.enabled else ():
            is_made = name == "initial" and champion(state, key)
            if not is_made and state.template(stage.template) is None:
                yield key, stage.template


def _unserved_champions(state: State, config: str, digest: str, count: int) -> Alarm:
    """Champions whose file no node can deliver: their selfplay and gauntlets stand still."""
    holders = state.artifacts[digest].holders if digest in state.artifacts else ()
    where = f"its holders ({', '.join(holders)}) are not there" if holders else "it has no holder"
    back = _rollback_target(state, config)
    former = (
        f"go back to the last champion that can be had: ringrift-node models rollback {config} {back} --reason lost"
    )
    text = f"{count} champions are files that no live node can deliver, first {digest[:12]} of {config}: {where}"
    other = former if back else "promote another model: no former champion can be had either"
    return Alarm.of("unserved_champion", count, text, f"; bring one back, or {other}")


def _rollback_target(state: State, config: str) -> str:
    """The last former champion of a config whose file is available, or an empty text."""
    former = champions(state, config)[1:]
    return next((digest for digest in former if digest in state.artifacts and not unserved(state, digest)), "")


def _rolled_back(state: State) -> Iterator[Alarm]:
    """Configs whose last promotion was taken back because the new champion lost to the one before it."""
    found = []
    for key, digest in state.index.champions.items():
        latest = (state.models[d] for _, d in islice(reversed(state.index.models.get(key, ())), MAX_MODELS))
        row = next((row for row in latest if row.promoted_at_ms), None)
        watch = watch_of(state, row) if row is not None and row.digest != digest else None
        test = state.gauntlets.get(watch[0]) if watch else None
        if row is not None and test is not None and test.status is GauntletStatus.REJECTED:
            found.append((test.finished_at_ms, key, row.generation, test.spec.gauntlet))
    if found:
        _, key, generation, name = max(found)
        text = (
            f"{len(found)} {'config' if len(found) == 1 else 'configs'} went back to the champion before, last {key}: "
            f"its generation {generation} lost to it ({name} in `ringrift-node gauntlet results`)"
        )
        yield Alarm.of("rolled_back", len(found), text, "; the next promotion ends this")
