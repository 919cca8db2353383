"""Reverts of the rules for old games, old models and imports."""

from __future__ import annotations

from statemachine.artifacts import old_copies, old_files
from statemachine.artifacts.needs import FileNeeds
from statemachine.artifacts.second_copies import SecondCopies
from statemachine.schema.artifacts import Artifact
from statemachine.state import State
from tests.simulation.cluster.directed import old_files as scenarios
from tests.simulation.cluster.findings import Rule
from tests.simulation.cluster.reverts.revert import CONTROLLERS, NEVER, Revert

_OLD_FILES, _OLD_COPIES = "statemachine.artifacts.old_files", "statemachine.artifacts.old_copies"
_list_old_files = old_files.list_old_files
_may_expire = old_files.may_expire
_choose_old_files_to_expire = old_copies.choose_old_files_to_expire


def _list_newest_first(state: State, needs: FileNeeds) -> list[Artifact]:
    return _list_old_files(state, needs)[::-1]


def _list_by_age(state: State, needs: FileNeeds) -> list[Artifact]:
    return sorted(_list_old_files(state, needs), key=lambda row: row.seq)


def _find_rejected_imports(state: State, needs: FileNeeds) -> list[tuple[str, str]]:
    rows = (state.artifacts.get(model.digest) for model in state.models.values() if model.status == "rejected")
    return [(row.digest, "never promoted") for row in rows if row is not None and not row.job]


def _list_with_imports(state: State, needs: FileNeeds) -> list[Artifact]:
    imports = [row for row in state.artifacts.values() if row.kind == "games" and not row.job]
    return [row for row in imports if not row.awaits_training] + _list_old_files(state, needs)


def _may_expire_if_imported(state: State, needs: FileNeeds, row: Artifact) -> bool:
    return (row.kind == "games" and not row.job) or _may_expire(state, needs, row)


def _choose_all_old_files(state: State, node: str, shortage_bytes: int, *, must_suffice: bool = False) -> list[str]:
    return _choose_old_files_to_expire(state, node, 2**62, must_suffice=must_suffice)


def _count_stored_games_since(state: State, key: str, since_seq: int, enough_games: int) -> int:
    return sum(games for seq, _, _, games, _, _ in state.index.games[key] if seq > since_seq)


class _SecondCopiesThatNeverLack(SecondCopies):
    def lacks_second_copy(self, row: Artifact) -> bool:
        return False


_SCENARIOS_AND_PATCHES = {
    "old-games-expire-at-once": (scenarios.exceed_limits_of_old_games, {f"{_OLD_FILES}.OLD_FILES": NEVER}),
    "old-champions-expire-at-once": (scenarios.exceed_limits_of_old_champions, {f"{_OLD_FILES}.OLD_FILES": NEVER}),
    "old-games-have-no-limit": (
        scenarios.exceed_limits_of_old_games,
        {f"{_OLD_FILES}.find_old_files_beyond_limits": lambda state, needs: []},
    ),
    "limit-deletes-newest-games": (
        scenarios.exceed_limits_of_old_games,
        {f"{_OLD_FILES}.list_old_files": _list_newest_first},
    ),
    "full-store-keeps-old-games": (scenarios.fill_disk_of_store, {f"{_OLD_COPIES}.OLD_FILES": NEVER}),
    "full-store-deletes-newest-games": (
        scenarios.fill_disk_of_store,
        {f"{_OLD_COPIES}.list_old_files": _list_newest_first},
    ),
    "full-store-deletes-too-much": (
        scenarios.fill_disk_of_store,
        {f"{_OLD_COPIES}.choose_old_files_to_expire": _choose_all_old_files},
    ),
    "full-store-deletes-games-of-other-store": (
        scenarios.fill_one_of_two_stores,
        {f"{_OLD_COPIES}._select_redundant_copies": lambda *_, **__: ()},
    ),
    "outage-deletes-old-games": (
        scenarios.switch_off_store_for_long,
        {"statemachine.nodes.membership.OLD_FILES": NEVER},
    ),
    "restored-voter-trusts-lost-store": (
        scenarios.restore_without_store,
        {
            f"{_OLD_COPIES}.find_nodes_unheard_since_restore": lambda state: set(),
            "statemachine.artifacts.registry.RELEASE_AFTER_RESTORE": NEVER,
        },
    ),
    "imports-expire": (
        scenarios.play_after_import,
        {f"{_OLD_FILES}.list_old_files": _list_with_imports, f"{_OLD_FILES}.may_expire": _may_expire_if_imported},
    ),
    "unpromoted-models-expire-at-once": (scenarios.reject_many_models, {f"{_OLD_FILES}.OLD_UNPROMOTED_MODELS": NEVER}),
    "unpromoted-models-displace-champions": (
        scenarios.reject_many_models,
        {f"{_OLD_COPIES}.list_old_files": _list_by_age},
    ),
    "imported-models-expire": (
        scenarios.reject_many_models,
        {
            f"{_OLD_FILES}.find_old_files_beyond_limits": _find_rejected_imports,
            f"{_OLD_FILES}.may_expire": lambda *_: True,
        },
    ),
    "imports-never-fade": (
        scenarios.play_after_import,
        {f"{CONTROLLERS}.training.imported_games._count_games_since": _count_stored_games_since},
    ),
    "second-copy-is-released-in-a-loop": (
        scenarios.keep_second_copies_of_old_champions,
        {f"{_OLD_COPIES}.SecondCopies": _SecondCopiesThatNeverLack},
    ),
    "input-is-released-in-a-loop": (
        scenarios.read_old_champion_repeatedly,
        {f"{_OLD_COPIES}.find_cached_old_copies": old_copies.find_redundant_old_copies},
    ),
    "second-copies-block-item": (
        scenarios.require_space_of_old_champions,
        {f"{_OLD_COPIES}.find_optional_copies": lambda state, node: set()},
    ),
}
REVERTS = {name: Revert(Rule.OLD_FILES, *arguments) for name, arguments in _SCENARIOS_AND_PATCHES.items()}
