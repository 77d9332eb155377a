"""Messages that have arrived together. "Columns" in docs/reference/http.md describes their bytes."""

import sys
from collections.abc import Iterator, Sequence
from functools import cached_property
from io import BytesIO
from itertools import repeat, starmap
from operator import itemgetter, mul
from typing import TYPE_CHECKING, Any

from ._types import NO_HEADERS, After, Delivery, Draft, Position, integers, position_after

if TYPE_CHECKING:
    import pyarrow

MESSAGE_BYTES = 32  # a message takes at least this much


class Columns:
    """The messages of one frame, field by field. The slices say where each column is in `body`.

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

        self.body, self.appeared, self.after = body, appeared, after
        self.seqs_at, self.prevs_at, self.times_at = column(8 * count), column(8 * count), column(8 * count)
        self.seqs = integers("Q", body[self.seqs_at])
        ids = integers("I", body[column(4 * count)])
        self.topics: tuple[str, ...] = itemgetter(*ids)(names) if count > 1 else (names[ids[0]],)
        self.payload_sizes = integers("I", body[column(4 * count)])
        self.payloads_at = column(sum(self.payload_sizes))

        self.has_headers = at < len(body)
        if self.has_headers:
            self.header_counts = integers("I", body[column(4 * count)])
            self.header_sizes = integers("I", body[column(4 * count)])
            self.field_sizes_at = column(8 * sum(self.header_counts))
            self.fields_at = column(sum(self.header_sizes))
            if self.fields_at.start + sum(integers("I", body[self.field_sizes_at])) != len(body) or at != len(body):
                raise ValueError("its headers don't end where it ends")

    def payloads(self, part: slice) -> Iterator[bytes]:
        return self._read(self.payloads_at, self.payload_sizes, part)

    def messages(self, part: slice = slice(0, None)) -> list[Delivery]:
        """Create the messages. They don't refer to the frame, so a program that keeps one doesn't keep the others.

        The main loop is most of the cost of a large recovery. Its targets are the fields, and it calls nothing.
        """
        seqs = self.seqs[part]
        messages: list[Any] = list(starmap(Draft, repeat((), len(seqs))))
        prevs, times = integers("Q", self.body[self.prevs_at])[part], integers("q", self.body[self.times_at])[part]

        m: Any
        if self.has_headers:
            fields = self._read(self.fields_at, self.header_sizes, part)
            sizes = self._read(self.field_sizes_at, list(map(mul, self.header_counts[: part.stop], repeat(8))), part)
            for m, m.headers, m._field_sizes in zip(messages, fields, sizes, strict=True):  # noqa: B007
                pass
        else:
            for m in messages:
                m.headers = NO_HEADERS

        after, has_gil = self.after, sys._is_gil_enabled()
        for m, m.seq, m.prev, m.time, m.topic, m.payload in zip(
            messages, seqs, prevs, times, self.topics[part], self.payloads(part), strict=True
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

    def _read(self, column: slice, sizes: Sequence[int], part: slice) -> Iterator[bytes]:
        """Return the values that a part of the messages has in a column."""
        reader = BytesIO(self.body)  # it shares the bytes, and reading is faster than slicing
        reader.seek(column.start + sum(sizes[: part.start]))
        return map(reader.read, sizes[part])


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


class Batch:
    """One or more consecutive messages of a subscription, with no gap or deletion between them.

    `seqs`, `topics` and `payloads` are lists with one element for each message. They are cheaper than the messages
    themselves, which you get by iterating over the batch.
    """

    def __init__(self, columns: Columns, first: int) -> None:
        self._columns, self._first = columns, first  # the program has got the earlier messages one by one

    @cached_property
    def seqs(self) -> list[int]:
        return self._columns.seqs[self._first :].tolist()

    @cached_property
    def topics(self) -> list[str]:
        return list(self._columns.topics[self._first :])

    @cached_property
    def payloads(self) -> list[bytes]:
        return list(self._columns.payloads(slice(self._first, None)))

    @property
    def position(self) -> Position:
        """Where a new subscription continues after the last message; see `Delivery.position`."""
        return position_after(self._columns.after, self._columns.seqs[-1])

    def to_arrow(self) -> "pyarrow.Table":
        """Return the messages as a table; see `Subscription.to_arrow`."""
        from ._arrow import TableBuilder  # pyarrow is optional

        builder = TableBuilder(has_appeared=bool(self._columns.appeared))
        builder.add(self)
        return builder.table()

    def __len__(self) -> int:
        return len(self._columns.seqs) - self._first

    def __iter__(self) -> Iterator[Delivery]:
        return iter(self._columns.messages(slice(self._first, None)))

    def __repr__(self) -> str:
        return f"<Batch of {len(self)} messages, seq {self.seqs[0]} to {self.seqs[-1]}>"
