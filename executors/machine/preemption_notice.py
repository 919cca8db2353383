"""Detects that the cloud provider is about to preempt this machine, or that the machine is reserved for its owner."""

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

from executors.machine.owner_hours import AvailabilitySchedule
from executors.process.oom_kills import raise_oom_score
from executors.text import files as text_files
from statemachine.errors import UNDECODABLE
from statemachine.schema.peers import PREEMPTED

log = logging.getLogger(__name__)

#: Headers that cloud providers require on metadata requests. They contain no secrets.
HEADERS = {"Metadata-Flavor": "Google", "Metadata": "true"}
#: Response bodies that mean there is no preemption notice. Google sends the last value for a live migration.
NO_NOTICE = frozenset({"", "false", "no", "none", "null", "0", "migrate_on_host_maintenance"})
#: Azure event types that remove the machine or its disk. Reboot and Freeze events do not.
AZURE_REMOVAL_EVENTS = frozenset({"Preempt", "Terminate", "Redeploy"})
#: The Azure path that returns this machine's name, which is needed because events may concern other machines.
AZURE_NAME = "/metadata/instance/compute/name?api-version=2021-02-01&format=text"
#: The AWS path that issues metadata tokens, and the path prefix under which requests without a token get HTTP 401.
AMAZON_TOKEN, AMAZON_PATH = "/latest/api/token", "/latest/"
TOKEN_TTL_S = 21_600
HOP_LIMIT_MESSAGE = (
    "the metadata token request timed out; a container requires a hop limit of 2: "
    "aws ec2 modify-instance-metadata-options --http-put-response-hop-limit 2 --instance-id ID"
)
#: Google's default notice period. Unless a VM requests more, the notice comes with the shutdown signal, this long
#: before power-off.
GOOGLE_NOTICE_PERIOD_S = 30.0
#: Timeout for the notice command, and for each HTTP request.
QUERY_TIMEOUT_S = 5.0
#: How long to wait for a killed command to exit.
KILL_WAIT_S = 1.0
#: Total timeout for all HTTP requests of one poll.
URL_POLL_TIMEOUT_S = 12.0
MAX_NOTICE_CHARS = 120


