"""Unpacks the batches in which a node passes on the compressed blocks of its files.

"Packed batch" in docs/reference/formats.md describes the bytes. Such a batch can have 170,000 messages. So it is
checked in short steps, between which an event loop can run other tasks, and then handed on in portions.
"""

import struct
from array import array
from collections.abc import Generator, Iterable, Iterator
from functools import cached_property
from io import BytesIO
from itertools import chain, compress, groupby, pairwise, repeat

from ._columns import Columns, Values, pick
from ._types import After, header_fields, integers

try:
    from compression import zstd

    HAS_ZSTD = True
except ImportError:  # it is optional when Python is built
    HAS_ZSTD = False

_HEAD = struct.Struct("<III")  # the number of messages, the size of the content, and that of the zstd frame
_MAX_CONTENT_BITS = 25  # 32 MiB
_COLUMNS_BYTES = 36  # what a message takes in all columns

# Each step takes about a millisecond.
_STEP_BYTES, _STEP_MESSAGES = 256 << 10, 4096
_PORTION_BYTES = 96 << 10  # a batch that isn't packed has about 64 KiB


def decompress(batch: BytesIO, count: int, content: BytesIO) -> Generator[None, None, bytes]:
    """Overwrite `content` with that of a batch, and return it. Yield between steps. Raise ValueError or struct.error.

    A single call of zstd would take one more copy of the content, and many milliseconds.
    """
    own_count, size, frame_bytes = _HEAD.unpack(batch.read(_HEAD.size))
    if own_count != count or not 0 < count * _COLUMNS_BYTES <= size <= 1 << _MAX_CONTENT_BITS:
        raise ValueError(f"it can't have {own_count} of {count} messages in {size} bytes: the limit is 32 MiB")
    end = batch.tell() + frame_bytes

    content.seek(size - 1)
    content.write(b"\0")  # it grows only once
    content.truncate()
    content.seek(0)

    decoder = zstd.ZstdDecompressor(options={zstd.DecompressionParameter.window_log_max: _MAX_CONTENT_BITS})
    while content.tell() <= size:
        data = batch.read(min(end - batch.tell(), _STEP_BYTES)) if decoder.needs_input else b""
        if decoder.needs_input and not data:
            raise ValueError("its zstd frame is incomplete")
        try:
            content.write(decoder.decompress(data, _STEP_BYTES))
        except zstd.ZstdError as e:
            raise ValueError(str(e)) from None
        if decoder.eof:
            break
        yield

    if content.tell() != size or batch.tell() - len(decoder.unused_data) != end:
        raise ValueError(f"its zstd frame hasn't the stated size, or hasn't {size} bytes of content")
    return content.getvalue()


