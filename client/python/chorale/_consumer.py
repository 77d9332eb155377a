"""The blocking consumer. Its handler runs in the caller's thread, and its member in another one."""

import asyncio
import inspect
import queue
import signal
import threading
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress

from . import _errors as errors
from . import _loop, _member
from ._calls import EXITS, Handler
from ._groups import Input, Lag
from ._io import process
from ._lease import Lease
from ._outputs import Outputs

_GRACE_SECONDS = 2.0  # how long a handler may continue after its lease has ended
_HUNG_SECONDS = 30.0  # after a call has taken at least this long, the member passes on its other slots
_CHECK_SECONDS = 1.0
_FADING = 0.9  # each turn counts the earlier ones at this share of their time


class _Abandoned(BaseException):
    """Interrupts a handler whose lease has ended, for example because its message was skipped."""


class _Turn:
    """The request to handle some messages of a lease."""

    def __init__(self, lease: Lease) -> None:
        self.lease = lease
        self.done: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self.handling = False  # the program's code is running
        self.began = 0.0  # time.monotonic
        self._lock = threading.Lock()

    def take(self) -> bool:
        """Return True only once: for the handler, or for the member, which withdraws the turn."""
        return self._lock.acquire(blocking=False)

    def run(self, handler: Handler) -> None:
        if not self.take():
            return
        with suppress(_Abandoned):
            for call in self.lease.calls(handler):
                try:
                    self.handling = True
                    outputs = call.encode(call.function(call.argument))
                except (_Abandoned, *EXITS):
                    raise
                except BaseException as e:
                    self.handling = False
                    self.lease.failed(call, e)
                else:
                    self.handling = False
                    self.lease.succeeded(call, outputs)
        _loop.call_soon(self.done.get_loop(), lambda: _loop.wake(self.done))


class _Background(threading.Thread):
    """Runs a member. So it renews leases, commits and releases slots while the handler is busy."""

    def __init__(self, member: _member.Member) -> None:
        super().__init__(name="chorale consumer", daemon=True)
        self.member = member
        self.turns: queue.SimpleQueue[_Turn | None] = queue.SimpleQueue()  # None comes last
        self.error: BaseException | None = None
        self._caller: int | None = None  # the handler's thread, if a signal can interrupt it
        self._current: _Turn | None = None  # the last one that the handler's thread has begun
        self._slowest = 0.0  # the seconds of the slowest recent turn
        self._abandoned: _Turn | None = None

    def run(self) -> None:
        try:
            asyncio.run(self._serve())
        except BaseException as e:
            self.error = e
        self.turns.put(None)
        if self._current:  # the member has left, so `run` must not wait for a handler that hangs
            self._abandon(self._current)

    async def _serve(self) -> None:
        self._check_hung()
        await self.member.run(self._request)

    def _check_hung(self) -> None:
        """While the handler hangs, keep only its slot, because the others would wait for the same thread.

        A handler that is always slow doesn't count. Each of its calls would cause two rebalances, and a rebalance
        interrupts the slow calls of other members.
        """
        asyncio.get_running_loop().call_later(_CHECK_SECONDS, self._check_hung)
        turn, limit = self._current, max(_HUNG_SECONDS, 2 * self._slowest)
        if not (turn and turn.handling and time.monotonic() - turn.began >= limit):
            self.member.only_slot = None
        elif set(self.member.slots()) - {turn.lease.slot}:
            self.member.only_slot = turn.lease.slot

    def take(self, turn: _Turn, handler: Handler) -> None:
        """Run a turn. Only the handler's thread calls this."""
        turn.began, self._current = time.monotonic(), turn
        turn.run(handler)
        self._slowest = max(time.monotonic() - turn.began, _FADING * self._slowest)

    async def _request(self, lease: Lease) -> None:
        self.turns.put(turn := _Turn(lease))
        try:
            await asyncio.wait([turn.done, lease.ended], return_when=asyncio.FIRST_COMPLETED)
            if not turn.take():
                await turn.done
        finally:
            if lease.lost:
                asyncio.get_running_loop().call_later(_GRACE_SECONDS, self._abandon, turn)

    def _abandon(self, turn: _Turn) -> None:
        if turn.handling and (caller := self._caller):
            self._abandoned = turn
            signal.pthread_kill(caller, signal.SIGURG)

    def _interrupt(self, *_: object) -> None:
        if (turn := self._abandoned) and turn.handling:
            turn.handling = False
            raise _Abandoned

    @contextmanager
    def interrupting(self) -> Iterator[None]:
        """Let this thread interrupt the caller's. Python allows that only for the main thread."""
        free = hasattr(signal, "SIGURG") and signal.getsignal(signal.SIGURG) == signal.SIG_DFL
        if not free or threading.current_thread() is not threading.main_thread():
            yield
            return
        try:
            signal.signal(signal.SIGURG, self._interrupt)
            self._caller = threading.get_ident()
            yield
        finally:
            self._caller = None
            signal.signal(signal.SIGURG, signal.SIG_DFL)  # which ignores it


