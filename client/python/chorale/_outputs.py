"""What a consumer commits for a message: the handler's outputs, or a dead letter.

The client checks outputs itself, because a node could refuse them only after the handler has moved
on. So an input that leads to an invalid output fails like any other.
"""

import re
from collections.abc import Iterable, Mapping
from contextlib import suppress
from functools import lru_cache
from typing import Any, TypeAlias

from ._encode import derived, encode_messages
from ._errors import InvalidError
from ._groups import Input
from ._types import Message

Outputs: TypeAlias = Iterable[Message] | Message | None

_LEVEL = r"[^/*\x00-\x1f\x7f-\x9f\ufeff\ud800-\udfff]+"
_TOPIC = re.compile(f"{_LEVEL}(/{_LEVEL}){{,31}}")
_FOREIGN_WILDCARD = re.compile(r"(^|[/.])[#+>](/|$)")
_MAX_TOPIC_BYTES, _MAX_KEY_BYTES, _MAX_HEADER_BYTES = 1024, 255, 64 << 10
_MAX_MESSAGES, _MAX_BYTES = 65_000, 16 << 20
_MAX_ERROR_BYTES = 1000
_PUBLISHER_KEYS = "chorale-publisher", "claimed-publisher"
_PUBLISHER_BYTES = 512  # per key; they don't count toward _MAX_HEADER_BYTES


def check_topic(name: str) -> None:
    if not (isinstance(name, str) and _TOPIC.fullmatch(name)) or _size(name) > _MAX_TOPIC_BYTES:
        raise InvalidError(
            f"invalid topic {name!r:.100}: it must have 1 to 32 levels that aren't empty, at most "
            "1,024 bytes, and no * or control characters"
        )
    if _FOREIGN_WILDCARD.search(name):
        raise InvalidError(f"invalid topic {name!r:.100}: a level can't be #, + or >, the wildcards of MQTT and NATS")
    if name.startswith("_"):
        raise InvalidError(f"invalid topic {name!r:.100}: names that begin with _ are reserved")


def encode(outputs: Outputs, source: Input) -> list[bytes]:
    """Return the bytes of each output. If the handler is a generator, this runs it."""
    if outputs is None:
        return []
    is_single = type(outputs) is Message or not isinstance(outputs, Iterable)  # the first test is faster
    messages: list[Any] = [outputs] if is_single else list(outputs)  # type: ignore[arg-type]
    encoded, lines, size = encode_messages(messages), [], 0
    for i, m in enumerate(messages):
        size += _checked_topic_bytes(m.topic) + _size(m.payload)
        if m.expected_last_seq is not None or m.unchanged is not None:
            raise InvalidError("an output has a condition: leave it out, or use a publisher")
        if m.headers:
            size += _checked_header_bytes(m)
        lines.append(derived(encoded[i], source.seq, source.topic))
    if len(messages) > _MAX_MESSAGES or size > _MAX_BYTES:
        raise InvalidError("the outputs are too large: at most 65,000 with 16 MiB are allowed")
    return lines


def dead_letter(m: Input, error: BaseException) -> list[bytes]:
    """Return the output that asks the node to store an input as a dead letter."""
    [line] = encode_messages([Message(m.topic, m.payload, headers=m.headers)])
    return [derived(line, m.seq, "", reason(error))]


def reason(error: BaseException) -> str:
    text = type(error).__name__
    with suppress(Exception):  # its __str__ is the program's code, too
        text += f": {error}"
    return text.encode(errors="replace")[:_MAX_ERROR_BYTES].decode(errors="ignore")


@lru_cache(maxsize=1024)
def _checked_topic_bytes(name: str) -> int:
    check_topic(name)
    return _size(name)


def _checked_header_bytes(m: Message) -> int:
    """Return the encoded size of a message's headers."""
    total, of_publisher = 0, dict.fromkeys(_PUBLISHER_KEYS, 0)
    keys_fit = True
    for key, value in m.headers.items() if isinstance(m.headers, Mapping) else m.headers:
        keys_fit &= 0 < _size(key) <= _MAX_KEY_BYTES
        size = _with_varint(_size(key)) + _with_varint(_size(value))
        total += size
        if key in _PUBLISHER_KEYS:
            of_publisher[key] += size

    free = sum(min(size, _PUBLISHER_BYTES) for size in of_publisher.values())
    if not keys_fit or total - free > _MAX_HEADER_BYTES:
        raise InvalidError("an output's headers must have keys of 1 to 255 bytes, and at most 64 KiB in total")
    return total


def _with_varint(size: int) -> int:
    return size + ((size | 1).bit_length() + 6) // 7


def _size(data: bytes | str) -> int:
    return len(data.encode(errors="surrogateescape") if isinstance(data, str) else data)