class PreemptionNoticePoller:
    """Polls whether the cluster must vacate this machine. Use an instance from a single event loop.

        source    signals a notice when
        hours     the current time is outside the hours that the owner allows
        file      the file exists
        command   the command exits with code 0
        url       the URL returns HTTP 200 with a body other than a negative value such as "false"

    If a source cannot be queried, the reason is logged and no notice is assumed. A reboot or a short pause of the
    machine does not count as a notice either.
    """

    def __init__(
        self,
        file: Path | None = None,
        command: str = "",
        url: str = "",
        lasts_s: float | None = None,
        hours: AvailabilitySchedule | None = None,
        now: Callable[[], datetime] = datetime.now,
    ) -> None:
        """Configure the sources. `lasts_s` is the notice period to assume if the provider gives no deadline."""
        self._hours = hours
        self._now = now
        self._file = file
        self._command = shlex.split(command)
        self._url = url
        self._notice_period_s = lasts_s
        self._token = ""
        #: The monotonic time at which the current notice was first seen.
        self._since_s: float | None = None
        #: The error from the last query of each source.
        self._last_errors: dict[str, str] = {}
        #: Seconds until the machine is preempted, as of the last poll. None if unknown.
        self.left_s: float | None = None

    @property
    def has_configured_notice_source(self) -> bool:
        return bool(self._hours or self._file or self._command or self._url)

    async def poll(self) -> str:
        """Return the current notice as a single line, or an empty string if there is no notice."""
        self.left_s = None
        for poll_source in (self._poll_notice_file, self._run_notice_command, self._poll_notice_url):
            if notice := await poll_source():
                now = time.monotonic()
                self._since_s = now if self._since_s is None else self._since_s
                if self.left_s is None and self._notice_period_s is not None:
                    self.left_s = max(self._notice_period_s - (now - self._since_s), 0.0)
                return f"{PREEMPTED}: {notice}"[: 2 * MAX_NOTICE_CHARS]
        self._since_s = None
        return self._hours.describe_current_unavailability(self._now()) if self._hours else ""

    def find_reason_to_refuse_jobs(self) -> str:
        """Return why the owner's schedule blocks new jobs, or an empty string if jobs may start.

        New jobs are also blocked shortly before the allowed hours end.
        """
        return self._hours.find_reason_to_refuse_jobs(self._now()) if self._hours else ""

    def compute_remaining_hours_ms(self) -> int | None:
        """Return the time until the owner's schedule stops the jobs, or None if it never does."""
        return self._hours.compute_remaining_ms(self._now()) if self._hours else None

    def _record_query_error(self, source: str, name: str, reason: str) -> None:
        """Log why a source could not be queried, unless the reason is unchanged. An empty reason clears the error."""
        if reason and reason != self._last_errors.get(source):
            log.warning("event=notice_not_asked source=%s name=%s error=%s", source, name, reason)
        self._last_errors[source] = reason

    async def _poll_notice_file(self) -> str:
        if self._file is None:
            return ""
        try:
            text = text_files.decode_text(await asyncio.to_thread(self._file.read_bytes), "replace")
        except FileNotFoundError:
            return ""
        except OSError as error:
            log.warning("event=notice_not_read file=%s error=%s", self._file, error)
            return ""
        return _extract_first_line(text) or str(self._file)

    async def _run_notice_command(self) -> str:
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
            self._record_query_error("command", name, str(error))
            return ""
        raise_oom_score(f"/proc/{process.pid}")
        notice = None
        try:
            async with asyncio.timeout(QUERY_TIMEOUT_S):
                notice, _ = await process.communicate()
        except TimeoutError:
            self._record_query_error("command", name, f"timed out after {QUERY_TIMEOUT_S:g} s")
            return ""
        finally:
            if notice is None:
                # Kill the whole process group, including child processes such as a `curl` started by a shell.
                with contextlib.suppress(ProcessLookupError):
                    os.killpg(process.pid, signal.SIGKILL)
                with contextlib.suppress(TimeoutError):
                    async with asyncio.timeout(KILL_WAIT_S):
                        await process.communicate()
        self._record_query_error("command", name, "")
        if process.returncode != 0:
            return ""
        text = notice.decode(errors="replace")
        self.left_s = _seconds_until_preemption(_decode_json(text), datetime.now(UTC))
        return _extract_first_line(text) or name

    async def _poll_notice_url(self) -> str:
        if not self._url:
            return ""
        reason = notice = ""
        # Use a separate HTTP client, because the node's client would send the node's token.
        async with httpx.AsyncClient(
            verify=_load_public_ca_ssl_context(), timeout=QUERY_TIMEOUT_S, trust_env=False, headers=HEADERS
        ) as http:
            try:
                async with asyncio.timeout(URL_POLL_TIMEOUT_S):
                    response = await self._request_notice(http)
                    if response.status_code == httpx.codes.OK:
                        notice = await self._extract_notice_from_response(response, http)
                    elif response.status_code != httpx.codes.NOT_FOUND:
                        reason = f"received HTTP {response.status_code}"
            except TimeoutError:
                reason = f"timed out after {URL_POLL_TIMEOUT_S:g} s"
            except httpx.HTTPError as error:
                reason = str(error) or type(error).__name__
            # httpx parses the URL during the request, and URL errors are not subclasses of HTTPError.
            except httpx.InvalidURL, UnicodeError:
                # Do not log the text of URL errors, because it quotes the URL, which may contain a password or key.
                reason = "invalid URL"
        self._record_query_error("url", _redact_url(self._url), reason)
        return notice

    async def _request_notice(self, http: httpx.AsyncClient) -> httpx.Response:
        """Request the notice URL, obtaining an AWS metadata token if the server requires one."""
        response = await http.get(self._url, headers={"X-aws-ec2-metadata-token": self._token} if self._token else {})
        if response.status_code != httpx.codes.UNAUTHORIZED or not response.url.path.startswith(AMAZON_PATH):
            return response
        ttl_headers = {"X-aws-ec2-metadata-token-ttl-seconds": str(TOKEN_TTL_S)}
        try:
            token = await http.put(httpx.URL(self._url).join(AMAZON_TOKEN), headers=ttl_headers)
        except httpx.TimeoutException:
            raise httpx.ReadTimeout(HOP_LIMIT_MESSAGE) from None
        if token.status_code != httpx.codes.OK:
            return response
        self._token = token.text.strip()
        return await http.get(self._url, headers={"X-aws-ec2-metadata-token": self._token})

    async def _extract_notice_from_response(self, response: httpx.Response, http: httpx.AsyncClient) -> str:
        """Return the notice contained in an HTTP response, or an empty string if the response has no notice."""
        if _extract_first_line(response.text).lower() in NO_NOTICE:
            return ""
        body = _decode_json(response.text)
        if isinstance(body, dict) and isinstance(body.get("Events"), list):
            events = [event for event in body["Events"] if isinstance(event, dict)]
            return await self._find_azure_notice_for_this_vm(
                [e for e in events if e.get("EventType") in AZURE_REMOVAL_EVENTS], http
            )
        if body is not None and not body:
            return ""
        self.left_s = _seconds_until_preemption(body, datetime.now(UTC))
        if "metadata-flavor" in response.headers and self._notice_period_s is None:
            self._notice_period_s = GOOGLE_NOTICE_PERIOD_S
        return _extract_first_line(response.text)

    async def _find_azure_notice_for_this_vm(self, removals: list[dict[str, Any]], http: httpx.AsyncClient) -> str:
        """Return the notice from Azure's removal events, skipping events that concern other machines in the group."""
        if not removals:
            return ""
        own_name = ""
        with contextlib.suppress(httpx.HTTPError):
            response = await http.get(httpx.URL(self._url).join(AZURE_NAME))
            own_name = response.text.strip().lower() if response.status_code == httpx.codes.OK else ""
        for event in removals:
            machines = event.get("Resources")
            if (
                not own_name
                or not isinstance(machines, list)
                or own_name in (str(machine).lower() for machine in machines)
            ):
                self.left_s = _seconds_until_preemption(event, datetime.now(UTC))
                return _extract_first_line(f"{event['EventType']} {event.get('NotBefore') or 'now'}")
        return ""


@cache
def _load_public_ca_ssl_context() -> ssl.SSLContext:
    """Return an SSL context with the public CA certificates. It is cached because loading is slower than a request."""
    return httpx.create_ssl_context(trust_env=False)


def _redact_url(url: str) -> str:
    """Return a URL without its user name, password and query string, for logging."""
    return re.sub(r"//[^/]*@", "//", url.partition("?")[0])


def _decode_json(text: str) -> Any:
    """Decode a JSON text, or return None if it is not valid JSON."""
    try:
        return msgspec.json.decode(text)
    except UNDECODABLE:
        return None


def _seconds_until_preemption(notice: Any, now: datetime) -> float | None:
    """Return the seconds until the deadline from AWS (`time`) or Azure (`NotBefore`), or None if there is none."""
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
    except TypeError, ValueError, OverflowError:
        return None


def _extract_first_line(text: str) -> str:
    """Return the first line of a text, truncated and without unprintable characters."""
    first = text.strip().partition("\n")[0]
    return "".join(c for c in first if c.isprintable())[:MAX_NOTICE_CHARS]
