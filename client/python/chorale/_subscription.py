"""Hands the messages of a Source to the program, and knows how far the program has got."""

import math
import time
from collections import deque
from collections.abc import Awaitable, Callable, Iterator, Mapping
from contextlib import contextmanager
from itertools import chain, cycle, islice, repeat
from operator import length_hint
from typing import TYPE_CHECKING, Any, Self

from . import _errors as errors
from ._batches import Batch
from ._catchup import Barrier, Wake
from ._io import Step, Steps, Wait
from ._subscribe import UNPACKING, Event, Source
from ._types import Delivery, Position

if TYPE_CHECKING:
    from ._arrow import TableBuilder

# A for loop gets this many messages at most before it checks whether a report of its lag is due.
_LONGEST_RUN = 512
_RUN_SECONDS = 0.01
# So many messages are created at once. From 2,000 new objects on, Python's garbage collector would visit them all.
_CURSOR_MESSAGES = 512


class _Cursor:
    """Messages that the program takes one by one, after the `earlier` ones of their event.

    The iterator is the only record of how many it has taken. It advances in the same step in which C code hands out
    a message, so no signal handler can run in between.
    """

    __slots__ = "earlier", "messages", "rest"

    def __init__(self, earlier: int, messages: list[Delivery]) -> None:
        self.earlier, self.messages, self.rest = earlier, messages, iter(messages)

    def taken(self) -> int:
        left = length_hint(self.rest)  # first, so that a concurrent `cut` can only lower the result
        return self.earlier + max(len(self.messages) - left, 0)

    def cut(self) -> None:
        """Drop the messages that weren't taken."""
        del self.messages[self.taken() - self.earlier :]


_UNREAD = _Cursor(0, [])


class Place:
    """The event that the program has reached, and how far it has got within the event's messages."""

    __slots__ = "before", "count", "cursor", "event", "handled", "is_batch"

    def __init__(self, event: Event, before: Event) -> None:
        self.event, self.before = event, (before.seq, before.position)
        self.count = len(event.columns.seqs) if event.columns else 0
        self.cursor = _UNREAD  # the messages are created only if the program asks for a single one
        self.is_batch = False  # it has got all the others as a batch
        self.handled = 0  # at least this many; a message is also handled once the next one is taken

    def returned(self) -> int:
        return self.count if self.is_batch else self.cursor.taken()

    def position(self) -> tuple[int, str]:
        """Return the seq after the handled messages, and the text of the position of its batch or event."""
        event, handled = self.event, max(self.handled, self.cursor.taken() - 1)
        if handled == self.count or not event.columns:
            return event.seq, event.position
        return (event.columns.seqs[handled - 1], event.position) if handled else self.before

    def messages(self) -> Iterator[Delivery]:
        """Return the iterator over the next messages that weren't returned yet."""
        if not length_hint(self.cursor.rest) and self.event.columns:
            first = self.cursor.taken()
            self.cursor = _Cursor(first, [])  # frees the earlier messages before the next ones are created
            self.cursor = _Cursor(first, self.event.columns.messages(slice(first, first + _CURSOR_MESSAGES)))
        return self.cursor.rest

    def take(self) -> Delivery | None:
        """Return the next message. There is none only if the subscription was closed in the meantime."""
        for message in self.messages():  # unlike a call of next, this lets no signal handler run before the return
            return message
        return None

    def take_batch(self) -> Batch:
        """Return all messages that weren't returned yet."""
        assert self.event.columns
        first = self.cursor.taken()
        batch = Batch(self.event.columns, first)
        self.is_batch = True  # Python runs no signal handler between this line and the caller's return
        del self.cursor.messages[first - self.cursor.earlier :]
        return batch


