"""Looks for a better node for an open subscription. client/move.go and meter.go explain the rules and their numbers."""

import math
import time
from collections.abc import Callable
from itertools import takewhile
from typing import NamedTuple

from ._cluster import Cluster
from ._io import Background, Steps
from ._nodes import chance
from ._settings import Node

MOVE_SECONDS = 2  # limits the wait for the new node, during which the old stream isn't read

_SEARCH_SECONDS = 60, 180  # the range of the pauses between two searches of a live subscription
_STALE_SEARCH_SECONDS = 2  # the pause while the subscription is stale
_MIN_GAIN = 1.5  # the factor by which a move must raise the pace
_FORGET_SPEED_SECONDS = 180
_LONG_SECONDS = 15  # a recovery with so much left tries an idle node, without knowing that it gains there

_SAMPLE_SECONDS = 1, 3  # the range of the lengths of a sample
_SMALL_CROWD = 50  # beyond this load, the samples get longer in proportion
_OVERTIME_SECONDS = 30  # how long a sample waits for a batch, after its time is over
_MIN_STALLS_LEFT = 10  # a move pays only if the rest takes so many times as long as the longest stall


class Meter:
    """Finds out whether a stream is behind, and how fast it catches up. A sample begins and ends at a batch."""

    def __init__(self) -> None:
        self.behind = False  # the result of the last sample
        self.load = 0  # of the stream's node; 0 if unknown

        self._began: float | None = None  # None if no sample is being taken
        self._seconds = 0.0  # its least length; 0 while the first sample waits for its beginning
        self._from = 0  # the position at its beginning
        self._waited = 0.0  # the seconds that it has waited for the node, and not for the program

        self._seq, self._advanced = 0, 0.0  # the position, and when the stream has reached it
        self._longest_stall = 0.0  # the seconds for which the node has sent nothing, or only heartbeats

    def add_wait(self, seconds: float) -> None:
        """Note how long the stream has waited for its next bytes."""
        self._waited += seconds
        self._longest_stall = max(self._longest_stall, seconds)

    def measure(self, seq: int, end: int, has_messages: bool, throttled: bool) -> float | None:
        """Note a position on the way to `end`.

        At the end of a sample, return the pace in seqs per second, if a faster node would help.
        """
        if seq >= end or throttled:  # no node would be faster than a quota
            self.behind, self._began, self._longest_stall = seq < end, None, 0
            return None

        now = time.monotonic()
        if self._began is None:
            self._began, self._seconds, self._from, self._waited = now, 0, seq, 0
            self._seq, self._advanced = seq, now
        if seq > self._seq:
            self._seq, self._advanced = seq, now
        self._longest_stall = max(self._longest_stall, now - self._advanced)

        taken = now - self._began
        is_complete = taken >= self._seconds and has_messages
        is_overdue = taken >= self._seconds + _OVERTIME_SECONDS
        if not (is_complete or is_overdue):
            return None

        pace = None
        if self._seconds or is_overdue:
            passed, left = seq - self._from, end - seq
            self.behind = left >= passed  # the rest takes at least as long as the sample has

            waits_for_node = self._waited > taken / 2
            outlasts_stalls = left >= passed / taken * self._longest_stall * _MIN_STALLS_LEFT
            if self.behind and waits_for_node and outlasts_stalls:
                pace = passed / taken

        seconds = chance.uniform(*_SAMPLE_SECONDS) * max(self.load / _SMALL_CROWD, 1)
        self._began, self._seconds, self._from, self._waited = now, seconds, seq, 0
        return pace


class Speed(NamedTuple):
    """How fast a node has served a subscription."""

    pace: float  # in seqs per second
    load: int  # of the node, including the subscription
    at: float  # time.monotonic

    def pace_beside(self, others: int) -> float:
        """Return the pace that the subscription can expect on the node, beside so many other recoveries."""
        return self.pace * self.load / (others + 1)


