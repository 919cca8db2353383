"""The model registry: candidates, champions, promotion and rollback.

    model      candidate -> champion -> former -> champion (rollback)
               candidate -> rejected -> champion (a later test, or an operator with a reason)

A promotion names the champion that the model was tested against and the evidence; it is refused when either differs
from the rows. From feature level 2 on, a rejected model can be promoted too.
"""

from __future__ import annotations

from msgspec import UNSET
from msgspec.structs import replace

from statemachine.accounting.usage import totals_of
from statemachine.commands.models import PromoteModel, RecordRating, RefuseModel, RollbackModel
from statemachine.errors import Code, Refused
from statemachine.schema.gauntlets import Gauntlet, GauntletStatus
from statemachine.schema.models import FailedTests, Model, ModelStatus
from statemachine.state import TOLD_LEVEL, State, Txn
from statemachine.tallies import games_of
from statemachine.types import Evidence


def model_of(participant: str) -> str:
    """The model's digest, or an empty text for a baseline."""
    digest, at, _ = participant.partition("@")
    return digest if at else ""


#: kinds of evidence a promotion may name
EVIDENCE_KINDS = ("gauntlet", "initial", "operator")


def register(txn: Txn, digest: str, config: str, *, work: str = "", initial: bool = False, parent: str = "") -> None:
    """Register a model as a candidate of its config; the same weights again stay one model.

    `work` is the item that made it, empty for one that was brought from outside.
    """
    old = txn.models.get(digest)
    if old is not None:
        if old.config != config and not (work and _accept_from_related_config(txn, old, config)):
            made = f" by work {work!r}" if work else ""
            raise Refused(
                Code.CONFLICT,
                f"model {digest[:12]} for {config or 'no config'}{made} is a model of {old.config} already; "
                "give each config weights of its own",
            )
        return
    totals = totals_of(txn, config)
    generation = 0 if initial else totals.generations + 1
    txn.totals.put(config, replace(totals, generations=max(totals.generations, generation)))
    txn.models.put(
        digest,
        Model(
            digest=digest,
            config=config,
            generation=generation,
            status=ModelStatus.CANDIDATE,
            seq=txn.next_seq(),
            created_at_ms=txn.now_ms,
            parent=parent,
            work=work,
            games_seen=totals.games,
        ),
    )
    txn.emit("ModelTrained", digest, config=config, generation=str(generation))


def _accept_from_related_config(txn: Txn, model: Model, config: str) -> bool:
    """Accept a job's model that another branch of the same game config has already produced.

    A deterministic trainer makes identical weights from the same games. The model keeps its config; a branch that has
    no champion yet starts from it.
    """
    index = txn.state.index
    related = txn.cluster.feature_level >= 4 and index.game_of(model.config) == index.game_of(config)
    if related and config not in index.champions and config in txn.branches.rows:
        txn.branches.change(config, model=model.digest)
        return True
    return related and config in index.champions


def promote(txn: Txn, cmd: PromoteModel) -> dict[str, object]:
    row = _of_config(txn, cmd.model, cmd.config)
    champion = txn.state.index.champions.get(cmd.config, "")
    if row.status is ModelStatus.CHAMPION:
        return {"model": cmd.model, "repeat": True}
    if champion != cmd.previous:
        raise Refused(
            Code.CONFLICT,
            f"the champion of {cmd.config} is {champion[:12] or 'nobody'}, not "
            f"{cmd.previous[:12] or 'nobody'}; test again",
        )
    _check_status(txn, row)
    _check_evidence(txn, cmd, champion)
    demote(txn, cmd.config, champion)
    totals = totals_of(txn, cmd.config)
    spent = {} if totals.spent is UNSET else {"spent": totals.spent}
    txn.models.change(cmd.model, status=ModelStatus.CHAMPION, promoted_at_ms=txn.now_ms, evidence=cmd.evidence, **spent)
    if champion:
        txn.totals.put(cmd.config, replace(totals, promotions=totals.promotions + 1))
    txn.emit(
        "ModelPromoted",
        cmd.model,
        config=cmd.config,
        previous=champion,
        evidence=cmd.evidence.kind,
        games=str(cmd.evidence.games),
        generation=str(row.generation),
        **_overruled(txn, row, cmd),
    )
    return {"model": cmd.model, "previous": champion}