class Consumer(_member.Consumer):
    """Handles the messages of a group, together with the group's other members."""

    def run(self, handler: Callable[[Input], Outputs]) -> None:
        """Join the group, and call `handler` for each message of this member's slots until `stop`.

        The handler returns or yields messages, or returns None. These outputs are stored exactly
        once, in one commit with the position. If the handler raises anything, it gets the
        message again; see `ConsumerOptions`. Its other effects happen at least once.

        The handler runs in the caller's thread, so it gets one message at a time. It may take as
        long as it needs, but while a call hangs, the member's other slots go to other members.

        Several threads can call `run`, and each is a member of its own. In the main thread, a handler is
        interrupted if its message is skipped, its slot is lost, or it holds up `stop`. In another thread,
        the member leaves all the same, but the call waits for the handler.

        Only KeyboardInterrupt and SystemExit end the call, and the handled messages are committed
        first. The call raises NoGroupError if the group is deleted, and ClosedError if the client
        is closed.
        """
        self._run(Handler(handler))

    def run_batches(self, handler: Callable[[list[Input]], Iterable[Outputs] | None], *, max_batch: int = 500) -> None:
        """Like `run`, but pass the messages of a slot that have arrived, at most `max_batch`.

        The handler returns None, or a list with the outputs of each input. If it raises an
        Exception, it gets smaller batches until the bad message is alone. Only those attempts
        count. If a batch hangs, a first skip has its messages handled one by one, and a second one
        skips the bad message.
        """
        self._run(Handler(handler, max_batch or 0))

    def lag(self, *, timeout: float | None = _member.LAG_SECONDS) -> Lag:
        """Ask the cluster for the lag of the whole group. Raise RefusedError if the node can't measure it."""
        return _member.lag_of(self._describe(self._settings.group, lag=True, timeout=timeout))

    def _run(self, handler: Handler) -> None:
        for f in handler.function, self._settings.on_deleted:
            if inspect.iscoroutinefunction(f) or inspect.isasyncgenfunction(f):
                raise errors.InvalidError("a handler is an async function: use chorale.aio")
        background = _Background(self._member())
        try:
            background.start()
            with background.interrupting():
                _take_turns(background, handler)
        finally:
            background.member.interrupted = True  # no signal handler can run before this line
            background.member.wake()
            if background.is_alive():
                background.join()
        if background.error:
            raise background.error


def _take_turns(background: _Background, handler: Handler) -> None:
    parent = process()
    while process() == parent:
        try:
            turn = background.turns.get(timeout=1)  # the other thread may get a signal
        except queue.Empty:
            continue
        if turn is None:
            return
        background.take(turn, handler)
    raise errors.ClosedError("run belongs to the process that has forked this one")
