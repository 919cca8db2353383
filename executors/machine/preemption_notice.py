"""Whether the provider is about to take this machine away, or its owner has it."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import os
import re
import shlex
import signal
import ssl
import time
from collections.abc import Callable, Mapping
from datetime import UTC, datetime
from email.utils import parsedate_to_datetime
from functools import cache
from pathlib import Path
from typing import Any

import httpx
import msgspec

from executors.machine.owner_hours import OwnerHours
from executors.text import files as text_files
from statemachine.errors import UNDECODABLE
from statemachine.schema.peers import PREEMPTED

log = logging.getLogger(__name__)

#: headers that providers require for requests of metadata; none is a secret
HEADERS = {"Metadata-Flavor": "Google", "Metadata": "true"}
#: answers of a URL that mean no notice; the last one is Google's for a live migration
NO_NOTICE = frozenset({"", "false", "no", "none", "null", "0", "migrate_on_host_maintenance"})
#: Azure's events after which the machine or its disk is gone; Reboot and Freeze are others
REMOVALS = frozenset({"Preempt", "Terminate", "Redeploy"})
#: where Azure provides the name of this machine, since its events may be about another one
AZURE_NAME = "/metadata/instance/compute/name?api-version=2021-02-01&format=text"
#: where Amazon hands out the token that it requires below this path; a request without one is answered with 401
AMAZON_TOKEN, AMAZON_PATH = "/latest/api/token", "/latest/"
TOKEN_LASTS_S = 21_600
HOP_LIMIT = (
    "its token does not arrive; in a container that takes a hop limit of 2: aws ec2 modify-instance-metadata-options "
    "--http-put-response-hop-limit 2 --instance-id ID"
)
#: unless a VM asks for more, Google gives its notice with the shutdown signal, this long before the power is cut
GOOGLE_S = 30.0
#: for a command, and for each answer of a URL
ANSWER_S = 5.0
#: for a command that was killed
ENDS_S = 1.0
#: for all answers of a URL
ANSWERS_S = 12.0
MOST_CHARS = 120


class PreemptionNotice:
    """Asks whether the cluster has to leave this machine. Use it in one event loop.

    hours     the notice is there outside of the hours that the owner gives
    file      the notice is there when the file exists
    command   ... when it exits with 0
    url       ... when it answers 200 with something other than a no

    A source that cannot be asked counts as no notice, and the log says why. A restart or a short pause of the machine
    is none either.
    """

    def __init__(
        self,
        file: Path | None = None,
        command: str = "",
        url: str = "",
        lasts_s: float | None = None,
        hours: OwnerHours | None = None,
        now: Callable[[], datetime] = datetime.now,
    ) -> None:
        """`lasts_s` is how long the machine is there after a notice whose provider does not say it."""
        self._hours = hours
        self._now = now
        self._file = file
        self._command = shlex.split(command)
        self._url = url
        self._lasts_s = lasts_s
        self._token = ""
        #: since when there is a notice
        self._since_s: float | None = None
        #: by source: why it could not be asked the last time
        self._trouble: dict[str, str] = {}
        #: seconds until the machine goes, as of the last look; None when that is not known
        self.left_s: float | None = None

    @property
    def watches(self) -> bool:
        return bool(self._hours or self._file or self._command or self._url)

    async def poll(self) -> str:
        """The notice in one line; empty when there is none."""
        self.left_s = None
        for ask in (self._by_file, self._by_command, self._by_url):
            if notice := await ask():
                now = time.monotonic()
                self._since_s = now if self._since_s is None else self._since_s
                if self.left_s is None and self._lasts_s is not None:
                    self.left_s = max(self._lasts_s - (now - self._since_s), 0.0)
                return f"{PREEMPTED}: {notice}"[: 2 * MOST_CHARS]
        self._since_s = None
        return self._hours.notice(self._now()) if self._hours else ""

    def refusal(self) -> str:
        """Why the owner's hours let no job start, as they do shortly before their end too; empty when any may."""
        return self._hours.refusal(self._now()) if self._hours else ""

    def _not_asked(self, source: str, name: str, reason: str) -> None:
        """Log why a source cannot be asked, once for each reason; an empty one ends it."""
        if reason and reason != self._trouble.get(source):
            log.warning("event=notice_not_asked source=%s name=%s error=%s", source, name, reason)
        self._trouble[source] = reason

    async def _by_file(self) -> str:
        if self._file is None:
            return ""
        try:
            text = text_files.decode(await asyncio.to_thread(self._file.read_bytes), "replace")
        except FileNotFoundError:
            return ""
        except OSError as error:
            log.warning("event=notice_not_read file=%s error=%s", self._file, error)
            return ""
        return _line(text) or str(self._file)

    async def _by_command(self) -> str:
        if not self._command:
            return ""
        name = self._command[0]
        try:
            process = await asyncio.create_subprocess_exec(
                *self._command,
                stdin=asyncio.subprocess.DEVNULL,
                stdout=asyncio.subprocess.PIPE,
                stderr=asyncio.subprocess.DEVNULL,
                start_new_session=True,
            )
        except OSError as error:
            self._not_asked("command", name, str(error))
            return ""
        notice = None
        try:
            async with asyncio.timeout(ANSWER_S):
                notice, _ = await process.communicate()
        except TimeoutError:
            self._not_asked("command", name, f"no answer in {ANSWER_S:g} s")
            return ""
        finally:
            if notice is None:
                # With all that it has started, such as the `curl` of a shell.
                with contextlib.suppress(ProcessLookupError):
                    os.killpg(process.pid, signal.SIGKILL)
                with contextlib.suppress(TimeoutError):
                    async with asyncio.timeout(ENDS_S):
                        await process.communicate()
        self._not_asked("command", name, "")
        if process.returncode != 0:
            return ""
        text = notice.decode(errors="replace")
        self.left_s = _seconds_left(_decoded(text), datetime.now(UTC))
        return _line(text) or name

    async def _by_url(self) -> str:
        if not self._url:
            return ""
        reason = notice = ""
        # Not the client of the node, which would send the node's token.
        async with httpx.AsyncClient(verify=_authorities(), timeout=ANSWER_S, trust_env=False, headers=HEADERS) as http:
            try:
                async with asyncio.timeout(ANSWERS_S):
                    answer = await self._answer(http)
                    if answer.status_code == httpx.codes.OK:
                        notice = await self._in_answer(answer, http)
                    elif answer.status_code != httpx.codes.NOT_FOUND:
                        reason = f"it answers {answer.status_code}"
            except TimeoutError:
                reason = f"no answer in {ANSWERS_S:g} s"
            # httpx parses the URL here; errors in it are no HTTPError.
            except (httpx.HTTPError, httpx.InvalidURL, UnicodeError) as error:
                # An error about a URL quotes it, and a URL may hold a password or a key.
                reason = str(error) or type(error).__name__ if isinstance(error, httpx.HTTPError) else "it is no URL"
        self._not_asked("url", _without_secrets(self._url), reason)
        return notice

    async def _answer(self, http: httpx.AsyncClient) -> httpx.Response:
        """The answer of the URL, with Amazon's token where that is asked for."""
        answer = await http.get(self._url, headers={"X-aws-ec2-metadata-token": self._token} if self._token else {})
        if answer.status_code != httpx.codes.UNAUTHORIZED or not answer.url.path.startswith(AMAZON_PATH):
            return answer
        lasts = {"X-aws-ec2-metadata-token-ttl-seconds": str(TOKEN_LASTS_S)}
        try:
            token = await http.put(httpx.URL(self._url).join(AMAZON_TOKEN), headers=lasts)
        except httpx.TimeoutException:
            raise httpx.ReadTimeout(HOP_LIMIT) from None
        if token.status_code != httpx.codes.OK:
            return answer
        self._token = token.text.strip()
        return await http.get(self._url, headers={"X-aws-ec2-metadata-token": self._token})

    async def _in_answer(self, answer: httpx.Response, http: httpx.AsyncClient) -> str:
        """The notice in what a URL answered; empty when that is a no."""
        if _line(answer.text).lower() in NO_NOTICE:
            return ""
        found = _decoded(answer.text)
        if isinstance(found, dict) and isinstance(found.get("Events"), list):
            events = [one for one in found["Events"] if isinstance(one, dict)]
            return await self._by_events([e for e in events if e.get("EventType") in REMOVALS], http)
        if found is not None and not found:
            return ""
        self.left_s = _seconds_left(found, datetime.now(UTC))
        if "metadata-flavor" in answer.headers and self._lasts_s is None:
            self._lasts_s = GOOGLE_S
        return _line(answer.text)

    async def _by_events(self, removals: list[dict[str, Any]], http: httpx.AsyncClient) -> str:
        """The notice in Azure's removal events, which may be about other machines of the group."""
        if not removals:
            return ""
        own = ""
        with contextlib.suppress(httpx.HTTPError):
            name = await http.get(httpx.URL(self._url).join(AZURE_NAME))
            own = name.text.strip().lower() if name.status_code == httpx.codes.OK else ""
        for event in removals:
            machines = event.get("Resources")
            if not own or not isinstance(machines, list) or own in (str(one).lower() for one in machines):
                self.left_s = _seconds_left(event, datetime.now(UTC))
                return _line(f"{event['EventType']} {event.get('NotBefore') or 'now'}")
        return ""