def _check_status(txn: Txn, row: Model) -> None:
    """Refuse a promotion that the status of the model does not allow."""
    name = row.digest[:12]
    if row.status is ModelStatus.FORMER:
        way = f"ringrift-node models rollback {row.config} {row.digest} --reason WHY"
        raise Refused(Code.ILLEGAL_TRANSITION, f"model {name} is a former champion; `{way}` puts it back")
    if txn.cluster.feature_level < 2:
        if row.status is ModelStatus.REJECTED:
            raise Refused(
                Code.ILLEGAL_TRANSITION,
                f"model {name} is rejected; only a candidate is promoted below feature level 2, which "
                "`ringrift-node feature-level 2` begins",
            )
    elif row.digest not in txn.artifacts.rows:
        # Rejected models and candidates whose test failed lose their files in time.
        raise Refused(Code.CONFLICT, f"the file of model {name} was forgotten; upload it again first")


def _overruled(txn: Txn, row: Model, cmd: PromoteModel) -> dict[str, str]:
    """Further details of a promotion's event: the reason, and the rejection that it overrules."""
    if txn.cluster.feature_level < 2:
        return {}
    return {"reason": cmd.evidence.note, "overruled": row.status if row.status is ModelStatus.REJECTED else ""}


def _check_evidence(txn: Txn, cmd: PromoteModel, champion: str) -> None:
    evidence = cmd.evidence
    if evidence.kind not in EVIDENCE_KINDS:
        raise Refused(Code.INVALID, f"evidence is one of {', '.join(EVIDENCE_KINDS)}, not {evidence.kind!r}")
    if evidence.kind == "initial":
        if champion:
            raise Refused(Code.EVIDENCE, f"{cmd.config} has a champion; another needs a gauntlet")
        return
    if evidence.kind == "operator":
        if not evidence.note:
            raise Refused(Code.EVIDENCE, "an operator's promotion needs a note that says why")
        return
    gauntlet = txn.gauntlets.require(evidence.gauntlet)
    spec = gauntlet.spec
    if model_of(spec.opponent) != champion:
        raise Refused(
            Code.EVIDENCE,
            f"gauntlet {evidence.gauntlet!r} was played against {spec.opponent[:12]}, the champion is "
            f"{champion[:12] or 'nobody'}; test again",
        )
    if gauntlet.status is not GauntletStatus.ACCEPTED or spec.candidate != cmd.model or spec.config != cmd.config:
        raise Refused(
            Code.EVIDENCE,
            f"gauntlet {evidence.gauntlet!r} is {gauntlet.status} for {spec.candidate[:12]}; "
            f"it does not accept {cmd.model[:12]}",
        )
    games = games_of(gauntlet.tally)
    if games < spec.floor_games or evidence.games != games:
        raise Refused(
            Code.EVIDENCE,
            f"the evidence names {evidence.games} games, gauntlet {evidence.gauntlet!r} counted {games} "
            f"with a floor of {spec.floor_games}",
        )


def rollback(txn: Txn, cmd: RollbackModel) -> dict[str, object]:
    row = _of_config(txn, cmd.model, cmd.config)
    champion = txn.state.index.champions.get(cmd.config, "")
    if champion == cmd.model:
        return {"model": cmd.model, "repeat": True}
    if champion != cmd.previous:
        raise Refused(Code.CONFLICT, f"the champion of {cmd.config} is {champion[:12]}, not {cmd.previous[:12]}")
    if row.status is not ModelStatus.FORMER:
        raise Refused(
            Code.ILLEGAL_TRANSITION, f"model {cmd.model[:12]} is {row.status}; only a former champion returns"
        )
    if cmd.model not in txn.artifacts.rows:
        raise Refused(Code.CONFLICT, f"the file of model {cmd.model[:12]} was forgotten; go back to a later champion")
    demote(txn, cmd.config, champion)
    txn.models.change(cmd.model, status=ModelStatus.CHAMPION, promoted_at_ms=txn.now_ms)
    txn.emit("PromotionRolledBack", cmd.model, config=cmd.config, previous=champion, reason=cmd.reason)
    return {"model": cmd.model, "previous": champion}


