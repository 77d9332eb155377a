"""Tells a silent node from a busy one. client/DESIGN.md has the rule and its reasons.

If a node owes an answer and sends nothing, the client pings it. If the ping gets no answer while
another node, the witness, does answer, the node is silent, and everything on it fails over.

The client has no thread, so the calls that wait advance the pings. The state belongs to the client.
So a series of calls with short deadlines gets as far as one long call.
"""

import math
import time
from collections import defaultdict, deque
from collections.abc import Callable

from ._io import Lookup, Stalled, Steps, Wait
from ._nodes import Nodes
from ._settings import Node

_POLL_SECONDS = 0.02  # a call waits on its own socket, so it must poll those of the pings
_CONFIRM_SECONDS = 0.25  # how long a call waits for a ping before it passes over the node
_KEEP_ALIVE_SECONDS = 1


class _Ping:
    """A request that any call can advance. Its answer counts like all other bytes from the node."""

    def __init__(self, send: Callable[[], Steps[None]]) -> None:
        self.began, self.ended = time.monotonic(), False
        self._send = send
        self._paused = deque([self._run()])  # only one thread can pop the steps

    def _run(self) -> Steps[None]:
        yield from self._send()
        self.ended = True

    def advance(self) -> Steps[None]:
        try:
            steps = self._paused.pop()
        except IndexError:
            return

        try:
            while isinstance(step := next(steps, None), Lookup):
                yield step
            if step is None and not self.ended:  # an exception from a signal handler has ended the steps
                steps = self._run()
        finally:
            self._paused.append(steps)

    def abandon(self) -> None:
        """Drop the steps, and with them their socket."""
        self.ended = True
        self._paused.clear()


class _Suspicion:
    """The state of finding out whether a node is silent."""

    def __init__(self, ask_at: float) -> None:
        self.began = time.monotonic()
        self.ask_at = ask_at  # when to ask the next witness
        self.witnesses: dict[Node, float] = {}  # when each was asked
        self.leave_at = math.inf  # set when a witness answers


class _State:
    """What the client knows about one node. The times are from time.monotonic."""

    def __init__(self) -> None:
        self.heard_at = -math.inf
        self.silent_at = -math.inf  # when the client has last found it silent
        self.owes_since = math.inf  # since when the client expects something, and has heard nothing
        self.suspicion: _Suspicion | None = None
        self.ping: _Ping | None = None
        self._extra, self._extra_until = 0.0, -math.inf

    @property
    def extra(self) -> float:
        """How much longer each step of the rule takes, because the node was slow to answer a ping."""
        return self._extra if time.monotonic() < self._extra_until else 0

    def extend(self, extra: float) -> None:
        if extra >= self.extra:
            self._extra, self._extra_until = extra, time.monotonic() + 5 * extra

    def settle(self) -> None:
        self.owes_since, self.suspicion = math.inf, None


