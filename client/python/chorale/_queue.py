"""The calls that wait for a publisher, and which of them does the work.

The client has no thread or task of its own. One of the waiting calls, the leader, sends the requests of all, until it
has its own result. The work is a generator that belongs to the queue. So if the leader is canceled, the next leader
continues on the same connection. If it had to connect again, then under load each leader could run out of time.

The queue of a named producer keeps the messages of a caller that leaves, and the next leader sends them. Otherwise
later messages would take their numbers, and a program that counts would continue at the wrong one after a restart.

There is no lock, because a signal handler can raise an exception between taking and releasing one.
"""

import copy
import math
import time
from collections import deque
from collections.abc import Callable, Sequence
from itertools import repeat

from . import _errors as errors
from ._cluster import Cluster, Request, deadline_after
from ._io import Step, Steps, process
from ._values import Ack

Outcome = Ack | errors.Error

_SHARED_BYTES = 512 << 10  # of a request with several calls
_KEPT_BYTES = 32 << 20  # of the calls that are kept while no call gets a result
_CALL_BYTES = 512  # about the memory of a call, apart from its messages


class Call:
    """A call of a publisher. One without messages only opens the producer.

    Its caller must set `left` first when it stops waiting, and then call Queue.leave.
    """

    max_calls = 1 << 30  # in a request that begins with this call
    is_kept = False  # its messages are sent even if its caller has left
    caller: object = None  # the thread, if a signal handler can interrupt the call

    def __init__(self, encoded: Sequence[bytes], atomic: bool, timeout: float | None) -> None:
        self.body, self.messages = b"".join(encoded), len(encoded)
        self.batches = 1 if atomic else len(encoded)
        self.atomic, self.timeout, self.deadline = atomic, timeout, deadline_after(timeout)
        self.successor: dict[None, Call] = {}  # who leads after it
        self.left = False
        self.result: list[Outcome] | errors.Error | None = None  # an outcome for each atomic batch
        self.request: Request | None = None  # the last one that had this call
        self.process: object = None  # that of its queue

    def has_left(self) -> bool:
        return self.left

    def wake(self) -> None:
        """Make the caller check whether it has its result, or can lead. Any thread can call this."""

    def is_waiting(self) -> bool:
        return self.result is None and not self.has_left()

    def is_due(self) -> bool:
        return self.result is None and (self.is_kept or not self.has_left())

    def is_over(self) -> bool:
        return self.result is not None or time.monotonic() >= self.deadline

    def count_stored(self, outcomes: list[Outcome]) -> int:
        """Return how many of the call's messages the outcomes acknowledge."""
        if self.atomic:
            return self.messages if type(outcomes[0]) is Ack else 0
        return list(map(type, outcomes)).count(Ack)

    def acks(self, cluster: Cluster) -> list[Ack]:
        """Return or raise the result, after the caller has left."""
        if self.result is None:
            raise cluster.timed_out(self.timeout, self.is_kept or bool(self.request and self.request.unanswered))
        if isinstance(self.result, errors.Error):
            raise _fresh(self.result)
        if self.count_stored(self.result) == self.messages:
            return self.result  # type: ignore[return-value]

        first = next(o for o in self.result if isinstance(o, errors.Error))
        if self.atomic:
            raise _fresh(first)
        error = errors.BatchError(f"not all messages were stored: {first}")
        error.outcomes = self.result
        raise error


def _nobody() -> Call:
    call = Call((), False, None)
    call.left = True
    return call


def _fresh(error: errors.Error) -> errors.Error:
    """Return a copy to raise. Callers must not share a traceback, and it must not form a cycle with their call."""
    fresh = copy.copy(error)
    fresh.__cause__ = error.__cause__
    return fresh


def consecutive_acks(seq: int, count: int, duplicate: bool) -> list[Ack]:
    """Return the acks of `count` messages. Loops in C take a fifth of the time of a frozen class's constructor."""
    acks = list(map(object.__new__, repeat(Ack, count)))
    deque(map(vars(Ack)["seq"].__set__, acks, range(seq, seq + count), strict=True), 0)
    deque(map(vars(Ack)["duplicate"].__set__, acks, repeat(duplicate)), 0)
    return acks


