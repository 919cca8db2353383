"""The model registry: candidate models, champions, promotion and rollback.

    model      candidate -> champion -> former -> champion (rollback)
               candidate -> rejected -> champion (by a later gauntlet, or by an operator who gives a reason)

A candidate that is skipped also becomes `rejected`.

A promotion specifies its evidence and the champion that the model was tested against. It is refused if either differs
from the cluster state. From feature level 2 on, a rejected model can also be promoted.
"""

from __future__ import annotations

from itertools import islice

from msgspec import UNSET
from msgspec.structs import replace

from statemachine.accounting.usage import config_totals
from statemachine.champions.periods import record_champion
from statemachine.cluster.outside_changes import name_changed_experiments, record_champion_change
from statemachine.commands.models import PromoteModel, RecordRating, RefuseModel, RollbackModel, SkipCandidate
from statemachine.commands.origins import Creator, Purpose
from statemachine.errors import Code, Refused
from statemachine.feature_levels import MODELS_SHARED_BY_BRANCHES, PROMOTION_OF_REJECTED_MODELS, UNGATED_PROMOTION
from statemachine.models import collapses, line_changes
from statemachine.models.rejections import SKIPPED
from statemachine.origins import get_model_origin
from statemachine.schema.champions import PROMOTION_CAUSES, PeriodCause
from statemachine.schema.gauntlets import Gauntlet, GauntletStatus
from statemachine.schema.models import FailedTests, Model, ModelStatus
from statemachine.state import State
from statemachine.tallies import total_games
from statemachine.transitions import handles
from statemachine.txn import Txn
from statemachine.types import Evidence, ReasonCode
from statemachine.work.availability import lacks_copy_for_promotion


def participant_model_digest(participant: str) -> str:
    """Return the digest of a participant's model, or "" for a baseline."""
    digest, at, _ = participant.partition("@")
    return digest if at else ""


#: The kinds of evidence that can justify a promotion.
EVIDENCE_KINDS = ("gauntlet", "initial", "operator")
#: The kind of evidence for a config that promotes every model. It exists from feature level 4 on.
UNGATED = "ungated"


def register_candidate(
    txn: Txn, digest: str, config: str, *, work: str = "", initial: bool = False, parent: str = ""
) -> None:
    """Register a model as a candidate for its config. Registering identical weights again has no effect.

    `work` is the ID of the work item that produced the model, or "" for an imported model.
    """
    existing = txn.models.get(digest)
    if existing is not None:
        if existing.config != config and not (work and _accept_duplicate_model_from_branch(txn, existing, config)):
            origin = f" from work item {work!r}" if work else ""
            raise Refused(
                Code.CONFLICT,
                f"cannot register model {digest[:12]}{origin} for {config or 'no config'}: it already belongs to "
                f"{existing.config}; each config needs its own weights",
            )
        return
    totals = config_totals(txn, config)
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


def _accept_duplicate_model_from_branch(txn: Txn, model: Model, config: str) -> bool:
    """Accept a job's model if another branch of the same game config has already produced it.

    A deterministic trainer produces identical weights from the same games. The model stays in its original config, and
    a branch that has no champion yet starts from it.
    """
    index = txn.state.index
    is_related = index.root_config(model.config) == index.root_config(config)
    if not is_related or not txn.cluster.supports(MODELS_SHARED_BY_BRANCHES):
        return False
    if config not in index.champions and config in txn.branches.rows:
        txn.branches.change(config, model=model.digest)
        record_champion(txn, config, model.digest, PeriodCause.INHERITED)
        line_changes.start_branch_line(txn, config, model.digest)
        return True
    return config in index.champions


