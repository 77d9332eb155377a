"""Messages, positions and other values."""

import operator
import sys
from array import array
from base64 import b64decode
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import KW_ONLY, dataclass, field
from datetime import UTC, datetime, timedelta
from io import BytesIO
from typing import TYPE_CHECKING, Any, NamedTuple, SupportsIndex, TypeVar, overload
from urllib.parse import parse_qs, urlencode

from ._errors import InvalidError, ViolationError

T = TypeVar("T")


class Header(NamedTuple):
    """A key with a value. Headers keep their order, and keys can repeat."""

    key: str
    value: bytes


class Headers(tuple[Header, ...]):
    """The headers of a stored message, in order. `headers["k"]` is the last value of that key."""

    __slots__ = ()

    @overload
    def get(self, key: str) -> bytes | None: ...

    @overload
    def get(self, key: str, default: T) -> bytes | T: ...

    def get(self, key: str, default: Any = None) -> Any:
        """Return the last value of a key, or `default`."""
        for name, value in self:
            if name == key:
                default = value
        return default

    def items(self) -> tuple[Header, ...]:
        """Return all pairs of a key and a value, also those whose key repeats."""
        return tuple(self)

    @overload
    def __getitem__(self, key: str, /) -> bytes: ...

    @overload
    def __getitem__(self, key: SupportsIndex, /) -> Header: ...

    @overload
    def __getitem__(self, key: slice, /) -> tuple[Header, ...]: ...

    def __getitem__(self, key: Any, /) -> Any:
        if not isinstance(key, str):
            return super().__getitem__(key)
        if (value := self.get(key)) is None:
            raise KeyError(key)
        return value

    def __contains__(self, key: object) -> bool:
        return self.get(key) is not None if isinstance(key, str) else super().__contains__(key)


NO_HEADERS = Headers()
HeadersLike = Mapping[str, bytes | str] | Sequence[tuple[str, bytes | str]]


@dataclass(frozen=True, slots=True)
class Unchanged:
    """The condition that no message after the seq `since` matches any of the filters.

    Use the `position.seq` of the subscription that has read these filters to its end. While you
    handle a message, use that message's `seq`. 0 means that no message at all must match. The client
    needs the right to subscribe to the filters.

    A later deletion or erasure that overlaps a filter is a change too, unless `since` is 0.
    """

    filters: str | Sequence[str]
    since: int


@dataclass(frozen=True, slots=True, init=False)
class Message:
    """A message to publish. Text is encoded as UTF-8.

    With `expected_last_seq`, the message is stored only if that is the last seq of its topic.
    0 means that the topic must not exist. With `unchanged`, it is stored only if nothing has
    changed that you have read.
    """

    topic: str
    payload: bytes | str = b""
    _: KW_ONLY
    headers: HeadersLike = ()
    expected_last_seq: int | None = None
    unchanged: Unchanged | None = None

    # The constructor of a frozen dataclass takes twice as long, which would be a third of the cost of publishing.
    def __init__(
        self,
        topic: str,
        payload: bytes | str = b"",
        *,
        headers: HeadersLike = (),
        expected_last_seq: int | None = None,
        unchanged: Unchanged | None = None,
    ) -> None:
        _set_topic(self, topic)
        _set_payload(self, payload)
        _set_headers(self, headers)
        _set_expected(self, expected_last_seq)
        _set_unchanged(self, unchanged)


_set_topic, _set_payload, _set_headers, _set_expected, _set_unchanged = (
    vars(Message)[name].__set__ for name in ("topic", "payload", "headers", "expected_last_seq", "unchanged")
)


# The cluster, the filters and a node's text of a position. Few programs ask each message for its position, so all
# messages of a batch share this value, and a Position is built on demand.
After = tuple[str, tuple[str, ...], str]


def position_after(after: After | None, seq: int) -> "Position":
    if after is None:
        raise InvalidError("only the messages and deletions of a forward subscription have a position")
    cluster, filters, text = after
    return Position(cluster, seq, filters, text)


class _Hidden:
    """What a Delivery has beside its fields. Data frames make a column of each field, and of each annotation."""

    __slots__ = "_after", "_field_sizes"
    if TYPE_CHECKING:
        _after: After | None
        _field_sizes: bytes | None  # see _headers_of


