"""The command `workload adopt`: has the loop run the programs of a checkout."""

from __future__ import annotations

import shutil
import sys
import tempfile
import time
from collections.abc import Iterable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Annotated

import msgspec
from click.exceptions import Exit
from msgspec.structs import replace

from executors.storage.durable_files import sha256_of
from ringrift_cluster.cli.commands.workload.trial_output import told
from ringrift_cluster.cli.commands.workload.versions import publish
from ringrift_cluster.cli.core.checks import settled_feature_level
from ringrift_cluster.cli.core.command import Argument, Option
from ringrift_cluster.cli.core.context import EXIT_REFUSED, EXIT_USAGE, CliCall, fail
from ringrift_cluster.cli.core.interrupts import interrupts
from ringrift_cluster.cli.render.output import print_text
from ringrift_cluster.cli.render.table import Printable, Table
from ringrift_cluster.client import Client, NotFound
from ringrift_cluster.projects import capabilities as abilities
from ringrift_cluster.projects import code_versions, manifest, setting_changes, sizing, stage_trials, wizard
from ringrift_cluster.projects.capabilities import Abilities, AbilityTrials
from ringrift_cluster.projects.code_versions import PackedVersion
from ringrift_cluster.projects.manifest import BadProject, Project
from ringrift_cluster.projects.stage_trials import StageResult
from ringrift_cluster.protocol.models import ModelFilter
from ringrift_cluster.protocol.settings import SettingView
from statemachine.cluster.control import SUPPORTED_FEATURE_LEVEL
from statemachine.feature_levels import as_known_at
from statemachine.schema.peers import PeerStatus
from statemachine.settings import codec as settings_codec
from statemachine.settings.game_configs import GameConfig

#: how long the command waits for the first job of the loop, and how often it looks
BEGIN_S, LOOK_S = 60.0, 0.5


class Adopted(msgspec.Struct, frozen=True):
    """What was found and which settings were written, or would be."""

    checkout: str
    #: empty: that of each node
    python: str
    gpus: bool
    stages: list[StageResult]
    settings: dict[str, msgspec.Raw]
    #: names of those settings that were written: all, or the templates of the stages that work
    written: list[str]
    #: what the programs cannot do, what the loop does instead, and its sizes
    notes: list[str] = []
    #: settings that are not as the checkout says, with the fields that differ; none of a new one
    changes: dict[str, list[str]] = {}
    #: those of them that stay as somebody has set them
    kept: list[str] = []
    #: the version that new jobs ran before; empty: none
    before: str = ""


OfProject = Annotated[
    str,
    Option("--project", help="The project that it is, where that was adopted from another folder.", names="project"),
]


def adopt(
    call: CliCall,
    checkout: Annotated[Path, Argument(help="A RingRift checkout, or one with a ringrift.toml.")],
    python: Annotated[Path | None, Option(help="Its Python; else that of its .venv or venv, or of each node.")] = None,
    config: Annotated[list[str] | None, Option(help="Game configs to play, such as square8_2p.")] = None,
    gpus: Annotated[
        bool | None, Option("--gpus/--no-gpus", help="Whether programs get GPUs; else whether a node has one.")
    ] = None,
    trial: Annotated[
        bool, Option("--try/--no-try", help="Try what the programs do; else only ask known ones for their options.")
    ] = True,
    reset: Annotated[
        bool, Option("--reset", help="Also replace what somebody has changed since, and choose sizes anew.")
    ] = False,
    of_project: OfProject = "",
    in_place: Annotated[
        bool, Option("--in-place", help="Do not bring its files to the nodes: each has them at the same path.")
    ] = False,
    dry_run: Annotated[bool, Option("--dry-run", help="Print what would be set, and run and write nothing.")] = False,
) -> None:
    """Have the loop run the programs of a checkout. They travel to the nodes."""
    checkout = checkout.expanduser().absolute()
    try:
        if not dry_run and wizard.is_needed(checkout):
            wizard.for_stages(checkout)
        interpreter = manifest.python_of(checkout, python)
        with call.connect() as client, tempfile.TemporaryDirectory(prefix="ringrift-version-") as place:
            one = _Adoption(client, checkout, interpreter, gpus, config, of_project)
            copy = one.found if in_place else one.pack(Path(place), quiet=call.as_json, dry_run=dry_run)
            trials = [] if dry_run else list(_tried(copy, one.configs, one.python, call, client, run=trial))
            stages = code_versions.explained(
                [stage for tried in trials for stage in tried.stages], one.found, copy.checkout
            )
            jobs = _jobs_at_a_time(client, one.gpus)
            notes = one.fit(trials, jobs, reset=reset)
            told = one.write(stages, trials, notes, reset=reset, dry_run=dry_run)
            call.emit(told, _adopted_lines)
            good = not any(stage.problem for stage in stages)
            if good and stages and jobs and not call.as_json:
                _wait_for_first_job(client, one.keys[0])
    except BadProject as error:
        raise fail(f"{error}.", EXIT_USAGE) from error
    if not good:
        raise Exit(EXIT_REFUSED)
    for ended in trials:
        shutil.rmtree(ended.place, ignore_errors=True)


