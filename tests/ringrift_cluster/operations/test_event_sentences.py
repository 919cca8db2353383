"""Every event has a sentence, with the names of its models and jobs."""

from __future__ import annotations

import random
import re

import pytest

from ringrift_cluster.node.announcements import list_announcements
from ringrift_cluster.operations.cluster.event_sentences import SENTENCES, add_sentence
from ringrift_cluster.protocol.event_kinds import KINDS
from ringrift_cluster.protocol.events import ANNOUNCED_KINDS, SENTENCE_FIELD, SUBJECT_FIELD
from statemachine.commands.models import PromoteModel
from statemachine.schema.cluster import Event
from statemachine.state import State
from statemachine.types import Evidence
from tests.support.champions import league
from tests.support.state_machine import CONFIG, digest_of, train_candidate


def describe(state: State, kind: str, key: str, **detail: str) -> str:
    return add_sentence(state, Event(1, 1, 0, kind, key, detail)).detail[SENTENCE_FIELD]


def test_every_kind_has_a_sentence() -> None:
    assert SENTENCES.keys() == KINDS.keys() >= set(ANNOUNCED_KINDS)


@pytest.mark.parametrize("seed", range(5))
def test_any_details_give_a_complete_sentence_and_stay_text(seed: int) -> None:
    generator, state = random.Random(seed), league("m0").state
    for kind, template in SENTENCES.items():
        names = [name for name in re.findall(r"\{(\w+)\}", template) if generator.random() < 0.7]
        plain_sentence = describe(state, kind, "KEY", **dict.fromkeys(names, "VALUE"))
        assert not re.search(r"[][{}]|  ", plain_sentence)
        text = "{reason} [x] \\1 %s"
        sentence = describe(state, kind, "KEY", **dict.fromkeys(names, f"{text}\nsecond line"))
        assert sentence == plain_sentence.replace("VALUE", text)


def test_the_default_reason_of_a_cancellation_is_not_repeated() -> None:
    state = league("m0").state
    assert describe(state, "WorkCancelled", "KEY", reason="cancelled") == describe(state, "WorkCancelled", "KEY")


def test_a_promotion_is_announced_once_with_the_names_of_both_models() -> None:
    cluster = league("m0")
    last_seq, earlier_sentences = list_announcements(None, cluster.state)
    promotion = PromoteModel(CONFIG, digest_of("m1"), digest_of("m0"), Evidence(kind="operator", note="a test"))
    cluster.apply_steps(*train_candidate("m1"), promotion)
    last_seq, (sentence,) = list_announcements(last_seq, cluster.state)
    generations = [f"g{cluster.state.models[digest_of(name)].generation}" for name in ("m1", "m0")]
    assert (earlier_sentences, re.findall(r"\bg\d+\b", sentence)) == ([], generations)
    assert list_announcements(last_seq, cluster.state) == (last_seq, [])


def test_an_event_keeps_its_details_and_an_expired_subject_its_id() -> None:
    event = Event(1, 1, 0, "JobFailed", "selfplay-game-7.1", {"peer": "a"})
    detail = add_sentence(league("m0").state, event).detail
    assert (detail["peer"], detail[SUBJECT_FIELD]) == ("a", event.key)