@dataclass(frozen=True, slots=True)
class Delivery(_Hidden):
    """A stored message. `prev` is the seq of the topic's previous message, or 0.

    `appeared` is experimental. Only `Client.diff` sets it: the topic had no message at the earlier moment.
    """

    seq: int
    prev: int
    time: datetime
    topic: str
    headers: Headers
    payload: bytes
    appeared: bool = field(default=False, kw_only=True, compare=False)

    def __reduce__(self) -> tuple[Any, ...]:
        values = {name: getattr(self, name) for name in self.__dataclass_fields__}
        return _restore, (type(self), values | {"_after": getattr(self, "_after", None)})

    @property
    def position(self) -> "Position":
        """Where a new subscription continues after this message.

        Save it together with the message's effect, to apply each message exactly once. Also use it if
        other threads or tasks handle the messages. It covers all earlier messages and deletions, so save
        it only when those are done too.
        """
        return position_after(getattr(self, "_after", None), self.seq)

    @property
    def publisher(self) -> str | None:
        """The authenticated caller that has published the message, such as "token:7:shop".

        It is None if the cluster's setting record-publisher was off. No client can forge it.
        """
        if self.headers and self.headers[-1].key == "chorale-publisher":
            return self.headers[-1].value.decode()
        return None


def _restore(kind: type[Delivery], values: dict[str, Any]) -> Delivery:
    """Return a copy of a message that has its position, too."""
    message = object.__new__(kind)
    for name, value in values.items():
        object.__setattr__(message, name, value)
    return message


class Draft(_Hidden):
    """A Delivery whose fields can still be assigned.

    The constructor of a frozen dataclass calls object.__setattr__ for each field, which takes several times as long as
    all other work for a message. A draft has the same slots, so it can become a Delivery by changing its class.
    """

    __slots__ = Delivery.__slots__


# A datetime or a header costs more than the rest of a message. So the slots of `time` and `headers` may hold what the
# node has sent instead, and these properties convert that when a program asks.
raw_time, raw_headers = vars(Delivery)["time"], vars(Delivery)["headers"]
_UNIX_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)