class _Adoption:
    """What one run of the command has found out of the checkout and of the cluster, in the order of the methods."""

    def __init__(
        self, client: Client, checkout: Path, python: str, gpus: bool | None, configs: list[str] | None, name: str
    ) -> None:
        """Raises BadProject."""
        self._client = client
        self._given_python = python
        self._level = settled_feature_level(client)
        if self._level < SUPPORTED_FEATURE_LEVEL:
            not_uploaded = ", and the project's files are not uploaded" if self._level < 3 else ""
            print_text(
                f"ringrift-node: the cluster is at feature level {self._level}, so settings that need a higher level"
                f" are omitted{not_uploaded}. Raise the level with `ringrift-node feature-level {self._level + 1}`"
                " and run this command again to apply them.",
                err=True,
            )
        self.gpus = gpus if gpus is not None else client.gpus().offered > 0
        found = manifest.find(checkout, python, self.gpus)
        self.keys = tuple(configs or found.configs)
        self._there = {row.name: row for row in client.settings().settings if row.version}
        self._name = name or setting_changes.project_name(self._there, found.checkout)
        own = str(found.checkout), self._name
        self._others = setting_changes.templates_of_others(self._there, own, self.keys)
        first = setting_changes.first_checkout(self._there, self._name, found.checkout)
        self.found = manifest.apart(found, self._others, first)
        self.configs = {key: manifest.game_config(self.found, key) for key in self.keys}
        for key, value in self.configs.items():
            _refuse_other_models(client, self._there.get(f"config/{key}"), key, value)
        self._packed: PackedVersion | None = None

    @property
    def python(self) -> str:
        return self._given_python or sys.executable

    def pack(self, place: Path, *, quiet: bool, dry_run: bool) -> Project:
        """Pack the files, where the cluster knows how they travel; returns the project as nodes will have it."""
        if self._level < 3:
            return self.found
        self.found = replace(self.found, travels=self._name)
        with told(quiet=quiet or dry_run) as observer:
            observer.tries("version", "its files, as nodes will have them")
            if dry_run:
                return self.found
            self._packed = code_versions.pack(self.found, place)
            return code_versions.unpack(self.found, self._packed, place)

    def fit(self, trials: list[_Tried], jobs: int, *, reset: bool) -> list[str]:
        """Choose the sizes of the loop by what the programs can do; returns what is to be said of both."""
        known = {
            key: None if reset else setting_changes.adopted(self._there, key, value)
            for key, value in self.configs.items()
        }
        can = {key: tried.abilities for tried in trials for key in tried.keys if tried.abilities}
        if (self.found.checkout / manifest.FILE).is_file():
            can = setting_changes.remembered(self._there, known) | can
        for key, ability in can.items():
            fit = abilities.fitted(self.found, ability, max(jobs, 1), self.configs[key].players, known[key])
            self.found = replace(self.found, stages=fit.stages)
            self.configs[key] = manifest.game_config(fit, key)
        notes = list(dict.fromkeys(note for one in can.values() for note in one.notes))
        return notes + [f"{key}: {sizing.in_words(one)}" for key, one in self.configs.items()]

    def write(
        self, stages: list[StageResult], trials: list[_Tried], notes: list[str], *, reset: bool, dry_run: bool
    ) -> Adopted:
        """Write what differs from the cluster's settings: all, or the templates that work where some do not."""
        good, packed, there = not any(stage.problem for stage in stages), self._packed, self._there
        wanted = _settings(self.found, self._given_python, self.configs, self._level)
        wanted = {name: value for name, value in wanted.items() if name.removeprefix("template/") not in self._others}
        # What else somebody has changed in these stays, and so does its author.
        grown = {} if reset else setting_changes.with_new_stages(there, wanted)
        there = there | grown
        changes = setting_changes.find(there, wanted)
        kept = [] if reset else [name for name in changes if setting_changes.is_own(name, there, wanted)]
        wanted = {name: wanted[name] for name in changes if name not in kept}
        wanted |= {name: row.value for name, row in grown.items()}
        working = {f"template/{stage.template}" for stage in stages}
        working -= {f"template/{stage.template}" for stage in stages if stage.problem}
        # Without its version a project has no files for the templates that work.
        written = [] if dry_run else [name for name in wanted if good or (name in working and not packed)]
        if packed and good:
            publish(self._client, self.found, packed, there)
            notes = notes + code_versions.notes_on(self.found, packed)
        first = _first_models(self._client, self.found, trials) if good else {}
        for name in written:
            self._client.change_setting(name, wanted[name], by=grown[name].by if name in grown else "adopt")
        for key, digest in first.items():
            self._client.promote(key, digest, "the first model of its config, which the trial of its programs made")
        before = now.title if (now := setting_changes.selected_version(there, self._name)) else ""
        checkout = str(self.found.checkout)
        return Adopted(checkout, self._given_python, self.gpus, stages, wanted, written, notes, changes, kept, before)