class Silence:
    """Keeps track of all nodes of a client. It has no locks: a race can only cost another ping."""

    def __init__(self, stall_timeout: float, nodes: Nodes, ping: Callable[[Node], Steps[None]]) -> None:
        self.quiet = stall_timeout / 2  # from the last sign of life to the ping
        self.step = stall_timeout / 4  # from the ping to asking a witness, and from its answer to leaving the node
        self.max_extra = 3 * stall_timeout  # what a slow node can gain for each step
        self.dead = 3 * stall_timeout  # for a ping, and for a keep-alive that is due
        self.stream_timeout = _KEEP_ALIVE_SECONDS + self.dead
        self.lost = 12 * stall_timeout  # for an answer, because a ping says nothing about another connection

        self.states: dict[Node, _State] = defaultdict(_State)
        self._nodes, self._send_ping = nodes, ping
        self._refused_at = -math.inf

    def close(self) -> None:
        """End the pending pings. No call will advance them any more, so they would keep their sockets."""
        for state in self.states.copy().values():
            if ping := state.ping:
                ping.abandon()

    def refused(self, node: Node) -> None:
        """Note that a node can't serve. The cause may be a silent leader, so the others must be confirmed."""
        self._refused_at = self.states[node].heard_at

    def confirm(self, node: Node) -> Steps[bool]:
        """Report whether a call may go to a node. If the node may be silent, it must first answer a ping."""
        state, now = self.states[node], time.monotonic()
        after_refusal = state.heard_at < self._refused_at
        # One ping serves all refusals of an election. Otherwise a distant node would never count as confirmed.
        confirmed = state.ping and state.ping.ended and now - state.ping.began < 4 * self.quiet
        doubtful = state.heard_at < state.silent_at or (after_refusal and not confirmed)
        if not doubtful:
            return True

        ping = self._ping(node)
        while True:
            yield from ping.advance()
            if ping.ended or time.monotonic() >= ping.began + _CONFIRM_SECONDS:
                return ping.ended  # if the ping has failed, the call finds out why just as fast
            yield Wait(time.monotonic() + _POLL_SECONDS)

    def ignores_ping(self, node: Node) -> bool:
        """Report whether a node that isn't confirmed has had enough time, and so counts as tried."""
        ping = self.states[node].ping
        return ping is not None and time.monotonic() - ping.began >= self.quiet

    def _ping(self, node: Node) -> _Ping:
        """Return the node's pending ping, or a new one."""
        state = self.states[node]
        ping = state.ping
        if not ping or ping.ended or time.monotonic() - ping.began >= self.dead:
            ping = state.ping = _Ping(lambda: self._send_ping(node))
        return ping

    def examine(self, node: Node) -> Steps[float]:
        """Apply the rule to a node that owes something. Return when to do so again."""
        state, now = self.states[node], time.monotonic()
        ping_at = state.owes_since + self.quiet + state.extra
        if now < ping_at:
            return min(ping_at, now + self.quiet)
        others = [n for n in self._nodes.in_order(self._nodes.key) if n.member != node.member]
        if not others:
            return math.inf

        if not (suspicion := state.suspicion):
            # If no call was waiting when the ping was due, the witness follows sooner.
            suspicion = state.suspicion = _Suspicion(ask_at=max(ping_at + self.step, now + self.step / 3) + state.extra)
            self._ping(node)
        for asked in (node, *suspicion.witnesses):
            if ping := self.states[asked].ping:
                yield from ping.advance()

        if state.suspicion is suspicion:  # otherwise the node has answered
            self._decide(node, suspicion, others, now)
        return now + _POLL_SECONDS

    def _decide(self, node: Node, suspicion: _Suspicion, others: list[Node], now: float) -> None:
        state = self.states[node]
        step = self.step + state.extra
        for witness, asked_at in suspicion.witnesses.copy().items():
            heard_at = self.states[witness].heard_at
            if heard_at >= asked_at:  # if the witness was slow, the node gets as long again
                if suspicion.leave_at == math.inf:
                    self._ping(node)  # an outage of the client's network may have outlasted the first ping
                suspicion.leave_at = min(suspicion.leave_at, heard_at + max(step, heard_at - asked_at))

        unasked = [n for n in others if n not in suspicion.witnesses]
        undecided = suspicion.leave_at == math.inf
        last_asked_at = max(suspicion.witnesses.copy().values(), default=suspicion.began)
        if now >= suspicion.leave_at:
            state.silent_at = now
            self._nodes.failed(node)
            state.settle()
        elif undecided and not unasked and now - last_asked_at >= self.dead:
            # Begin again, with new pings. Not sooner, because one step of a slow node can be longer than self.dead.
            state.suspicion = None
        elif undecided and unasked and now >= suspicion.ask_at:
            # One witness at a time, because in a crowd each new connection makes things worse.
            suspicion.witnesses[unasked[0]] = now
            suspicion.ask_at = now + 2 * step
            self._ping(unasked[0])


class Listener:
    """The watcher of a ping's connection. It notes signs of life, but expects none."""

    def __init__(self, silence: Silence, node: Node) -> None:
        self._silence, self._state = silence, silence.states[node]

    def hear(self) -> None:
        now = self._state.heard_at = time.monotonic()
        if suspicion := self._state.suspicion:
            self._state.extend(min(2 * (now - suspicion.began), self._silence.max_extra))
        self._state.settle()

    def check(self, since: float) -> Steps[float]:
        yield from ()
        return math.inf


class Expectation(Listener):
    """The watcher of the connection of a request or a stream."""

    def __init__(self, silence: Silence, node: Node, on_late: Callable[[Node], None] | None) -> None:
        super().__init__(silence, node)
        self._node, self._began = node, time.monotonic()
        self._on_late = on_late  # called once if the answer takes long to begin

    def hear(self) -> None:
        super().hear()
        self._on_late = None

    def check(self, since: float) -> Steps[float]:
        state, check_at = self._state, math.inf
        if state.silent_at <= self._began:
            # The longer a call has been waiting for a node that answers, the rarer its pings are.
            queued = min(state.heard_at - since, self._silence.dead)
            later = max(queued - self._silence.quiet, 0)
            state.owes_since = min(state.owes_since, max(since, state.heard_at) + later)
            check_at = yield from self._silence.examine(self._node)
        if state.silent_at > self._began:
            raise Stalled("it is silent, while another node answers")

        late_at = self._began + self._silence.dead
        if self._on_late and time.monotonic() >= late_at:
            report, self._on_late = self._on_late, None
            report(self._node)
        return min(check_at, late_at) if self._on_late else check_at
