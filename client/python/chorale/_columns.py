"""Consecutive messages, field by field. "Columns" in docs/reference/http.md describes the bytes of such a frame."""

import sys
from abc import ABC, abstractmethod
from array import array
from collections.abc import Buffer, Iterable, Iterator, Mapping, Sequence
from io import BytesIO
from itertools import repeat, starmap
from operator import itemgetter, mul
from typing import Any, NamedTuple

from ._types import NO_HEADERS, After, Delivery, Draft, integers

MESSAGE_BYTES = 32  # a message takes at least this much


class Values(NamedTuple):
    """Values of different lengths, as Arrow stores them."""

    sizes: array[int]
    data: Buffer


class Columns(ABC):
    """Messages that have been checked. The subclasses differ in how they hold payloads and headers."""

    seqs: array[int]
    prevs: array[int]
    times: array[int]  # in nanoseconds
    topics: tuple[str, ...]
    appeared: bytes  # empty unless the read is a diff
    after: After | None
    has_headers: bool
    size: int  # about how many bytes the messages take

    @abstractmethod
    def payloads(self, part: slice) -> Iterable[bytes]: ...

    @abstractmethod
    def payload_values(self) -> Values: ...

    @abstractmethod
    def header_values(self) -> tuple[array[int], Values]:
        """Return the number of headers of each message, and the keys and values in turn. It needs `has_headers`."""

    @abstractmethod
    def _raw_headers(self, part: slice) -> tuple[Iterable[bytes], Iterable[bytes | None]]:
        """Return what each message decodes its headers from; see _headers_of. It needs `has_headers`."""

    def messages(self, part: slice = slice(0, None)) -> list[Delivery]:
        """Create the messages. They don't refer to the frame, so a program that keeps one doesn't keep the others.

        The main loop is most of the cost of a large recovery. Its targets are the fields, and it calls nothing.
        """
        seqs = self.seqs[part]
        messages: list[Any] = list(starmap(Draft, repeat((), len(seqs))))

        m: Any
        if self.has_headers:
            for m, m.headers, m._field_sizes in zip(messages, *self._raw_headers(part), strict=True):  # noqa: B007
                pass
        else:
            for m in messages:
                m.headers = NO_HEADERS

        after, has_gil = self.after, sys._is_gil_enabled()
        for m, m.seq, m.prev, m.time, m.topic, m.payload in zip(
            messages, seqs, self.prevs[part], self.times[part], self.topics[part], self.payloads(part), strict=True
        ):
            m.appeared = False
            m._after = after
            if has_gil:
                m.__class__ = Delivery
        if not has_gil:
            m = None
            messages = _finish_unshared(messages)

        for m, appeared in zip(messages, self.appeared[part], strict=False):  # only a diff has them
            object.__setattr__(m, "appeared", bool(appeared))
        return messages


def _finish_unshared(drafts: list[Any]) -> list[Delivery]:
    """Turn drafts into messages, each while only one variable refers to it.

    Without the GIL, Python stops all threads to change the class of an object that has further references.
    """
    messages = []
    while drafts:
        m = drafts.pop()
        m.__class__ = Delivery
        messages.append(m)
    messages.reverse()
    return messages


class FrameColumns(Columns):
    """The messages of a frame with columns. Their payloads and headers stay in its body.

    The constructor checks the topics and the lengths, and raises ValueError or LookupError. Its loops run in C.
    """

    def __init__(
        self, body: bytes, at: int, count: int, names: dict[int, str], appeared: bytes, after: After | None
    ) -> None:
        def column(size: int) -> slice:
            nonlocal at
            start, at = at, at + size
            if at > len(body):
                raise ValueError("its columns are longer than it is")
            return slice(start, at)

        self._body, self.size, self.appeared, self.after = body, len(body), appeared, after
        self.seqs = integers("Q", body[column(8 * count)])
        self.prevs = integers("Q", body[column(8 * count)])
        self.times = integers("q", body[column(8 * count)])
        self.topics = pick(names, integers("I", body[column(4 * count)]))
        self._payload_sizes = integers("I", body[column(4 * count)])
        self._payloads_at = column(sum(self._payload_sizes))

        self.has_headers = at < len(body)
        if self.has_headers:
            self._header_counts = integers("I", body[column(4 * count)])
            self._header_sizes = integers("I", body[column(4 * count)])
            self._field_sizes_at = column(8 * sum(self._header_counts))
            self._fields_at = column(sum(self._header_sizes))
            if self._fields_at.start + sum(integers("I", body[self._field_sizes_at])) != len(body) or at != len(body):
                raise ValueError("its headers don't end where it ends")

    def payloads(self, part: slice) -> Iterator[bytes]:
        return self._read(self._payloads_at, self._payload_sizes, part)

    def payload_values(self) -> Values:
        return Values(self._payload_sizes, memoryview(self._body)[self._payloads_at])

    def header_values(self) -> tuple[array[int], Values]:
        sizes = integers("I", self._body[self._field_sizes_at])
        return self._header_counts, Values(sizes, memoryview(self._body)[self._fields_at])

    def _raw_headers(self, part: slice) -> tuple[Iterable[bytes], Iterable[bytes]]:
        sizes_bytes = list(map(mul, self._header_counts[: part.stop], repeat(8)))
        fields = self._read(self._fields_at, self._header_sizes, part)
        return fields, self._read(self._field_sizes_at, sizes_bytes, part)

    def _read(self, column: slice, sizes: Sequence[int], part: slice) -> Iterator[bytes]:
        """Return the values that a part of the messages has in a column."""
        reader = BytesIO(self._body)  # it shares the bytes, and reading is faster than slicing
        reader.seek(column.start + sum(sizes[: part.start]))
        return map(reader.read, sizes[part])


def pick[T](values: Mapping[int, T] | Sequence[T], keys: Sequence[int]) -> tuple[T, ...]:
    """Look up one or more keys, with a loop in C."""
    return itemgetter(*keys)(values) if len(keys) > 1 else (values[keys[0]],)