class _Tried(msgspec.Struct, frozen=True):
    """Configs for the same number of players, and what the trials with the first of them came to."""

    keys: list[str]
    place: Path
    stages: list[StageResult]
    #: of the programs of a project with a file of its own
    abilities: Abilities | None = None


def _tried(
    found: Project, configs: dict[str, GameConfig], python: str, call: CliCall, client: Client, *, run: bool
) -> Iterator[_Tried]:
    """Try the programs with one config for each number of players, until something fails. Raises BadProject."""
    first: dict[str, str] = {}
    numbers = sorted({one.players for one in configs.values()})
    for players in numbers:
        keys = [key for key, one in configs.items() if one.players == players]
        place = Path(tempfile.mkdtemp(prefix="ringrift-adopt-"))
        with interrupts() as interrupted, told(quiet=call.as_json) as observer:
            if len(numbers) > 1:
                observer.tries(keys[0], f"{players} players")
            stages = []
            for stage in stage_trials.try_stages(
                found, keys[0], python, place, run=run, interrupted=interrupted, observer=observer
            ):
                stages.append(stage)
                if stage.stage == "initial" and stage.file and _begins_with_trial(client, found, keys[0]):
                    _refuse_known_weights(client, keys[0], Path(stage.file), first)
            can = None
            if run and (found.checkout / manifest.FILE).is_file() and not any(stage.problem for stage in stages):
                more = AbilityTrials(found, keys[0], stages, place, interrupted=interrupted, observer=observer)
                can = more.find(configs[keys[0]].gate.baselines)
                stages += can.failed
        yield _Tried(keys, place, stages, can)
        if any(stage.problem for stage in stages):
            return


def _jobs_at_a_time(client: Client, gpus: bool) -> int:
    """How many jobs the fleet runs at a time."""
    if gpus:
        return client.gpus().offered
    peers = [peer for peer in client.peers().peers if peer.status is PeerStatus.ALIVE and not peer.draining]
    return sum(peer.facts.cpu_slots for peer in peers)


def _first_models(client: Client, found: Project, trials: list[_Tried]) -> dict[str, str]:
    """Upload the models of the trials for configs without a champion, so that nobody waits for other ones."""
    made = {
        one.keys[0]: stage.file for one in trials for stage in one.stages if stage.stage == "initial" and stage.file
    }
    return {
        key: client.upload(Path(file), kind="model", config=key)
        for key, file in made.items()
        if _begins_with_trial(client, found, key)
    }


def _begins_with_trial(client: Client, found: Project, key: str) -> bool:
    """Whether the model that a config's trial makes is its first one: not where the loop's own items do more."""
    if any(stage.trial for stage in found.stages if stage.name == "initial"):
        return False
    return not client.models(ModelFilter(config=key, status="champion", limit=1)).models