@handles(PromoteModel)
def promote_model(txn: Txn, cmd: PromoteModel, cause: PeriodCause | None = None) -> dict[str, object]:
    """Make a model the champion. By default, the kind of the evidence determines the cause of its period."""
    model = _require_model_in_config(txn, cmd.model, cmd.config)
    champion = txn.state.index.champions.get(cmd.config, "")
    if model.status is ModelStatus.CHAMPION:
        return {"model": cmd.model, "repeat": True}
    if champion != cmd.previous:
        raise Refused(
            Code.CONFLICT,
            f"the champion of {cmd.config} is {champion[:12] or '(none)'}, but the promotion expected "
            f"{cmd.previous[:12] or '(none)'}; test the model again",
        )
    _check_promotable_status(txn, model)
    _check_promotion_evidence(txn, cmd, champion)
    _check_reachable_copy(txn, cmd.model)
    demote_champion(txn, cmd.config, champion)
    totals = config_totals(txn, cmd.config)
    spent = {} if totals.spent is UNSET else {"spent": totals.spent}
    txn.models.change(cmd.model, status=ModelStatus.CHAMPION, promoted_at_ms=txn.now_ms, evidence=cmd.evidence, **spent)
    cause = cause or PROMOTION_CAUSES[cmd.evidence.kind]
    record_champion(txn, cmd.config, cmd.model, cause, cmd.evidence.note)
    if cause is PeriodCause.OPERATOR:
        record_champion_change(txn, cmd.config, f"g{model.generation} (promoted manually)")
    elif champion and not model.work and cause is not PeriodCause.BRANCH_PROMOTION:
        record_champion_change(txn, cmd.config, f"g{model.generation} (imported)")
    line_changes.follow_new_champion(txn, cmd.config, cmd.model, champion, cause)
    collapses.trust_new_champion(txn, cmd.config, cmd.model)
    if champion:
        txn.totals.put(cmd.config, replace(totals, promotions=totals.promotions + 1))
    txn.emit(
        "ModelPromoted",
        cmd.model,
        config=cmd.config,
        previous=champion,
        evidence=cmd.evidence.kind,
        games=str(cmd.evidence.games),
        generation=str(model.generation),
        **_build_promotion_event_fields(txn, model, cmd),
    )
    return {"model": cmd.model, "previous": champion} | name_changed_experiments(txn)


def _check_promotable_status(txn: Txn, model: Model) -> None:
    """Refuse a promotion that the model's status does not allow."""
    name = model.digest[:12]
    if model.status is ModelStatus.FORMER:
        command = f"ringrift-node models rollback {model.config} {model.digest} --reason WHY"
        raise Refused(Code.ILLEGAL_TRANSITION, f"model {name} is a former champion; run `{command}` to restore it")
    if not txn.cluster.supports(PROMOTION_OF_REJECTED_MODELS):
        if model.status is ModelStatus.REJECTED:
            raise Refused(
                Code.ILLEGAL_TRANSITION,
                f"model {name} was rejected, and promoting a rejected model requires feature level 2; "
                "run `ringrift-node feature-level 2` first",
            )
    elif model.digest not in txn.artifacts.rows:
        # The files of rejected models, and of candidates whose gauntlet failed to run, are eventually deleted.
        raise Refused(Code.CONFLICT, f"the file of model {name} has been deleted; upload it again first")


def _check_reachable_copy(txn: Txn, digest: str) -> None:
    if lacks_copy_for_promotion(txn.state, digest):
        holders = txn.artifacts.require(digest).holders
        remedy = f"start {' or '.join(holders[:3])}" if holders else "upload the file again"
        raise Refused(
            Code.CONFLICT,
            f"model {digest[:12]} cannot become the champion, because no reachable node has its file; {remedy}, "
            "or choose another model",
        )


def _build_promotion_event_fields(txn: Txn, model: Model, cmd: PromoteModel) -> dict[str, str]:
    """Return the extra fields of a promotion event: the reason, and whether the promotion overrules a rejection."""
    if not txn.cluster.supports(PROMOTION_OF_REJECTED_MODELS):
        return {}
    return {"reason": cmd.evidence.note, "overruled": model.status if model.status is ModelStatus.REJECTED else ""}


def _check_promotion_evidence(txn: Txn, cmd: PromoteModel, champion: str) -> None:
    evidence = cmd.evidence
    if evidence.kind == UNGATED and txn.cluster.supports(UNGATED_PROMOTION):
        config = txn.state.config(cmd.config)
        if config is None or config.gate.promote != "always":
            raise Refused(Code.EVIDENCE, f"{cmd.config} requires a gauntlet, because its gate.promote is not `always`")
        return
    if evidence.kind not in EVIDENCE_KINDS:
        raise Refused(
            Code.INVALID, f"invalid evidence kind {evidence.kind!r}; expected one of {', '.join(EVIDENCE_KINDS)}"
        )
    if evidence.kind == "initial":
        if champion:
            raise Refused(Code.EVIDENCE, f"{cmd.config} already has a champion; replacing it requires a gauntlet")
        return
    if evidence.kind == "operator":
        if not evidence.note:
            raise Refused(Code.EVIDENCE, "a manual promotion requires a note that gives the reason")
        return
    gauntlet = txn.gauntlets.require(evidence.gauntlet)
    spec = gauntlet.spec
    if participant_model_digest(spec.opponent) != champion:
        raise Refused(
            Code.EVIDENCE,
            f"gauntlet {evidence.gauntlet!r} was played against {spec.opponent[:12]}, but the current champion is "
            f"{champion[:12] or '(none)'}; test the model again",
        )
    if gauntlet.status is not GauntletStatus.ACCEPTED or spec.candidate != cmd.model or spec.config != cmd.config:
        raise Refused(
            Code.EVIDENCE,
            f"gauntlet {evidence.gauntlet!r} did not accept model {cmd.model[:12]}: it tests "
            f"{spec.candidate[:12]} and its status is {gauntlet.status}",
        )
    games = total_games(gauntlet.tally)
    if games < spec.floor_games or evidence.games != games:
        raise Refused(
            Code.EVIDENCE,
            f"the game count in the evidence ({evidence.games}) must equal that of gauntlet {evidence.gauntlet!r} "
            f"({games}) and be at least {spec.floor_games}",
        )