def _time_of(message: Delivery) -> datetime:
    time: datetime | int = raw_time.__get__(message)  # nanoseconds since 1970
    return _UNIX_EPOCH + timedelta(0, 0, time // 1000) if isinstance(time, int) else time


def _headers_of(message: Delivery) -> Headers:
    raw: Headers | bytes = raw_headers.__get__(message)  # keys and values in turn
    if not isinstance(raw, bytes):
        return raw

    if message._field_sizes is None:  # a packed batch has each length before its key or value
        parts = iter([raw[at] for at in header_fields(raw)])
    else:
        sizes = integers("I", message._field_sizes)
        if sum(sizes) != len(raw):  # only the total of the batch was checked
            raise ViolationError(f"the node has sent malformed headers for seq {message.seq}")
        parts = map(BytesIO(raw).read, sizes)

    pairs = []
    for key in parts:
        pairs.append(tuple.__new__(Header, (key.decode("utf-8", "surrogateescape"), next(parts))))
    raw_headers.__set__(message, headers := Headers(pairs))
    return headers


setattr(Delivery, "time", property(_time_of, raw_time.__set__))
setattr(Delivery, "headers", property(_headers_of, raw_headers.__set__))


def header_fields(encoded: bytes) -> list[slice]:
    """Return where the keys and values are in the headers of a record. Raise ValueError or IndexError on damage."""
    fields, at, end = [], 0, len(encoded)
    while at < end:
        size, shift = encoded[at], 7
        while size >> shift and shift < 21:  # a uvarint's flag for one more byte is where that byte belongs
            at += 1
            size, shift = size + ((encoded[at] - 1) << shift), shift + 7
        fields.append(slice(at + 1, at := at + 1 + size))
    if at != end or len(fields) % 2:
        raise ValueError("the headers of a message are malformed")
    return fields


def integers(kind: str, data: bytes | bytearray) -> "array[int]":
    """Decode little-endian integers. The kind is a type code of the module array."""
    column = array(kind, data)
    if sys.byteorder == "big":
        column.byteswap()
    return column


@dataclass(frozen=True, slots=True)
class Deletion:
    """An event in the stream: the topics that match `filter` have lost all earlier messages.

    `filter` is the part of the deleted filter that one of your filters matches, so several events
    can have the same `seq`. If `erased` is set, remove your own copies, too.

    Without `exact`, the cluster no longer knows the filter. The event then only says that some
    matching topics may be gone. Don't delete anything because of it.
    """

    seq: int
    time: datetime
    filter: str
    erased: bool = False
    exact: bool = True
    _after: After | None = field(default=None, kw_only=True, compare=False, repr=False)
    _more: bool = field(default=False, kw_only=True, compare=False, repr=False)

    @property
    def position(self) -> "Position":
        """Where a new subscription continues after this event. It is before `seq` if more follows with that seq."""
        return position_after(self._after, self.seq - 1 if self._more else self.seq)

    def matches(self, topic: str) -> bool:
        """Whether `filter` matches a topic."""
        return matches(self.filter, topic)


def matches(filter: str, topic: str) -> bool:
    if filter.startswith("_") != topic.startswith("_"):  # no wildcard matches a reserved name
        return False
    levels = topic.split("/")
    for wanted in filter.split("/"):
        if wanted == "**":
            return True
        if not levels or wanted not in (levels.pop(0), "*"):
            return False
    return not levels


@dataclass(frozen=True, slots=True)
class TopicStats:
    """What was published to a topic or subtree. Retention doesn't lower the totals, so less may be kept."""

    name: str
    published_messages: int
    published_bytes: int
    last_seq: int


@dataclass(frozen=True, slots=True, eq=False)
class Position:
    """Where a subscription can continue, on any node.

    Save `str(position)`, and pass it to `resume`. The Go client uses the same text. A position
    from the HTTP API has no `filters`, so you must repeat them when you subscribe.
    """

    cluster: str
    seq: int
    filters: tuple[str, ...]
    # In a node's text, a checksum takes the place of the filters. Its seq can be that of a later message in the batch.
    _text: str = field(repr=False)

    def __str__(self) -> str:
        if not self.filters:
            return self._text
        return _text(_fields(self._text) | {"seq": [str(self.seq)], "filter": list(self.filters), "filters": []})

    def _short(self) -> str:
        """Return the text with a checksum in place of the filters. A URL would encode those a second time."""
        fields = _fields(self._text) | {"seq": [str(self.seq)]}
        if "filter" not in fields:
            return _text(fields)
        return _text(fields | {"filter": [], "filters": [_crc32c("\n".join(self.filters))]})

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Position) and str(self) == str(other)

    def __hash__(self) -> int:
        return hash((self.cluster, self.seq))

    @staticmethod
    def parse(text: str) -> "Position":
        """Read the text form. Raise InvalidError if it was truncated or changed."""
        text = text.strip()
        checked, _, checksum = text.partition("&sum=")
        fields = _fields(text)
        if not text.startswith(_VERSION) or checksum != _crc32c(checked):
            raise InvalidError("the resume position is incomplete or was changed")
        if "cluster" not in fields:  # the zero value of the Go client
            raise InvalidError("the resume position is empty: start with after_seq(0) instead")
        filters = tuple(fields.get("filter", ()))
        return Position(fields["cluster"][0], int(fields["seq"][0]), filters, text)


_VERSION = "chorale1:"


def position_at(text: str, seq: int) -> str:
    """Return the text of the position after a message, given that of its batch."""
    return _text(_fields(text) | {"seq": [str(seq)]})


def _fields(position: str) -> dict[str, list[str]]:
    return parse_qs(position.removeprefix(_VERSION).partition("&sum=")[0])


def _text(fields: dict[str, list[str]]) -> str:
    text = _VERSION + urlencode(sorted(fields.items()), doseq=True)
    return f"{text}&sum={_crc32c(text)}"


def _crc_of_byte(crc: int) -> int:
    for _ in range(8):
        crc = crc >> 1 ^ 0x82F63B78 * (crc & 1)
    return crc


