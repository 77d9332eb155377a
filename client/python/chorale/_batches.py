"""Messages that have arrived together, as the program sees them."""

from collections.abc import Iterator
from functools import cached_property
from typing import TYPE_CHECKING

from ._columns import Columns
from ._types import Delivery, Position, position_after

if TYPE_CHECKING:
    import pyarrow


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
        builder.add(self._columns, self._first)
        return builder.table()

    def __len__(self) -> int:
        return len(self._columns.seqs) - self._first

    def __iter__(self) -> Iterator[Delivery]:
        return iter(self._columns.messages(slice(self._first, None)))

    def __repr__(self) -> str:
        return f"<Batch of {len(self)} messages, seq {self.seqs[0]} to {self.seqs[-1]}>"