@cache
def _authorities() -> ssl.SSLContext:
    """The public ones, read once: that takes longer than an answer."""
    return httpx.create_ssl_context(trust_env=False)


def _without_secrets(url: str) -> str:
    """A URL for the log: without user, password and query."""
    return re.sub(r"//[^/]*@", "//", url.partition("?")[0])


def _decoded(text: str) -> Any:
    """The value of a JSON text; None when it is no JSON."""
    try:
        return msgspec.json.decode(text)
    except UNDECODABLE:
        return None


def _seconds_left(notice: Any, now: datetime) -> float | None:
    """Seconds until the time that Amazon (`time`) or Azure (`NotBefore`) names; None when there is none."""
    if not isinstance(notice, Mapping):
        return None
    try:
        if "time" in notice:
            end = datetime.fromisoformat(notice["time"])
        elif notice.get("NotBefore"):
            end = parsedate_to_datetime(notice["NotBefore"])
        else:
            return 0.0 if notice.get("EventStatus") == "Started" else None
        return max((end.astimezone(UTC) - now).total_seconds(), 0.0)
    except (TypeError, ValueError, OverflowError):
        return None


def _line(text: str) -> str:
    """The first line, printable and not too long."""
    first = text.strip().partition("\n")[0]
    return "".join(c for c in first if c.isprintable())[:MOST_CHARS]