def record_rating(txn: Txn, cmd: RecordRating) -> bool:
    """Store the rating of a champion, unless another model became champion during the fit."""
    if txn.state.index.champions.get(cmd.config) != cmd.model:
        raise Refused(
            Code.CONFLICT, f"model {cmd.model[:12]} is not the champion of {cmd.config}; fit the ratings again"
        )
    txn.totals.put(cmd.config, replace(totals_of(txn, cmd.config), champion_elo=UNSET if cmd.elo is None else cmd.elo))
    return True


def refuse(txn: Txn, cmd: RefuseModel) -> bool:
    """Reject a candidate that did not pass its validation; false when it is no candidate any more."""
    row = _of_config(txn, cmd.model, cmd.config)
    if row.status is not ModelStatus.CANDIDATE:
        return False
    txn.models.change(cmd.model, status=ModelStatus.REJECTED, evidence=Evidence(kind="validation", note=cmd.reason))
    detail = {"config": row.config, "generation": str(row.generation), "reason": cmd.reason[:256]}
    txn.emit("CandidateRejected", cmd.model, **detail)
    return True


def reject_candidate(txn: Txn, digest: str, evidence: Evidence) -> None:
    row = txn.models.require(digest)
    if row.status is ModelStatus.CANDIDATE:
        kept = {"evidence": evidence} if txn.cluster.feature_level >= TOLD_LEVEL else {}
        txn.models.change(digest, status=ModelStatus.REJECTED, **kept)
        why = txn.told(reason=evidence.note, games=str(evidence.games))
        txn.emit("CandidateRejected", digest, config=row.config, generation=str(row.generation), **why)


def note_failed_test(txn: Txn, digest: str, reason: str) -> None:
    """Record that a candidate's test failed. That is no verdict: it stays a candidate."""
    row = txn.models.require(digest)
    if row.status is ModelStatus.CANDIDATE:
        before = row.failed_tests.count if row.failed_tests else 0
        txn.models.change(digest, failed_tests=FailedTests(before + 1, txn.now_ms, reason))
        txn.emit("CandidateNotTested", digest, config=row.config, generation=str(row.generation), reason=reason)


def failed_tests_of(row: Model) -> FailedTests | None:
    """The failed tests of a candidate that has no verdict yet, if any."""
    return row.failed_tests or None if row.status is ModelStatus.CANDIDATE else None


def promoting_test(state: State, row: Model) -> Gauntlet | None:
    """The test that made a model champion; None for one that no test promoted."""
    return state.gauntlets.get(row.evidence.gauntlet) if row.promoted_at_ms and row.evidence is not None else None


def was_first(row: Model) -> bool:
    """Whether a model became champion without a test, because its config had none."""
    return row.evidence is not None and row.evidence.kind == "initial"


def deletable_models(state: State, config: str) -> list[Model]:
    """Models of a config whose files may be deleted, oldest first: the rejected, those that could not be tested, and
    former champions that are too old for a rollback. None of them is one that somebody keeps, or that plays for a
    branch."""
    branches = state.index.branches.get(state.index.game_of(config), {}).values()
    playing = {branch.model for branch in branches if not branch.finished_at_ms}
    shelf = state.index.models.get(config)
    rows = [row for _, digest in shelf or () if not (row := state.models[digest]).kept and digest not in playing]
    former = sorted(
        (row for row in rows if row.status is ModelStatus.FORMER), key=lambda row: (row.promoted_at_ms, row.seq)
    )
    return [
        *(row for row in rows if row.status is ModelStatus.REJECTED or failed_tests_of(row)),
        *former[: -state.retention.former_models],
    ]


def demote(txn: Txn, config: str, champion: str) -> None:
    """Another model takes the place of a config's champion. That of its parent plays on for itself."""
    if champion and txn.models.require(champion).config == config:
        txn.models.change(champion, status=ModelStatus.FORMER)


def _of_config(txn: Txn, digest: str, config: str) -> Model:
    row = txn.models.require(digest)
    if row.config != config:
        raise Refused(Code.INVALID, f"model {digest[:12]} plays {row.config}, not {config}")
    return row