@handles(RollbackModel)
def roll_back_champion(txn: Txn, cmd: RollbackModel, cause: PeriodCause = PeriodCause.ROLLBACK) -> dict[str, object]:
    model = _require_model_in_config(txn, cmd.model, cmd.config)
    champion = txn.state.index.champions.get(cmd.config, "")
    if champion == cmd.model:
        return {"model": cmd.model, "repeat": True}
    if champion != cmd.previous:
        raise Refused(
            Code.CONFLICT,
            f"the champion of {cmd.config} is {champion[:12]}, but the rollback expected {cmd.previous[:12]}",
        )
    if model.status is not ModelStatus.FORMER:
        raise Refused(
            Code.ILLEGAL_TRANSITION,
            f"cannot roll back to model {cmd.model[:12]}: its status is {model.status}; expected a former champion",
        )
    if cmd.model not in txn.artifacts.rows:
        raise Refused(
            Code.CONFLICT, f"the file of model {cmd.model[:12]} has been deleted; roll back to a more recent champion"
        )
    _check_reachable_copy(txn, cmd.model)
    demote_champion(txn, cmd.config, champion)
    txn.models.change(cmd.model, status=ModelStatus.CHAMPION, promoted_at_ms=txn.now_ms)
    record_champion(txn, cmd.config, cmd.model, cause, cmd.reason)
    # Only the regression check states an origin.
    if cause is PeriodCause.ROLLBACK and not txn.origin:
        record_champion_change(txn, cmd.config, f"g{model.generation} (restored manually)")
    line_changes.follow_new_champion(txn, cmd.config, cmd.model, champion, cause)
    collapses.trust_new_champion(txn, cmd.config, cmd.model)
    txn.emit("PromotionRolledBack", cmd.model, config=cmd.config, previous=champion, reason=cmd.reason)
    test = txn.gauntlets.get(txn.origin.group) if txn.origin else None
    if test is not None and test.reason_code is ReasonCode.CLEAR_LOSS:
        collapses.record_collapse(txn, champion, cmd.model, cmd.reason, has_played=True)
    return {"model": cmd.model, "previous": champion} | name_changed_experiments(txn)


@handles(RecordRating)
def record_rating(txn: Txn, cmd: RecordRating) -> bool:
    """Store a champion's rating, unless another model became champion while the ratings were being fitted."""
    if txn.state.index.champions.get(cmd.config) != cmd.model:
        raise Refused(
            Code.CONFLICT, f"model {cmd.model[:12]} is not the champion of {cmd.config}; fit the ratings again"
        )
    txn.totals.put(
        cmd.config, replace(config_totals(txn, cmd.config), champion_elo=UNSET if cmd.elo is None else cmd.elo)
    )
    return True


@handles(RefuseModel)
def reject_after_baseline_check(txn: Txn, cmd: RefuseModel) -> bool:
    """Reject a candidate model that failed its baseline check. Return False if it is no longer a candidate."""
    model = _require_model_in_config(txn, cmd.model, cmd.config)
    if model.status is not ModelStatus.CANDIDATE:
        return False
    txn.models.change(cmd.model, status=ModelStatus.REJECTED, evidence=Evidence(kind="validation", note=cmd.reason))
    detail = {"config": model.config, "generation": str(model.generation), "reason": cmd.reason[:256]}
    txn.emit("CandidateRejected", cmd.model, **detail)
    champion = txn.state.index.champions.get(cmd.config, "")
    collapses.record_collapse(txn, cmd.model, champion, cmd.reason, has_played=False)
    return True


