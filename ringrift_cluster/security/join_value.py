"""Join values: secret strings with all that a new node needs to join a cluster.

    rr1_     for a follower: the voters' addresses, the cluster's CA certificate and a join token
    rrv1_    for a voter: the voter list, the CA certificate, the CA key and the root token

The prefix is followed by zlib-compressed JSON in URL-safe Base64. The zlib checksum detects a damaged copy. The
script that `nodes join-command` prints decodes a follower's value too.
"""

from __future__ import annotations

import base64
import re
import zlib

import msgspec

from executors.text.secret_prefixes import JOIN_PREFIX, VOTER_JOIN_PREFIX
from statemachine.errors import UNDECODABLE

PREFIX = JOIN_PREFIX
VOTER_PREFIX = VOTER_JOIN_PREFIX
VARIABLE = "RINGRIFT_JOIN"
LABELS_VARIABLE = "RINGRIFT_LABELS"
MAX_DECODED_BYTES = 1 << 20

_SOURCES = (
    "for a follower, create one with `ringrift-node nodes join-command --env`, and for a voter, copy the file"
    " voter-join from another voter"
)
#: Splits a line at each `NAME=` or `export NAME=`, and keeps the name.
_ASSIGNMENT = re.compile(r"(?:^|\s)(?:export\s+)?([A-Z][A-Z0-9_]{0,63})\s*=")
_COMMENT = re.compile(r"(?:^|\s)#.*")
#: A part of a join value, which an editor or a mail program may have wrapped.
_VALUE_PART = re.compile(r"""[\w\s'"-]*=*['"]?""")


class JoinValue(msgspec.Struct, frozen=True):
    #: The HTTP address of each voter as host:port, by node ID.
    voters: dict[str, str]
    #: The CA certificate in PEM format.
    ca: str
    token: str

    def __repr__(self) -> str:
        return f"JoinValue(voters={self.voters})"

    def encode(self) -> str:
        return PREFIX + _encode_fields(self)


class VoterJoinValue(msgspec.Struct, frozen=True):
    #: The entries of `--cluster`.
    cluster: tuple[str, ...]
    #: The CA certificate and its private key in PEM format.
    ca: str
    ca_key: str
    #: The root token.
    token: str

    def __repr__(self) -> str:
        return f"VoterJoinValue(cluster={self.cluster})"

    def encode(self) -> str:
        return VOTER_PREFIX + _encode_fields(self)


def _encode_fields(value: msgspec.Struct) -> str:
    return base64.urlsafe_b64encode(zlib.compress(msgspec.json.encode(value), 9)).decode().rstrip("=")


def parse_join_variables(text: str) -> dict[str, str]:
    """Return the variables in the output of `nodes join-command --env`, or in a bare join value.

    The text may have the comments, quotes and `export` prefixes of an environment file. Raises ValueError with a
    message that contains no values.
    """
    variables: dict[str, str] = {}
    name = VARIABLE
    for number, line in enumerate(text.splitlines(), start=1):
        if " sh -c " in line and not line.lstrip().startswith("#"):
            raise ValueError(f"line {number} is a shell command; run it, or use `nodes join-command --env`")
        leading_text, *assignments = _ASSIGNMENT.split(_COMMENT.sub("", line).strip())
        if leading_text:
            if name != VARIABLE or not _VALUE_PART.fullmatch(leading_text):
                raise ValueError(
                    f"line {number} is neither part of a join value nor a variable such as {VARIABLE}=VALUE"
                )
            variables[name] = variables.get(name, "") + leading_text
        for name, value in zip(assignments[::2], assignments[1::2], strict=True):
            if name not in (VARIABLE, LABELS_VARIABLE):
                raise ValueError(
                    f"line {number} sets {name}, but only {VARIABLE} and {LABELS_VARIABLE} are read here; "
                    "set it in the node's environment instead"
                )
            if name in variables:
                raise ValueError(f"line {number} sets {name} a second time; keep only one value")
            variables[name] = value.strip()
    if VARIABLE not in variables:
        raise ValueError(f"there is no join value; {_SOURCES}")
    return {name: _remove_quotes(name, value) for name, value in variables.items()}


def _remove_quotes(name: str, value: str) -> str:
    if name == VARIABLE or not value.startswith(("'", '"', "\u2018", "\u201c")):
        return value
    if len(value) < 2 or value[0] not in "'\"" or value[-1] != value[0]:
        raise ValueError(f"the quotes around the value of {name} do not match; use plain quotes or none")
    return value[1:-1]


def decode_join_value(text: str) -> JoinValue | VoterJoinValue:
    """Decode a join value, ignoring white space and quotes.

    Raises ValueError with a message that does not contain the value.
    """
    compact = "".join(text.split()).strip("'\"")
    if not compact.startswith((PREFIX, VOTER_PREFIX)):
        raise ValueError(f"a join value starts with {PREFIX} or {VOTER_PREFIX}; {_SOURCES}")
    _, _, encoded = compact.partition("_")
    try:
        decompressor = zlib.decompressobj()
        data = decompressor.decompress(base64.urlsafe_b64decode(f"{encoded}=="), MAX_DECODED_BYTES)
        if decompressor.eof and not decompressor.unused_data:
            if compact.startswith(VOTER_PREFIX):
                return msgspec.json.decode(data, type=VoterJoinValue)
            return msgspec.json.decode(data, type=JoinValue)
    except (*UNDECODABLE, ValueError, zlib.error):
        pass
    raise ValueError(f"the join value is truncated or damaged (length: {len(compact)}); copy it again")