def _wait_for_first_job(client: Client, key: str) -> None:
    """Say what the loop waits for, until it plays."""
    said, until = "", time.monotonic() + BEGIN_S
    while time.monotonic() < until:
        stages = [stage for one in client.pipeline().configs if one.config == key for stage in one.stages]
        now = next(
            (f"{stage.stage:<12} {stage.state}" for stage in stages if stage.stage in ("initial", "selfplay")), ""
        )
        if now != said:
            print_text(now, err=True)
            said = now
        if any(stage.running for stage in stages):
            return
        time.sleep(LOOK_S)  # the leader queues the first items within a second or two


def _settings(found: Project, python: str, configs: dict[str, GameConfig], level: int) -> dict[str, msgspec.Raw]:
    """The templates of the stages, those of the other scripts of a known project, and the configs.

    A cluster below level 3 does without what came with it. What came before is needed, and asks for the level.
    """
    templates = {stage.template: stage.program for stage in found.stages}
    if not (found.checkout / manifest.FILE).is_file():
        others = sorted(path.stem for path in manifest.TEMPLATES.glob("*.json"))
        templates = {
            name: manifest.placed(manifest.shipped(name), found.checkout, python) for name in others
        } | templates
    values = {f"template/{name}": value for name, value in templates.items()}
    values = {name: code_versions.placed(value, found) for name, value in values.items()}
    named = {**values, **{f"config/{key}": value for key, value in configs.items()}}
    known = {name: as_known_at(value, max(level, 2)) for name, value in named.items()}
    return {name: msgspec.Raw(settings_codec.encode(value).encode()) for name, value in known.items()}


def _refuse_other_models(client: Client, row: SettingView | None, key: str, wanted: GameConfig) -> None:
    """The models of other programs cannot be read by these."""
    if row is None:
        return
    old = msgspec.json.decode(row.value, type=GameConfig)
    if old.initial.template != wanted.initial.template and client.models(ModelFilter(config=key, limit=1)).models:
        raise BadProject(
            f"config/{key} has models of its template {old.initial.template!r}, which other programs cannot read; "
            "choose another --config"
        )


def _refuse_known_weights(client: Client, key: str, file: Path, first: dict[str, str]) -> None:
    """A model belongs to one config. `first` has the configs of those that other trials made, by digest.

    Raises BadProject before the other stages take their time.
    """
    digest = sha256_of(file)
    owner = first.setdefault(digest, key)
    with suppress(NotFound):
        owner = client.model(digest).model.config
    if owner != key:
        raise BadProject(
            f"[initial] makes the same weights for {key} as for {owner}, and a model belongs to one config; "
            "have its program draw them with {seed}, which differs"
        )


def _adopted_lines(value: Adopted) -> Iterable[Printable]:
    bad = [stage for stage in value.stages if stage.problem]
    for stage in bad:
        yield f"{stage.stage} failed with the template {stage.template}:"
        yield "\n".join(f"  {line}" for line in stage.problem.splitlines())
        if stage.folder:
            yield f"  its logs are in {stage.folder}"
    if bad:
        then = f"New jobs go on with version {value.before} until" if value.before else "The loop begins when"
        yield f"written: {', '.join(value.written) or 'nothing'}. {then} all stages work:"
        yield "correct what failed and run the same command again"
        return
    for name in value.kept:
        stays = "gets the new stages and else stays" if name in value.settings else "stays"
        yield f"{name} {stays} as somebody has set it; --reset replaces it:"
        yield from (f"  {line}" for line in value.changes[name])
    if not value.stages:
        told = {name: "\n".join(lines) for name, lines in value.changes.items()}
        told |= dict.fromkeys(value.kept, "with the new stages")
        rows = ((name, told.get(name) or bytes(text).decode()) for name, text in value.settings.items())
        yield Table(["setting", "value"], rows)
        return
    yield f"{len(value.settings)} settings are written; the loop runs on {'GPUs' if value.gpus else 'CPUs'}:"
    yield from (f"  ringrift-node settings show {name}" for name in value.settings if name.startswith("config/"))
    yield from value.notes
    yield "see what it does with `ringrift-node pipeline` and `ringrift-node events -f`"
