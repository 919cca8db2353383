"""The hours in which a workstation works for the cluster."""

from __future__ import annotations

from dataclasses import replace
from datetime import datetime
from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from executors.machine.owner_hours import DAYS, AvailabilitySchedule
from executors.machine.preemption_notice import PreemptionNoticePoller
from statemachine.schema.jobs import Actual
from statemachine.schema.work import WorkStatus
from tests.executors.agent.runner.steps.test_checkpoints import COUNTS
from tests.executors.agents import KEEPS_A_PART, OPTIONS, build_python_template, run_agent_node
from tests.support.waiting import wait_until_async


def at(text: str) -> datetime:
    """Parse a time such as `Tue 07:59` in the week that starts on Monday, 21 December 2026."""
    day, time = text.split()
    number = next(n for n, name in enumerate(DAYS) if name.startswith(day.lower()))
    return datetime.fromisoformat(f"2026-12-{21 + number} {time}")


NIGHTS = ("Mon 20:00", "Tue 07:59", "Sun 23:00", "Mon 03:00"), ("Mon 08:00", "Sat 19:59")
WEEKENDS = ("Sat 00:00", "Sun 23:59"), ("Fri 23:59", "Mon 00:00")
BOTH = ("Sat 12:00", "Fri 21:00", "Mon 04:00", "Tue 07:00"), ("Mon 12:00", "Fri 19:00")


@pytest.mark.parametrize(
    ("text", "given", "kept"),
    [
        *((text, *NIGHTS) for text in ("20:00-08:00", "20-8", "8pm-8am", "8 PM to 8 AM", "20.00 – 8.00", "2000-0800")),
        *((text, *WEEKENDS) for text in ("Sat Sun", "sat, sun", "Saturday and Sunday", "Sa-Su", "weekends", "Sat-Sun")),
        *((text, *BOTH) for text in ("20:00-08:00, Sat Sun", "Sat Sun; daily 20-8", "Sat, Sun; 20-8;")),
        ("Mon-Fri 20:00-08:00", ("Fri 21:00", "Sat 07:00"), ("Sat 08:00", "Mon 07:00")),
        ("Mon-Fri 12-13, 20-22", ("Mon 12:30", "Fri 21:00"), ("Mon 14:00", "Sat 12:30")),
        ("Fri-Mon", ("Fri 00:00", "Mon 23:59"), ("Tue 00:00", "Thu 23:59")),
        ("Sun 22:00-24:00", ("Sun 23:59",), ("Mon 00:00",)),
        ("00:00-24:00", ("Sun 23:59", "Wed 12:00"), ()),
    ],
)
def test_hours_are_read_as_people_write_them(text: str, given: tuple[str, ...], kept: tuple[str, ...]) -> None:
    hours = AvailabilitySchedule(text)
    assert [hours.describe_current_unavailability(at(one)) for one in given] == [""] * len(given)
    assert all(hours.describe_current_unavailability(at(one)) for one in kept)


#: invalid hours, and the part of each that the error must quote
INVALID_HOURS = {
    "always": "always",
    "T 8-9": "t 8-9",
    "20:00": "'20:00'",
    "25:00-08:00": "25:00",
    "13pm-8am": "13:00pm",
    "20:61-08:00": "20:61",
    "Sat Sun, 20:00-08:00": "20:00-08:00",
    "Sat Sun, Mon-Fri 20-8": "20-8",
    "20:00-08:00-09:00": "09:00",
    ",": None,
}


@pytest.mark.parametrize(("text", "part"), INVALID_HOURS.items())
def test_invalid_or_ambiguous_hours_are_rejected(text: str, part: str | None) -> None:
    with pytest.raises(ValueError, match=part):
        AvailabilitySchedule(text)


def test_a_node_says_when_it_works_again_and_starts_nothing_shortly_before_the_end() -> None:
    hours = AvailabilitySchedule("Mon-Fri 20:00-08:00")
    assert "Mon 20:00" in hours.describe_current_unavailability(at("Sat 09:00"))
    assert hours.find_reason_to_refuse_jobs(at("Tue 07:44")) == ""
    assert hours.describe_current_unavailability(at("Tue 07:46")) == ""
    assert "Tue 08:00" in hours.find_reason_to_refuse_jobs(at("Tue 07:46"))
    assert AvailabilitySchedule("daily").find_reason_to_refuse_jobs(at("Sun 23:59")) == ""


@settings(max_examples=100, derandomize=True)
@given(st.integers(0, 1439), st.integers(0, 1439), st.integers(0, 6), st.integers(0, 10_079))
def test_a_span_is_given_on_its_day_and_no_longer(begin: int, end: int, day: int, minute: int) -> None:
    hours = AvailabilitySchedule(f"{DAYS[day]} {begin // 60}:{begin % 60:02}-{end // 60:02}:{end % 60:02}")
    now = datetime(2026, 12, 21 + minute // 1440, minute // 60 % 24, minute % 60)
    since = (minute - day * 1440 - begin) % 10_080
    assert (hours.describe_current_unavailability(now) == "") == (since < ((end - begin) % 1440 or 1440))


@pytest.mark.system
async def test_when_the_hours_end_jobs_save_and_stop_and_the_node_works_again_later(tmp_path: Path) -> None:
    now = [at("Mon 12:00")]

    notice = PreemptionNoticePoller(hours=AvailabilitySchedule("20:00-08:00"), now=lambda: now[0])
    options = replace(OPTIONS, notice=notice, notice_every_s=0.05, upkeep_every_s=0.05)
    async with run_agent_node(tmp_path / "n1", options=options) as one:
        cluster = one.cluster
        assert "Mon 20:00" in cluster.state.peers["n1"].facts.not_ready, "it joins without taking work"
        now[0] = at("Mon 21:00")
        await wait_until_async(lambda: not cluster.state.peers["n1"].facts.not_ready)
        cluster.change_setting("template/counts", build_python_template(COUNTS))
        cluster.change_setting("template/part", build_python_template(KEEPS_A_PART))
        cluster.add_work("counts", "counts")
        cluster.add_work("part", "part", work_type="selfplay")
        for work in ("counts", "part"):
            job = cluster.place_work(work, "n1")
            await one.wait_for_output(job.job, "up")
            await wait_until_async(lambda job=job: cluster.state.jobs[job.job].actual is Actual.RUNNING)
        now[0] = at("Tue 07:50")
        await wait_until_async(lambda: "Tue 08:00" in cluster.state.peers["n1"].facts.not_ready)
        assert cluster.work("counts").status is WorkStatus.RUNNING
        now[0] = at("Tue 08:00")
        await wait_until_async(lambda: "Tue 20:00" in cluster.state.peers["n1"].facts.not_ready)
        await wait_until_async(lambda: cluster.work("counts").status is WorkStatus.PENDING)
        await wait_until_async(lambda: cluster.work("part").status is WorkStatus.COMPLETED)
        assert [row.kind for row in cluster.state.artifacts.values()].count("checkpoint") == 1
        now[0] = at("Tue 20:00")
        await wait_until_async(lambda: not cluster.state.peers["n1"].facts.not_ready)
