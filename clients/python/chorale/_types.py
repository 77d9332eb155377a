"""Messages, positions and other values."""

from base64 import b64decode, b64encode
from collections.abc import Mapping, Sequence
from dataclasses import KW_ONLY, dataclass, field
from datetime import UTC, datetime, timedelta
from typing import Any, NamedTuple
from urllib.parse import parse_qs, urlencode

from ._errors import InvalidError


class Header(NamedTuple):
    """A key with a value. Headers keep their order, and keys can repeat."""

    key: str
    value: bytes


@dataclass(frozen=True, slots=True)
class Message:
    """A message to publish. Text is encoded as UTF-8.

    With `expected_last_seq`, the message is stored only if that is the last seq of its topic.
    0 means that the topic must not exist.
    """

    topic: str
    payload: bytes | str = b""
    _: KW_ONLY
    headers: Mapping[str, bytes | str] | Sequence[tuple[str, bytes | str]] = ()
    expected_last_seq: int | None = None


@dataclass(frozen=True, slots=True)
class Ack:
    """Confirms that a majority of the nodes has stored a message or atomic group, from `seq` on.

    `duplicate` means that an earlier attempt has stored it. `forgotten` means that the cluster
    no longer knows the outcome of that attempt. `seq` is then 0.
    """

    seq: int
    duplicate: bool = False
    forgotten: bool = False


@dataclass(frozen=True, slots=True)
class Delivery:
    """A stored message. `prev` is the seq of the topic's previous message, or 0."""

    seq: int
    prev: int
    time: datetime
    topic: str
    headers: tuple[Header, ...]
    payload: bytes


@dataclass(frozen=True, slots=True)
class Expired:
    """The messages of a topic with `after` < seq <= `last` were deleted before their delivery.

    If `forgotten` is set, `topic` is a filter. The cluster has forgotten topics, so it can only say
    that matching messages may have been deleted.
    """

    topic: str
    after: int
    last: int
    forgotten: bool = False


@dataclass(frozen=True, slots=True)
class TopicStats:
    """The size of a topic or subtree. The counts include deleted messages."""

    name: str
    messages: int
    bytes: int
    last_seq: int


class Span(NamedTuple):
    """A deleted range, (after, last], that a subscription has skipped in the topics of a filter.

    Messages up to `until` can reveal gaps in it. Such gaps are reported as starting at `begin`.
    If `version` isn't 0, only some messages are deleted, and the node reports each gap.
    """

    begin: int
    after: int
    last: int
    until: int
    filter: str
    version: int = 0

    def __str__(self) -> str:
        numbers = [*self[:4], self.version] if self.version else self[:4]
        return "-".join(map(str, numbers)) + " " + self.filter

    def covers(self, name: str) -> bool:
        subtree = self.filter.endswith("**")
        return (name + "/").startswith(self.filter[:-2]) if subtree else name == self.filter


@dataclass(frozen=True, slots=True)
class Position:
    """Where a subscription can continue, on any node.

    Save `str(position)`, and pass it to `resume`. The Go client uses the same text.
    """

    cluster: str
    seq: int
    filters: tuple[str, ...]
    _spans: tuple[Span, ...] = field(default=(), repr=False)
    _not_before: int = field(default=0, repr=False)  # from_time in ns; 0 after the first message
    _epoch: int = field(default=0, repr=False)  # lets a node notice that messages were lost

    def __str__(self) -> str:
        fields = {
            "cluster": [self.cluster],
            "deleted": [str(span) for span in self._spans],
            "epoch": [str(self._epoch)] if self._epoch else [],
            "filter": list(self.filters),
            "seq": [str(self.seq)],
            "time": [str(self._not_before)] if self._not_before else [],
        }
        text = _VERSION + urlencode(fields, doseq=True)
        return f"{text}&sum={_crc32c(text)}"

    @staticmethod
    def parse(text: str) -> "Position":
        """Read the text form. Raise InvalidError if it was truncated or changed."""
        text, _, checksum = text.strip().partition("&sum=")
        if not text.startswith(_VERSION) or checksum != _crc32c(text):
            raise InvalidError("the resume position is incomplete or was changed")
        fields, spans = parse_qs(text.removeprefix(_VERSION)), []
        if "latest" in fields:
            raise InvalidError(
                "can't resume: the position is from an unfinished read of the latest values, "
                "which the Python client doesn't support. Use the Go client"
            )
        for span in fields.get("deleted", []):
            numbers, _, name = span.partition(" ")
            begin, after, last, until, *version = map(int, numbers.split("-"))
            spans.append(Span(begin, after, last, until, name, *version))
        time, epoch = (int(fields.get(key, ["0"])[0]) for key in ("time", "epoch"))
        seq, filters = int(fields["seq"][0]), tuple(fields["filter"])
        return Position(fields["cluster"][0], seq, filters, tuple(spans), time, epoch)


_VERSION = "chorale1:"


def _crc32c(text: str) -> str:
    crc = 0xFFFFFFFF
    for byte in text.encode():
        crc ^= byte
        for _ in range(8):
            crc = crc >> 1 ^ 0x82F63B78 * (crc & 1)
    return f"{crc ^ 0xFFFFFFFF:08x}"


@dataclass(frozen=True, slots=True)
class Start:
    """Where a subscription begins: `first`, `tip`, `last`, `after_seq`, `from_time`, `resume`."""

    _parameter: tuple[str, str]
    _position: Position = Position("", 0, ())


def first() -> Start:
    """Begin with the oldest matching message that isn't deleted."""
    return Start(("from", "first"))


def tip() -> Start:
    """Begin after all messages that were acknowledged before the call to `subscribe`."""
    return Start(("from", "tip"))


def last(n: int) -> Start:
    """Begin with the newest n matching messages, or with all of them if there are fewer."""
    return Start(("last", str(n)))


def after_seq(seq: int) -> Start:
    """Begin after a seq. 0 is the beginning of the stream."""
    return Start(("after", str(seq)))


def from_time(time: datetime) -> Start:
    """Begin with the first message at or after a time. A time without a zone is local time."""
    time = time.astimezone(UTC)
    return Start(("from", time.isoformat()), Position("", 0, (), (), nanoseconds(time)))


def resume(position: Position | str) -> Start:
    """Begin after a position, with the filters of that position."""
    if isinstance(position, str):
        position = Position.parse(position)
    return Start(("after", str(position.seq)), position)


def nanoseconds(time: datetime) -> int:
    return (time - datetime(1970, 1, 1, tzinfo=UTC)) // timedelta(microseconds=1) * 1000


def encode_message(m: Message) -> dict[str, Any]:
    pairs = m.headers.items() if isinstance(m.headers, Mapping) else m.headers
    return {
        "topic": m.topic,
        "headers": [{"key_base64": _base64(k), "value_base64": _base64(v)} for k, v in pairs],
        "payload_base64": _base64(m.payload),
    } | ({} if m.expected_last_seq is None else {"expect": m.expected_last_seq})


def decode_delivery(m: dict[str, Any]) -> Delivery:
    headers = tuple(
        Header(_bytes(h, "key").decode(errors="surrogateescape"), _bytes(h, "value"))
        for h in m.get("headers", ())
    )
    time = datetime.fromisoformat(m["time"])
    return Delivery(m["seq"], m["prev"], time, m["topic"], headers, _bytes(m, "payload"))


def _base64(data: bytes | str) -> str:
    if isinstance(data, str):
        data = data.encode(errors="surrogateescape")
    return b64encode(data).decode()


def _bytes(fields: dict[str, str], name: str) -> bytes:
    return fields[name].encode() if name in fields else b64decode(fields[name + "_base64"])
