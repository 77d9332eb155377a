"""Decodes the frames of a stream. "Subscribe in batches" in docs/reference/http.md describes the bytes."""

import json
import struct
from typing import Any
from zlib import crc32

from ._io import Broken
from ._types import After, Delivery, Header, Headers

CONTENT_TYPE = "application/vnd.chorale.frames"
ACCEPT = CONTENT_TYPE

_FRAME_HEAD = struct.Struct("<IIII")  # the length of the body, the kind, and the checksums of the body and the head
_CHECKED_HEAD_BYTES = 12
_MAX_BODY_BYTES = 32 << 20
_EVENT, _BATCH = 1, 2  # the kinds of frames

_BATCH_HEAD = struct.Struct("<IIIII")
_RESETS_TOPICS, _HAS_APPEARED = 1, 2  # the flags of a batch

# The size, topic ID, seq, prev and time of a record, and the first byte of its body, which is 0 without headers.
_RECORD_START = struct.Struct("<IIQQq8xB")
_RECORD_HEAD_BYTES = 40
_NO_HEADERS = Headers()


class Frames:
    """Turns the body of one response into events.

    An event is the node's JSON object. A batch becomes the event "batch", with the fields "messages" and "position".
    """

    __slots__ = "_buffer", "_next", "_opened", "_topics"

    def __init__(self) -> None:
        self._buffer = bytearray()
        self._next: dict[str, Any] | None = None
        self._opened: tuple[str, tuple[str, ...]] = "", ()  # the cluster and the filters, which positions need
        self._topics: dict[int, str] = {}  # by ID; the node resets it before it gets large

    def feed(self, data: bytes | bytearray) -> None:
        self._buffer += data

    def peek(self) -> dict[str, Any] | None:
        """Return the next event, or None if it hasn't arrived completely. Raise Broken if its frame is damaged."""
        if self._next is None and (frame := self._take_frame()):
            try:
                self._next = self._decode(*frame)
            except (ValueError, LookupError, TypeError, struct.error) as e:
                raise Broken(f"a frame is malformed: {e!r}") from None
        return self._next

    def pop(self) -> dict[str, Any] | None:
        """Like `peek`, but also remove the event."""
        event, self._next = self.peek(), None
        return event

    def _take_frame(self) -> tuple[int, bytes] | None:
        """Remove the first frame from the buffer, and return its kind and its body."""
        buffer = self._buffer
        if len(buffer) < _FRAME_HEAD.size:
            return None

        length, kind, body_sum, head_sum = _FRAME_HEAD.unpack_from(buffer)
        if crc32(buffer[:_CHECKED_HEAD_BYTES]) != head_sum:
            raise Broken("the head of a frame is damaged")
        if length > _MAX_BODY_BYTES:
            raise Broken(f"a frame has {length} bytes, but the limit is 32 MiB")
        end = _FRAME_HEAD.size + length
        if len(buffer) < end:
            return None

        body = bytes(buffer[_FRAME_HEAD.size : end])
        if crc32(body) != body_sum:
            raise Broken("the body of a frame is damaged")
        del buffer[:end]
        return kind, body

    def _decode(self, kind: int, body: bytes) -> dict[str, Any]:
        if kind == _BATCH:
            return self._decode_batch(body)
        if kind != _EVENT:
            raise ValueError(f"its kind is {kind}")

        event: dict[str, Any] = json.loads(body.decode())
        if event["event"] == "opened":
            self._opened = event["cluster_id"], tuple(event["filters"])
        return event

    def _decode_batch(self, body: bytes) -> dict[str, Any]:
        flags, count, position_bytes, topic_count, names_bytes = _BATCH_HEAD.unpack_from(body)
        if flags & ~(_RESETS_TOPICS | _HAS_APPEARED):
            raise ValueError(f"it has unknown flags: {flags:#x}")
        if not 0 < count <= len(body) // _RECORD_START.size:
            raise ValueError(f"it can't have {count} messages")

        ids_at = _BATCH_HEAD.size + position_bytes
        names_at = ids_at + 4 * topic_count
        appeared_at = names_at + names_bytes
        records_at = appeared_at + (count if flags & _HAS_APPEARED else 0)

        if flags & _RESETS_TOPICS:
            self._topics = {}
        if topic_count:
            ids = struct.unpack_from(f"<{topic_count}I", body, ids_at)
            names = body[names_at:appeared_at].decode().split("\n")[:-1]
            self._topics.update(zip(ids, names, strict=True))

        position = body[_BATCH_HEAD.size : ids_at].decode()
        after = (*self._opened, position) if position else None
        messages = _decode_records(body, records_at, count, self._topics, after)
        for message, appeared in zip(messages, body[appeared_at:records_at]):
            object.__setattr__(message, "appeared", bool(appeared))
        return {"event": "batch", "messages": messages, "position": position}


class _Draft:
    """A Delivery whose fields can still be assigned.

    The constructor of a frozen dataclass calls object.__setattr__ for each field, which takes twice as long as all
    other work for a message. A draft has the same slots, so it can become a Delivery by changing its class.
    """

    __slots__ = Delivery.__slots__


def _decode_records(
    body: bytes, offset: int, count: int, topics: dict[int, str], after: After | None
) -> list[Delivery]:
    """Decode the records from an offset to the end of the body.

    This loop is most of the cost of a large recovery, so it calls no Python function for a message without headers.
    """
    unpack, start_bytes = _RECORD_START.unpack_from, _RECORD_START.size
    messages = []
    for _ in range(count):
        m: Any = _Draft()
        size, topic, m.seq, m.prev, m.time, has_headers = unpack(body, offset)
        if has_headers:
            m.headers, m.payload = _decode_body(body[offset + _RECORD_HEAD_BYTES : offset + size])
        else:
            m.headers = _NO_HEADERS
            m.payload = body[offset + start_bytes : offset + size]
        m.topic = topics[topic]
        m.appeared = False
        m._after = after
        m.__class__ = Delivery

        messages.append(m)
        offset += (size + 7) & -8  # records are padded to multiples of 8 bytes

    if offset != len(body):
        raise ValueError("its records don't end where it ends")
    return messages


def _decode_body(body: bytes) -> tuple[Headers, bytes]:
    """Return the headers and the payload of a record."""
    encoded, payload_at = _length_prefixed(body, 0)
    headers, offset = [], 0
    while offset < len(encoded):
        key, offset = _length_prefixed(encoded, offset)
        value, offset = _length_prefixed(encoded, offset)
        headers.append(Header(key.decode(errors="surrogateescape"), value))
    return Headers(headers), body[payload_at:]


def _length_prefixed(data: bytes, offset: int) -> tuple[bytes, int]:
    """Return the bytes whose length is the varint at an offset, and the offset after them."""
    length = shift = 0
    while data[offset] & 0x80:
        length |= (data[offset] & 0x7F) << shift
        offset += 1
        shift += 7
    length |= data[offset] << shift

    start = offset + 1
    if start + length > len(data):
        raise ValueError("a header is longer than its record")
    return data[start : start + length], start + length
