"""Numbers, instances and fencing; see raftfsm/DESIGN.md."""

import json
import uuid
from collections.abc import Callable
from dataclasses import dataclass, replace
from typing import Generic, TypeVar

from . import _errors as errors
from ._cluster import Cluster, Request, escape
from ._io import Steps, process
from ._nodes import chance
from ._settings import WORD
from ._types import Ack

T = TypeVar("T")
Outcome = Ack | errors.Error


class PerProcess(Generic[T]):
    """A value that is created again after a fork."""

    def __init__(self, create: Callable[[], T]) -> None:
        self._create = create
        self._values: dict[object, T] = {}

    def get(self) -> T:
        key = process()
        if key not in self._values:
            self._values.setdefault(key, self._create())  # atomic
        return self._values[key]


@dataclass(frozen=True, slots=True)
class _State:
    """All that a publisher knows. It is replaced as a whole, so an exception can't damage it."""

    producer: str
    process: object = None  # that has used the producer
    instance: int = 0
    is_open: bool = True  # if False, the instance is yet to be opened, or to be chosen if it is 0
    number: int = 1  # of the next message
    inherited: int | None = None  # the last number of earlier publishers
    pending: Request | None = None  # it may be stored at any time, under `number`
    failure: errors.Error | None = None  # that has ended the publisher


def _anonymous() -> _State:
    return _State(uuid.uuid4().hex, process(), inherited=0)


class Publisher:
    """Assigns numbers to messages.

    The caller lets in one call at a time. The exception is a nested call, which a signal handler
    or a finalizer makes while it interrupts another call.
    """

    def __init__(self, cluster: Cluster, producer: str | None, first_number: int | None) -> None:
        if producer is not None and not (WORD.fullmatch(producer) and len(producer) <= 255):
            raise errors.InvalidError("a producer's name must have 1 to 255 printable ASCII characters, and no spaces")
        if first_number is not None and (first_number < 1 or first_number > 1 and not producer):
            raise errors.InvalidError("first_number must be at least 1, and a value above 1 needs a producer")
        self.cluster, self._named = cluster, producer is not None
        self._first_number = first_number if producer else None
        self._state = _State(producer, is_open=False) if producer else _anonymous()

    def _change(self, old: _State, new: _State) -> bool:
        """Replace the state, unless a nested call has already done so."""
        if self._state is not old:
            return False
        self._state = new
        return True

    def open(self, nested: bool) -> Steps[int]:
        return (yield from self._ready(nested)).inherited or 0

    def send(self, lines: list[bytes], atomic: bool, nested: bool) -> Steps[list[Ack]]:
        outcomes: list[Outcome] | None = None if lines or atomic else []
        while outcomes is None:
            state = yield from self._ready(nested)
            headers = {
                "Chorale-Producer": state.producer,
                "Chorale-Instance": str(state.instance),
                "Chorale-Number": str(state.number),
            }
            request = Request(f"messages?atomic={atomic:d}", b"\n".join(lines), headers)
            request.lines = 1 if atomic else len(lines)
            if self._change(state, sending := replace(state, pending=request)):
                outcomes = yield from self._submit(sending, request)
        for outcome in outcomes:
            if isinstance(outcome, errors.Error):
                if atomic:
                    raise outcome
                error = errors.BatchError(f"not all messages were stored: {outcome}")
                error.outcomes = outcomes
                raise error
        return [o for o in outcomes if isinstance(o, Ack)]

    def _ready(self, nested: bool) -> Steps[_State]:
        """Return a state in which no earlier request can be stored any more."""
        while True:
            state = self._state
            if state.failure:
                raise state.failure.with_traceback(None)
            if state.process not in (None, process()):
                self._change(state, self._forked(state))
            elif state.pending and nested:
                yield from self._finish(state, state.pending)
            elif state.pending:
                self._change(state, self._fence(state))
            elif not state.is_open:
                yield from self._open(state)
            else:
                return state

    def _forked(self, state: _State) -> _State:
        if not self._named:
            return _anonymous()
        failure = errors.FencedError(
            f"producer {state.producer} belongs to the process that has forked this one: "
            "create the publisher after the fork, and give each process a producer of its own"
        )
        return replace(state, failure=failure)

    def _fence(self, state: _State) -> _State:
        """Give up the pending request. Once the next instance is open, the cluster refuses it."""
        if self._first_number is None:
            return replace(state, instance=state.instance + 1, is_open=False, pending=None)
        failure = errors.ClosedError(
            f"the outcome of number {state.number} is unknown: create a publisher with "
            f"first_number={state.number}, and publish the same messages again"
        )
        return replace(state, failure=failure)

    def _finish(self, state: _State, request: Request) -> Steps[None]:
        """Complete the request of the interrupted call, which will then see a duplicate."""
        request.unanswered += 1  # the interrupted call doesn't see this answer
        try:
            yield from self._submit(state, request)
        except errors.UncertainError as e:
            raise errors.UnavailableError(f"an earlier publish is unfinished: {e.__cause__}") from e

    def _open(self, state: _State) -> Steps[None]:
        target = "producers/" + escape(state.producer)
        if not state.instance:
            current = (yield from self.cluster.ask(target))["instance"]
            instance = current + chance.randrange(1 << 10, 1 << 20)
            self._change(state, replace(state, instance=instance, process=process()))
            return
        try:
            opened = yield from self.cluster.ask(f"{target}?instance={state.instance}", b"")
        except errors.FencedError as e:
            self._change(state, self._refused(state, e))
            return
        last = opened["last_number"]
        inherited = last if state.inherited is None else state.inherited
        number = self._first_number or last + 1
        self._change(state, replace(state, is_open=True, number=number, inherited=inherited))

    def _refused(self, state: _State, why: errors.ProducerError) -> _State:
        # A producer without a name was idle for too long, or a copy of this process has used it.
        return replace(state, failure=why) if self._named else _anonymous()

    def _submit(self, state: _State, request: Request) -> Steps[list[Outcome] | None]:
        """Return the outcomes of the pending request, or None if it must be numbered again."""
        try:
            _, response = yield from self.cluster.call(request)
            outcomes = [
                errors.from_json(response.status, o) if "code" in o else Ack(o["seq"], o.get("duplicate", False))
                for o in map(json.loads, response.lines)
            ]
        except errors.Error as e:
            if request.unanswered:
                raise errors.UncertainError(f"the messages may or may not be stored: {e}") from e
            elif isinstance(e, errors.ProducerError):
                self._change(state, self._refused(state, e))
                if e.code == "NUMBER_GAP":  # the cluster lacks earlier messages, which a new name would hide
                    raise
                return None
            else:
                self._change(state, replace(state, pending=None))
                raise
        self._change(state, replace(state, number=state.number + len(outcomes), pending=None))
        return outcomes