@handles(SkipCandidate)
def skip_candidate(txn: Txn, cmd: SkipCandidate) -> bool:
    """Withdraw a candidate model from gating. Return False if it is no longer a candidate, or is playing a match."""
    model = _require_model_in_config(txn, cmd.model, cmd.config)
    tests = (txn.gauntlets.require(name) for name in txn.state.index.tests.get(cmd.model, ()))
    if model.status is not ModelStatus.CANDIDATE or any(test.status is GauntletStatus.RUNNING for test in tests):
        return False
    txn.models.change(cmd.model, status=ModelStatus.REJECTED, evidence=SKIPPED)
    txn.emit("CandidateSkipped", cmd.model, config=cmd.config, generation=str(model.generation))
    return True


def record_gauntlet_that_failed_to_run(txn: Txn, digest: str, reason: str) -> None:
    """Record that a candidate model's gauntlet failed to run. This is not a verdict, so the model stays a candidate."""
    model = txn.models.require(digest)
    if model.status is ModelStatus.CANDIDATE:
        previous_failures = model.failed_tests.count if model.failed_tests else 0
        txn.models.change(digest, failed_tests=FailedTests(previous_failures + 1, txn.now_ms, reason))
        txn.emit("CandidateNotTested", digest, config=model.config, generation=str(model.generation), reason=reason)


def get_failed_gauntlets_of_candidate(model: Model) -> FailedTests | None:
    """Return the record of failed gauntlets for a model that is still a candidate, if any."""
    if model.status is not ModelStatus.CANDIDATE:
        return None
    return model.failed_tests or None


def find_gauntlet_that_promoted_model(state: State, model: Model) -> Gauntlet | None:
    """Return the gauntlet that promoted a model, or None if no gauntlet did."""
    if not model.promoted_at_ms or model.evidence is None:
        return None
    return state.gauntlets.get(model.evidence.gauntlet)


def may_skip_gating_match(state: State, digest: str) -> bool:
    """Return whether a controller may promote a model untested. A `submit` token cannot produce such a model."""
    origin = get_model_origin(state.artifacts, state.models[digest])
    if origin.creator is Creator.USER:
        return origin.purpose is Purpose.IMPORT
    # Any `submit` token can start a search, whose items the leader queues.
    return origin.creator is Creator.UNKNOWN or origin.purpose is not Purpose.SEARCH


def is_initial_champion(model: Model) -> bool:
    """Return whether a model became champion without a gauntlet, because its config had no champion yet."""
    return model.evidence is not None and model.evidence.kind == "initial"


def list_deletable_models(state: State, config: str) -> list[Model]:
    """Return the models of a config whose files exist and may be deleted.

    Rejected models and candidates that could not be tested come first, followed by former champions that are too old
    for a rollback. Each group is ordered oldest first. Kept models and models that a running branch uses are excluded.
    """
    branches = state.index.branches.get(state.index.root_config(config), {}).values()
    used_by_branches = {branch.model for branch in branches if not branch.finished_at_ms}
    # The last champion of a smaller network is needed to roll back a growth attempt.
    used_by_branches.update(branch.taken_over.before for branch in branches if branch.growth and branch.taken_over)

    def is_unprotected(model: Model) -> bool:
        return model.config == config and not model.kept and model.digest not in used_by_branches

    champions = (state.models[digest] for _, _, digest in reversed(state.index.promoted_models.get(config, ())))
    former_digests = (m.digest for m in champions if m.status is ModelStatus.FORMER and is_unprotected(m))
    rollback_targets = set(islice(former_digests, state.retention.former_models))
    # A long run has far fewer files than models.
    stored = (state.models[digest] for digest in (state.models.keys() & state.artifacts.keys()) - rollback_targets)
    never_promoted = []
    former = []
    for model in sorted(filter(is_unprotected, stored), key=lambda model: model.seq):
        if model.status is ModelStatus.FORMER:
            former.append(model)
        elif model.status is ModelStatus.REJECTED or get_failed_gauntlets_of_candidate(model):
            never_promoted.append(model)
    return never_promoted + sorted(former, key=lambda model: model.promoted_at_ms)


def demote_champion(txn: Txn, config: str, champion: str) -> None:
    """Mark a config's champion as a former champion, unless the model belongs to another config, such as its parent."""
    if champion and txn.models.require(champion).config == config:
        txn.models.change(champion, status=ModelStatus.FORMER)


def _require_model_in_config(txn: Txn, digest: str, config: str) -> Model:
    model = txn.models.require(digest)
    if model.config != config:
        raise Refused(Code.INVALID, f"model {digest[:12]} belongs to config {model.config}, not {config}")
    return model