_CRC_TABLE = [_crc_of_byte(byte) for byte in range(256)]


def _crc32c(text: str) -> str:
    crc = 0xFFFFFFFF
    for byte in text.encode():
        crc = crc >> 8 ^ _CRC_TABLE[(crc ^ byte) & 0xFF]
    return f"{crc ^ 0xFFFFFFFF:08x}"


@dataclass(frozen=True, slots=True)
class Start:
    """Where a subscription begins.

    See `first`, `tip`, `latest`, `last`, `after_seq`, `from_time` and `resume`.
    """

    _parameter: tuple[str, str]
    _filters: tuple[str, ...] = ()


def first() -> Start:
    """Begin with the oldest matching message that isn't deleted."""
    return Start(("from", "first"))


def tip() -> Start:
    """Begin after all messages that were acknowledged before the call to `subscribe`."""
    return Start(("from", "tip"))


def latest() -> Start:
    """Begin with the last message of each matching topic."""
    return Start(("from", "latest"))


def last(n: int) -> Start:
    """Begin with the newest n matching messages, or with all of them if there are fewer."""
    return Start(("last", str(n)))


def after_seq(seq: int) -> Start:
    """Begin after a seq. 0 is the beginning of the stream."""
    return Start(("after", str(seq)))


def from_time(time: datetime) -> Start:
    """Begin with the first message at or after a time. A time without a zone is local time.

    To continue a read that had `until=t`, pass `t + timedelta(microseconds=1)`. The two reads then
    have each message exactly once.
    """
    if not isinstance(time, datetime):
        raise InvalidError(
            f"the time has type {type(time).__name__}: pass a datetime, such as "
            "datetime.fromtimestamp(seconds) or datetime(day.year, day.month, day.day)"
        )
    return Start(("from", _encode_time(time)))


def resume(position: Position | str) -> Start:
    """Begin after a position, with the filters of that position."""
    if isinstance(position, str):
        position = Position.parse(position)
    if not isinstance(position, Position):
        raise InvalidError(f"the position has type {type(position).__name__}: pass a Position or a str")
    return Start(("position", position._short()), position.filters)


Moment = SupportsIndex | datetime
"""A point of the stream: after a seq, or after the last message at or before a time.

A time without a zone is local time. Nodes compare whole microseconds, so the `time` of a message
includes that message.
"""


def encode_moment(name: str, moment: Moment) -> str:
    if isinstance(moment, datetime):
        return _encode_time(moment)
    with suppress(TypeError):
        if not isinstance(moment, bool) and (seq := operator.index(moment)) >= 0:  # NumPy's integers are no int
            return str(seq)
    raise InvalidError(f"{name} is {moment!r}: pass a seq or a datetime")


def _encode_time(time: datetime) -> str:
    plain = datetime.combine(time.date(), time.timetz())  # the subclass of pandas refuses to assume the local zone
    return plain.astimezone(UTC).isoformat()


def as_message(topic: Message | str, payload: bytes | str | None, headers: HeadersLike) -> Message:
    """Return the message that the arguments of `publish` describe."""
    if isinstance(topic, str) and payload is not None:
        return Message(topic, payload, headers=headers)
    if isinstance(topic, Message) and payload is None and not headers:
        return topic
    raise InvalidError("pass a topic and a payload, or only a chorale.Message")


def decode_delivery(m: dict[str, Any]) -> Delivery:
    headers = Headers(
        Header(_bytes(h, "key").decode(errors="surrogateescape"), _bytes(h, "value")) for h in m.get("headers", ())
    )
    time = datetime.fromisoformat(m["time"])
    return Delivery(m["seq"], m["prev"], time, m["topic"], headers, _bytes(m, "payload"))


def decode_deletion(e: dict[str, Any], after: After | None = None) -> Deletion:
    time = datetime.fromisoformat(e["time"])
    return Deletion(e["seq"], time, e["filter"], e["erased"], e["exact"], _after=after, _more=e.get("more", False))


def _bytes(fields: dict[str, str], name: str) -> bytes:
    return fields[name].encode() if name in fields else b64decode(fields[name + "_base64"])