class Queue:
    """The calls of one publisher in one process, in their order."""

    def __init__(self, cluster: Cluster, keeps: bool) -> None:
        self._cluster, self._process, self._keeps = cluster, process(), keeps
        self._calls: dict[Call, None] = {}
        self._due = {} if keeps else self._calls  # also has the kept calls whose callers have left
        self._kept_bytes = 0
        self.has_overflowed = False  # it has dropped a call that it should have kept
        self._leader = _nobody()  # or an earlier one, whose successors end with the leader
        self._work: Steps[None] | None = None
        cluster.scope.close_with(self)

    def close(self) -> None:
        """Drop the work, because it keeps its socket while nobody leads. A leader begins it again, and then fails."""
        self._work = None

    def enter(self, call: Call) -> None:
        call.process = self._process
        self._cluster.publishing.add(call)
        self._calls[call] = None
        if self._keeps:
            self._due[call] = None
            call.is_kept = call.messages > 0  # last, because it tells the caller that the messages have their place

    def leave(self, call: Call) -> None:
        """Remove a call. If nobody leads, wake the newest call, which is the least likely to run out of time."""
        self._cluster.publishing.discard(call)
        self._calls.pop(call, None)
        if self._keeps and call.result is None:
            self._keep(call)
        if self._leader is call:
            self._elect(_nobody())  # frees the call's messages

        while self._calls and self._elect(None).has_left():
            try:
                newest = next(reversed(self._calls))
            except RuntimeError, StopIteration:  # another thread has changed the calls
                continue
            if newest.is_waiting():
                return newest.wake()
            self._calls.pop(newest, None)

    def _keep(self, call: Call) -> None:
        self._kept_bytes += len(call.body) + _CALL_BYTES if call.is_kept else 0
        if self._kept_bytes > _KEPT_BYTES:
            self.has_overflowed = True
        if self.has_overflowed or not call.is_kept:
            self._due.pop(call, None)

    def _elect(self, candidate: Call | None) -> Call:
        """Return the leader. If the last one has left, the first candidate to follow it wins."""
        leader = self._leader
        while leader.has_left():
            follower = leader.successor.setdefault(None, candidate) if candidate else leader.successor.get(None)
            if follower is None:
                break
            leader = self._leader = follower
            if leader is candidate:
                break
        return leader

    def is_led_by(self, thread: object) -> bool:
        leader = self._elect(None)
        return leader.caller == thread and not leader.has_left()

    def turn(self, call: Call, work: Callable[[Queue], Steps[None]]) -> Steps[None] | None:
        """Return the steps with which a call gets its result, or None if it must wait to be woken."""
        if self._elect(call) is call:
            return self._lead(call, work)
        if call.caller is not None and self.is_led_by(call.caller):
            return self._interrupt(call, work)
        return None

    def _lead(self, call: Call, work: Callable[[Queue], Steps[None]]) -> Steps[None]:
        while call.result is None:
            steps = self._work = self._work or work(self)
            if (step := next(steps, None)) is None:  # an exception from a signal handler ends it, too
                self._work = None
            elif not (yield from _pass_on(step, call)):
                return

    def _interrupt(self, call: Call, work: Callable[[Queue], Steps[None]]) -> Steps[None]:
        """Serve a call that a signal handler or a finalizer makes while the leader is suspended below it."""
        while call.result is None:
            for step in work(self):
                if not (yield from _pass_on(step, call)):
                    return

    def take(self) -> list[Call]:
        """Return the calls for the next request. They stay in the queue until they are settled."""
        calls: list[Call] = []
        size = 0
        for call in filter(Call.is_due, self._due.copy()):
            size += len(call.body)
            can_share = bool(calls and calls[0].messages and call.messages)
            if calls and not (can_share and size <= _SHARED_BYTES and len(calls) < calls[0].max_calls):
                break
            calls.append(call)
        return calls

    def settle(self, call: Call, result: list[Outcome] | errors.Error) -> None:
        if call.result is None:
            call.result = result
        self._calls.pop(call, None)
        if self._keeps:
            self._due.pop(call, None)
            self._kept_bytes = 0
        call.wake()


def _pass_on(step: Step, call: Call) -> Steps[bool]:
    """Wait for a step, but not beyond the call's deadline. Report whether the call goes on."""
    if call.is_over():
        return False
    yield step if call.deadline == math.inf else step.before(call.deadline)
    return True
