"""The binary body of a publish or a commit. "Publish in binary" in docs/reference/http.md describes the bytes."""

import operator
import struct
from collections.abc import Iterable, Mapping, Sequence
from typing import Any

from ._cluster import Request
from ._errors import InvalidError
from ._types import HeadersLike, Message, Unchanged

_MAGIC = b"\x89CHM"
_CONTENT_TYPE = "application/vnd.chorale.messages"
_CONTINUES, _EXPECT, _UNCHANGED, _INPUT, _FAILURE = 1, 2, 4, 8, 16  # the flags, which fit into a message's first byte

_MAX_BODY_BYTES = 32 << 20  # a node reads no more; it checks the exact limits itself

_head = struct.Struct("<III").pack
_u32, _u64 = struct.Struct("<I").pack, struct.Struct("<Q").pack
_SMALL = [bytes([n]) for n in range(128)]  # the varints that have one byte


def request(target: str, encoded: Sequence[bytes]) -> Request:
    """Return a request with encoded messages."""
    return Request(target, body(encoded), {"Content-Type": _CONTENT_TYPE})


def body(encoded: Sequence[bytes]) -> bytes:
    return b"".join([_MAGIC, *encoded]) if encoded else b""


def encode_messages(messages: Iterable[Message], atomic: bool = False) -> list[bytes]:
    """Return the bytes of each message. With `atomic`, they form one atomic batch."""
    out: list[bytes] = []
    size, flags, later_flags = 0, 0, _CONTINUES if atomic else 0
    for m in messages:
        if not isinstance(m, Message):
            raise InvalidError(f"a message has type {type(m).__name__}: pass chorale.Message(topic, payload)")
        if not isinstance(m.topic, str):
            raise InvalidError(f"a topic has type {type(m.topic).__name__}: pass a str")

        try:
            topic, payload = m.topic.encode(), m.payload
            if type(payload) is not bytes:
                payload = _bytes(payload)
            headers = b"\0" if m.headers == () else _headers(m.headers)
            conditions = b""
            if m.expected_last_seq is not None or m.unchanged is not None:
                more_flags, conditions = _conditions(m)
                flags |= more_flags
            head = _head(flags, len(topic), len(headers) + len(payload))
        except UnicodeEncodeError as e:
            raise InvalidError(f"message {len(out)} has text that isn't Unicode: {e}") from None
        except struct.error:
            raise InvalidError(f"message {len(out)} is too large: at most 16 MiB are allowed") from None

        out.append(encoded := b"".join((head, topic, headers, payload, conditions)))
        if (size := size + len(encoded)) > _MAX_BODY_BYTES:  # the rest of a generator may not even fit into memory
            raise InvalidError(
                "the messages are too large: at most 65,536 with 16 MiB are allowed at once. "
                "Divide a long feed, as with itertools.batched"
            )
        flags = later_flags
    return out


def encode_atomic(messages: Iterable[Message]) -> list[bytes]:
    if encoded := encode_messages(messages, atomic=True):
        return encoded
    raise InvalidError("the atomic batch is empty: pass at least one message")


def derived(encoded: bytes, input_seq: int, input_topic: str, failure: str | None = None) -> bytes:
    """Turn an encoded message into the output of an input. With a failure, it asks for a dead letter."""
    flags, reason = (_INPUT, b"") if failure is None else (_INPUT | _FAILURE, _text(failure))
    return b"".join((_SMALL[encoded[0] | flags], encoded[1:], _u64(input_seq), _text(input_topic), reason))


def to_seq(value: Any) -> int | None:
    """Return an integer of any library as an int, or None if the value can't be a seq."""
    if isinstance(value, bool) or not hasattr(value, "__index__"):
        return None
    seq = operator.index(value)
    return seq if 0 <= seq < 1 << 64 else None


def _headers(headers: HeadersLike) -> bytes:
    """Return the part of a record's body before the payload."""
    pairs: Iterable[Sequence[bytes | str]]
    if type(headers) is dict or isinstance(headers, Mapping):
        pairs = headers.items()
    else:
        pairs = list(headers)
        if not all(isinstance(pair, tuple | list) and len(pair) == 2 for pair in pairs):
            raise InvalidError('a header isn\'t a pair: pass headers={"key": "value"}')

    parts: list[bytes] = []
    for pair in pairs:
        for field in pair:
            data = field.encode("utf-8", "surrogateescape") if type(field) is str else _bytes(field)
            size = len(data)
            parts += _SMALL[size] if size < 128 else _varint(size), data
    encoded = b"".join(parts)
    return _varint(len(encoded)) + encoded


def _conditions(m: Message) -> tuple[int, bytes]:
    """Return the flags and the fields of a message's conditions."""
    flags, fields = 0, b""
    if m.expected_last_seq is not None:
        if (expected := to_seq(m.expected_last_seq)) is None:
            raise InvalidError(f"expected_last_seq is {m.expected_last_seq!r:.40}: pass a seq, or 0")
        flags, fields = _EXPECT, _u64(expected)
    if (u := m.unchanged) is None:
        return flags, fields

    if isinstance(u, Unchanged) and (since := to_seq(u.since)) is not None and isinstance(u.filters, Sequence):
        filters = [u.filters] if isinstance(u.filters, str) else list(u.filters)
        if all(isinstance(f, str) for f in filters):
            return flags | _UNCHANGED, b"".join([fields, _u64(since), _u32(len(filters)), *map(_text, filters)])
    raise InvalidError('a condition is invalid: pass unchanged=Unchanged(["a/**"], since=seq)')


def _bytes(data: object) -> bytes:
    if isinstance(data, str):
        return data.encode("utf-8", "surrogateescape")
    if isinstance(data, bytes | bytearray | memoryview):
        return bytes(data)
    raise InvalidError(f"a payload or header has type {type(data).__name__}: pass bytes or a str")


def _text(text: str) -> bytes:
    data = text.encode()
    return _u32(len(data)) + data


def _varint(n: int) -> bytes:
    return _SMALL[n] if n < 128 else bytes([n & 127 | 128]) + _varint(n >> 7)
