"""Decides whether the work of a stopped job counts. If it does not, the item is requeued with its checkpoint. No I/O.

    the program                                                  what counts
    had exited successfully before the signal                    everything; the job was not stopped
    exited by itself, with `"stopped": true` in result.json      that result
    ended in any other way                                       the files of the output rules with `partial`

A partial result must pass the checks of any result, so it has every required output. `stopped_matches` has the rules
for matches.
"""

from __future__ import annotations

import signal

from executors.process.shim_client import ExitRecord
from executors.results import exit_status, result_format
from executors.results.outcome import Failure
from executors.results.result_format import NoUsableResult
from statemachine.schema.artifacts import TRAINING_STATE
from statemachine.schema.work import Work
from statemachine.settings.templates import OutputRule, Template


def explain_unusable_result_file(result: bytes, ended: ExitRecord, template: Template) -> str:
    """Return why the result.json of a stopped program does not count, or "" if it does."""
    if not result_format.declares_stop(result):
        return 'its result.json lacks `"stopped": true`'
    if not _has_exited_by_itself(ended, template):
        return "the program did not exit by itself after writing its result.json"
    kinds = {output.kind for output in result_format.decode_result(result).outputs}
    for rule in template.outputs:
        if not rule.optional and rule.kind not in kinds:
            return f"its result.json lists no output of the required kind {rule.kind!r}"
    return ""


def convert_refusal_to_stop(refusal: Failure, stop_cause: str) -> Failure:
    """Return the failure of a job whose partial result has turned out to be unusable when it was stored or reported."""
    if refusal.error_class != "no_output":
        return refusal
    error = add_refusal_to_error("the job was stopped before it finished", refusal.error)
    return Failure("timeout" if stop_cause == "timeout" else "stopped", error, refusal.exit_code)


def add_refusal_to_error(error: str, refusal: str) -> str:
    """Add the reason why a job's partial work does not count, if it has offered any, to the job's error."""
    return f"{error}\nThe job's partial work was not recorded: {refusal}" if refusal else error


def _has_exited_by_itself(ended: ExitRecord, template: Template) -> bool:
    was_killed = ended.after_stop is not None and ended.after_stop.was_killed
    if was_killed or exit_status.get_terminating_signal(ended) in {signal.SIGKILL, *exit_status.CRASH_SIGNALS}:
        return False
    if exit_status.has_exited_successfully(ended, template):
        return True
    if ended.after_stop is None:
        return not ended.signal
    # A shell ends in the same way whether its child has handled SIGTERM or has died of it. Only a result that is newer
    # than the signal shows that the child has survived.
    return ended.after_stop.wrote_result


def select_partial_rules(work: Work, template: Template, ended: ExitRecord) -> tuple[OutputRule, ...]:
    """Return the output rules that apply to a stopped program. Raises NoUsableResult if a required rule does not.

    Nothing in a model shows that it is cut off, and every output of a training job can become a model in a later stage.
    Such files are kept only if their program has ended in order.
    """
    has_ended_in_order = exit_status.has_exited_successfully(ended, template) and not ended.killed_writers
    rules = []
    for rule in template.outputs:
        may_be_model = rule.kind in ("model", TRAINING_STATE) or work.spec.work_type in ("training", "initial")
        if rule.partial and (has_ended_in_order or not may_be_model):
            rules.append(rule)
        elif not rule.optional:
            problem = "may be half written" if rule.partial else "is not declared as `partial`"
            raise NoUsableResult(f"the required output {rule.glob!r} {problem}")
    return tuple(rules)