class Subscription:
    """What the blocking and the asyncio subscription have in common.

    Assigning `_place` and taking messages from it are the only changes that matter, so an exception at any other
    point can at most cost the connection.
    """

    def __init__(self, source: Source, first: Event, steps: Steps[None], options: Mapping[str, Any]) -> None:
        self._source, self._place, self._on_live = source, Place(first, first), options.get("on_live")
        self._on_expired, self._on_deleted = options.get("on_expired"), options.get("on_deleted")
        self._on_replaced = options.get("on_replaced") or options.get("on_expired")
        self._on_warning = options.get("on_warning") or source.cluster.warn_of_search
        self._steps: Steps[None] | None = steps
        self._report_at = -math.inf  # see Reporter.due_at
        self._pinned: tuple[int, str] | None = None  # the position, until the program has got its table
        self._barrier = Barrier(source)
        source.cluster.scope.close_with(self)

    @property
    def position(self) -> Position:
        """Where a new subscription continues after the messages that you have handled.

        A message counts as handled once you ask for the next one, even if that times out or ends the
        iteration. So any thread or task can save the position at any moment, and a restart never skips
        a message. To save a state together with the message that you have just applied, or to stop
        after a message, use that message's `position`.

        The messages of a batch count as handled once you ask for the next batch or message.

        It also moves past the messages of other topics. So save it while you are idle, too. A position
        that retention has passed can cause a false gap.
        """
        seq, text = self._pinned or self._place.position()
        if not text:
            raise errors.InvalidError("a backward read has no position: continue with until=seq")
        return Position(self._source.cluster_id, seq, self._source.filters, text)

    @property
    def stale(self) -> bool:
        """Whether newer messages may be missing, because the node can't reach the leader."""
        return self._place.event.stale

    def close(self) -> None:
        """End the subscription and its iteration."""
        self._source.scope.close()
        self._steps = None
        self._place.cursor.cut()
        self._barrier.advance(math.inf)

    def _catch_up(self, timeout: float, wake: Wake) -> Steps[None]:
        return self._barrier.steps(timeout, lambda: self._place.position()[0], wake)

    def _take_ready(self) -> Delivery | None:
        """Return the next message of the current batch, or None if `_peek` has something to do first."""
        if time.monotonic() < self._report_at:
            for message in self._place.cursor.rest:  # see Place.take
                return message
        return None

    def _peek(self, until: float) -> Place | Step | None:
        """Return the place of the next message, or what to wait for, or None at the end.

        Raise TimeoutError instead of waiting after the time `until`.
        """
        self._place.handled = self._place.returned()
        self._barrier.failure = ""
        while not self._source.closed:
            place = self._place
            current = place.event
            if self._barrier.waiting:
                self._barrier.advance(place.position()[0])
            if current.live and self._on_live:
                self._go_live()
                continue
            if waits := self._source.reporter.step(place.position()[0], until):
                return waits
            if place.handled < place.count:
                self._report_at = self._source.reporter.due_at
                return place
            if event := current.next:
                self._report(event)
                self._place = Place(event, current)
                current.next = None  # see Event
                continue
            steps, self._steps = self._steps, None  # if a step fails, the next call reconnects
            steps = steps or self._source.follow(current)
            try:
                step = next(steps, None)
            except errors.Error as e:
                if current.next:  # it recurs after the events that came before it
                    continue
                self._barrier.failure = str(e)
                raise
            self._steps = steps
            self._source.cluster.log()
            if isinstance(step, Wait) and step is not UNPACKING and not current.next and time.monotonic() >= until:
                raise TimeoutError("no message has arrived")
            if step is None and not self._source.closed:  # after a failover, the end can come first
                self._go_live()
            return step
        self._steps = None
        return None

    def _report(self, event: Event) -> None:
        """Call the program for what comes before the messages of an event, or instead of them."""
        while event.gaps:
            gap = event.gaps[0]
            # Without on_expired, all gaps are replaced messages.
            if report := self._on_replaced if gap.cause == "replaced" else self._on_expired:
                report(gap)
            event.gaps = event.gaps[1:]
        if event.deletion and self._on_deleted:
            self._on_deleted(event.deletion)
        if event.warning:
            self._on_warning(event.warning)

    def _go_live(self) -> None:
        on_live, self._on_live = self._on_live, None
        if on_live:
            on_live()

    @contextmanager
    def _building_table(self) -> Iterator["TableBuilder"]:
        """If the table fails, the program gets none of its messages. So the subscription ends before them."""
        from ._arrow import TableBuilder  # pyarrow is optional

        if not self._source.ends:
            raise errors.InvalidError("the subscription has no end: pass until_tip=True or until=, or use batches()")
        try:
            self._place.handled = self._place.returned()
            self._pinned = self._pinned or self._place.position()
            yield TableBuilder(has_appeared=self._source.is_diff)
            if self._source.closed:
                raise errors.ClosedError("the subscription was closed before its table was complete")
        except BaseException:
            self.close()
            raise
        self._pinned = None


class AsyncBatches:
    """Unlike a generator, this iterator continues after a timeout or a cancellation."""

    def __init__(self, next_batch: Callable[[], Awaitable[Batch | None]]) -> None:
        self._next_batch = next_batch

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Batch:
        if (batch := await self._next_batch()) is None:
            raise StopAsyncIteration
        return batch


def loop(advance: Callable[[], Place | None]) -> Iterator[Delivery]:
    """Return the iterator of a for loop. `advance` waits for the next message.

    A Python method for each message would cost half as much as the message. So C code chains runs of messages, and
    calls a _Refill before each run.
    """
    runs: deque[Iterator[Delivery] | None] = deque(maxlen=1)
    sources: list[Iterator[Any]] = [repeat(_Refill(advance, runs)), iter(runs.pop, None)]
    return chain.from_iterable(map(next, cycle(sources)))


class _Refill(chain[Delivery]):
    """An empty iterator that prepares the next run. It is no generator, because an exception would end that for good.

    It inherits `__iter__` from a class in C, because an exception in that method would end the loop's iterator, too.

    A run has about as many messages as the program has recently handled in 10 ms.
    """

    def __init__(self, advance: Callable[[], Place | None], runs: deque[Iterator[Delivery] | None]) -> None:
        self._advance, self._runs = advance, runs
        self._size, self._began = 1, -math.inf

    def __next__(self) -> Delivery:
        seconds = max(time.monotonic() - self._began, 1e-6)
        size = max(int(min(self._size * _RUN_SECONDS / seconds, 16 * self._size, _LONGEST_RUN)), 1)

        place = self._advance()
        self._runs.append(islice(place.messages(), size) if place else None)
        self._size = min(size, length_hint(place.cursor.rest)) if place else 1
        self._began = time.monotonic()
        raise StopIteration