def portions(
    content: bytes, count: int, names: dict[int, str], appeared: bytes, after: After | None
) -> Iterator[tuple[Columns, bool] | None]:
    """Yield None after each step, and each portion with whether more follow.

    If the content is damaged, raise ValueError or LookupError before the first portion.
    """
    sections, room = [], len(content) - count * _COLUMNS_BYTES
    for first in range(0, count, _STEP_MESSAGES):
        part = slice(first, min(first + _STEP_MESSAGES, count))
        sections.append(section := _Section(content, count, part, names, appeared[part], room))
        room -= section.bodies_bytes
        if part.stop < count:
            yield None

    step = max(count * _PORTION_BYTES // len(content), 1)
    while sections:
        section = sections.pop(0)
        for first in range(0, len(section.topics), step):
            has_more = bool(sections) or first + step < len(section.topics)
            yield _Portion(section, slice(first, first + step), after), has_more
            yield None  # the program takes this portion before the next one is created


class _Lanes:
    """Computes with a column of 32-bit numbers as one long integer, whose lowest bits are the first number.

    This is "SIMD within a register": one + adds all numbers of two columns, several times as fast as `map`.
    No result may be negative, or need more than 32 bits.
    """

    def __init__(self, count: int) -> None:
        self._bytes = 4 * count
        self.ones = int.from_bytes(b"\1\0\0\0" * count, "little")
        self._tops = self.ones << 31

    def of_bytes(self, numbers: Iterable[int]) -> int:
        column = bytearray(self._bytes)
        column[::4] = bytes(numbers)
        return int.from_bytes(column, "little")

    def numbers(self, column: int) -> array[int]:
        return integers("I", column.to_bytes(self._bytes, "little"))

    def at_most(self, column: int, limits: int) -> bool:
        """Whether no number exceeds its limit, which must be below 2**31. One that does borrows the top bit."""
        return not column & self._tops and ((limits | self._tops) - column) & self._tops == self._tops


class _Section:
    """The checked columns of as many messages as one step can check. Their bodies may take up to `room` bytes."""

    def __init__(
        self, content: bytes, count: int, part: slice, names: dict[int, str], appeared: bytes, room: int
    ) -> None:
        self.content, self.appeared, self._count, self._part = content, appeared, count, part
        self.topics = pick(names, integers("I", self._column(24, 4)))

        offsets, lengths = self._column(28, 4), self._column(32, 4)
        self.bodies_bytes = sum(integers("I", lengths))
        if self.bodies_bytes > room:  # bodies that overlap could take far more memory than the content
            raise ValueError("its bodies are longer than its content")
        self._split_bodies(
            _Lanes(len(self.topics)), int.from_bytes(offsets, "little"), int.from_bytes(lengths, "little")
        )

    @cached_property
    def heads(self) -> tuple[array[int], array[int], array[int]]:
        """The seqs, prevs and times. They need no check, so they take memory only while this section is handed on."""
        return integers("Q", self._column(0, 8)), integers("Q", self._column(8, 8)), integers("q", self._column(16, 8))

    def _column(self, first_plane: int, width: int) -> bytearray:
        """Join a column, which has a plane for each byte of its numbers."""
        zeros = bytes(self._part.stop - self._part.start)
        joined = bytearray(width * len(zeros))
        for k in range(width):
            at = (first_plane + k) * self._count + self._part.start
            if not self.content.startswith(zeros, at):
                joined[k::width] = self.content[at : at + len(zeros)]
        return joined

    def _split_bodies(self, lanes: _Lanes, offsets: int, lengths: int) -> None:
        """Find the headers and the payload in each body, and check them."""
        if not lanes.at_most(offsets, lanes.ones * len(self.content) - lengths):
            raise ValueError("a body ends after its content")

        headers_at, header_sizes = _read_uvarints(self.content, lanes, offsets)
        payloads_at, ends = headers_at + header_sizes, offsets + lengths
        if not lanes.at_most(payloads_at, ends):
            raise ValueError("the headers of a message are longer than its body")
        self.payloads_at, self.payload_sizes = lanes.numbers(payloads_at), lanes.numbers(ends - payloads_at)

        self.has_headers = header_sizes != 0
        if self.has_headers:
            self.headers_at, self.header_sizes = lanes.numbers(headers_at), lanes.numbers(header_sizes)
            _check_headers(_read(self.content, self.headers_at, self.header_sizes))


def _read_uvarints(content: bytes, lanes: _Lanes, offsets: int) -> tuple[int, int]:
    """Read a uvarint at each offset. Return the offsets after them, and their values."""
    values, unfinished = 0, lanes.ones
    for shift in 0, 7, 14:
        digits = lanes.of_bytes(pick(content, lanes.numbers(offsets))) & unfinished * 0xFF
        unfinished = digits >> 7 & lanes.ones
        values |= (digits - (unfinished << 7)) << shift
        if not unfinished:
            return offsets + lanes.ones, values
        offsets += unfinished
    raise ValueError("the headers of a message are too long")


def _check_headers(encoded: list[bytes]) -> None:
    """Check the headers of messages.

    Headers of equal size usually have the lengths of their keys and values in the same bytes, even if each message
    has its own trace ID. Then only one of them needs a loop in Python.
    """
    for size, same_size in groupby(sorted(encoded, key=len), len):
        group = list(same_size)
        joined, sample = b"".join(group), group[0]
        fields = header_fields(sample)
        lengths_at = [at for a, b in pairwise([slice(0), *fields]) for at in range(a.stop, b.start)]
        if [joined[at::size] for at in lengths_at] != [sample[at : at + 1] * len(group) for at in lengths_at]:
            for headers in set(group):
                header_fields(headers)


def _read(content: bytes, offsets: array[int], sizes: array[int]) -> list[bytes]:
    """Return pieces of the content. No offset may be 0."""
    reader = BytesIO(content)  # it shares the bytes, and reading is faster than slicing
    return list(map(reader.read, compress(sizes, map(reader.seek, offsets))))  # compress only makes the calls alternate


class _Portion(Columns):
    """Messages of a packed batch. They have their own bytes, so a program that keeps them doesn't keep the content."""

    def __init__(self, section: _Section, part: slice, after: After | None) -> None:
        self.seqs, self.prevs, self.times = [column[part] for column in section.heads]
        self.topics, self.appeared, self.after = section.topics[part], section.appeared[part], after
        self.size = len(self.seqs) * (_COLUMNS_BYTES + section.bodies_bytes // len(section.topics))

        self._payload_sizes = section.payload_sizes[part]
        self._payloads = _read(section.content, section.payloads_at[part], self._payload_sizes)
        self.has_headers = section.has_headers
        if self.has_headers:
            self._headers = _read(section.content, section.headers_at[part], section.header_sizes[part])

    def payloads(self, part: slice) -> list[bytes]:
        return self._payloads[part]

    def payload_values(self) -> Values:
        return Values(self._payload_sizes, b"".join(self._payloads))

    def header_values(self) -> tuple[array[int], Values]:
        fields_of = {headers: [headers[f] for f in header_fields(headers)] for headers in set(self._headers)}
        counts = {headers: len(fields) // 2 for headers, fields in fields_of.items()}
        fields = list(chain.from_iterable(map(fields_of.__getitem__, self._headers)))
        return array("I", map(counts.__getitem__, self._headers)), Values(
            array("I", map(len, fields)), b"".join(fields)
        )

    def _raw_headers(self, part: slice) -> tuple[Iterable[bytes], Iterable[None]]:
        headers = self._headers[part]
        return headers, repeat(None, len(headers))