class Search:
    """Looks for a better node for one subscription."""

    def __init__(self, cluster: Cluster, key: int) -> None:
        self._cluster, self._key = cluster, key
        self._speeds: dict[Node, Speed] = {}  # of the nodes that the subscription has tried
        self.restart()

    def restart(self) -> None:
        """Begin anew, for a new stream."""
        self.meter = Meter()
        self._background = Background()
        self.found: Node | None = None  # a better node, until poll returns it
        self._stale_due_at = -math.inf
        self._postpone_search_by_rank()

    def _postpone_search_by_rank(self) -> None:
        self._due_at = time.monotonic() + chance.uniform(*_SEARCH_SECONDS)

    def receive(self, steps: Steps[None]) -> Steps[None]:
        """Run steps that wait for the stream's node. Then let the search go on, because a batch can take seconds."""
        began = time.monotonic()
        yield from steps
        self.meter.add_wait(time.monotonic() - began)
        yield from self._background.advance()

    def start_by_load(self, current: Node, node_id: str, pace: float, seqs_left: int) -> None:
        """Start a search for a less busy node, unless a search is running."""
        has_choice = self._cluster.nodes.preferred - {current}
        if has_choice and self._background.idle and not self.found:
            self._background.start(self._find_by_load(current, node_id, pace, seqs_left > pace * _LONG_SECONDS))

    def start_by_rank(self, current: Node, cut_off: bool) -> Steps[None]:
        """Start a search for a node with a better rank, if one is due.

        If the current node is cut off from the leader, any ready node is better. No messages
        arrive then, so the stream can wait for the search.
        """
        now = time.monotonic()
        if cut_off and now >= self._stale_due_at:
            yield from self._find_by_rank([n for n in self._cluster.nodes.ranked(self._key) if n is not current])
            self._stale_due_at = time.monotonic() + _STALE_SEARCH_SECONDS
        elif self.meter.behind:  # the ranking would lead it to a node of any load
            self._postpone_search_by_rank()
        elif now >= self._due_at:
            self._postpone_search_by_rank()
            better = takewhile(lambda n: n is not current, self._cluster.nodes.ranked(self._key))
            self._background.start(self._find_by_rank(list(better)))

    def poll(self) -> Steps[Node | None]:
        """Return the node that a search has found, or None."""
        yield from self._background.advance()
        found, self.found = self.found, None
        return found

    def _remember(self, node: Node, pace: float, load: int) -> None:
        self._speeds[node] = Speed(pace, load, time.monotonic())

    def _choose(self, node: Node, load: int) -> None:
        self.found = node
        self._remember(node, 0, load + 1)  # until the node has shown that it works

    def _find_by_load(self, current: Node, node_id: str, pace: float, is_long: bool) -> Steps[None]:
        oldest = time.monotonic() - _FORGET_SPEED_SECONDS
        speeds = {n: s for n, s in self._speeds.items() if n in self._cluster.nodes.all and s.at >= oldest}
        last = speeds.pop(current, None)

        # The way back comes first, because on a slow link the current node's answer waits behind the messages.
        fastest = max(speeds, key=lambda n: speeds[n].pace, default=None)
        if fastest and speeds[fastest].pace > _MIN_GAIN * pace:
            yield from self._probe_load(fastest, lambda load: speeds[fastest].pace_beside(load) > _MIN_GAIN * pace)
            if self.found:
                if last:
                    self._remember(current, pace, last.load)
                return

        # This also finds the nodes that have just become ready. Behind a proxy, another node may answer.
        own = yield from self._cluster.try_to_learn(current)
        if own.get("node_id") != node_id:
            return
        if own_load := own.get("recovery_load") or 0:
            self.meter.load = own_load
            self._remember(current, pace, own_load)

        if not (others := list(self._cluster.nodes.preferred - {current})):
            return
        other = chance.choice(others)
        tries_idle_node = is_long and own_load == 1 and not speeds

        def gains_at(load: int) -> bool:
            if other in speeds:
                return speeds[other].pace_beside(load) > _MIN_GAIN * pace
            return own_load / (load + 1) >= _MIN_GAIN or (tries_idle_node and load == 0)

        if gains_at(0):
            yield from self._probe_load(other, gains_at)

    def _probe_load(self, node: Node, gains_at: Callable[[int], bool]) -> Steps[None]:
        """Choose a node if the subscription gains at its load."""
        status = (yield from self._cluster.probe(node)) or {}
        if (load := status.get("recovery_load")) is not None and gains_at(load):
            self._choose(node, load)
        else:
            self._cluster.close_idle(node)  # or each client of a crowd would keep a connection to each node

    def _find_by_rank(self, nodes: list[Node]) -> Steps[None]:
        for node in nodes:
            if (yield from self._cluster.probe(node)) is not None:
                self._choose(node, load=0)
                return
