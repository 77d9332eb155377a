"""The state of a client's connection, and its counters."""

import logging
import queue
import threading
import time
import weakref
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from functools import partial

from ._cluster import Cluster
from ._io import PerProcess, Steps, sleep, wait
from ._settings import Node, State

_PAUSE_SECONDS = 1.0  # between two checks
_ROUND_SECONDS = 0.05  # in this time, each of the nodes that are asked at once gets a turn
_REPORT_SECONDS = 5.0  # how long `close` waits for on_state


@dataclass(frozen=True, slots=True)
class Stats:
    """A snapshot of a client's counters, which only grow.

    `published` counts the messages that were acknowledged to publishes and appends. `received` counts those that have
    arrived for subscriptions and consumers. `retries` counts the failed attempts on a node.
    """

    published: int
    received: int
    retries: int


def stats(cluster: Cluster) -> Stats:
    return Stats(cluster.published, cluster.received, cluster.retries)


class Connectivity:
    """Knows whether some node is ready. It costs nothing until the program asks, or has a callback."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._watch = watch = PerProcess(partial(_Watch, weakref.ref(cluster), cluster.on_state))
        if cluster.on_state is not None:
            watch.get().begin()
            cluster.on_connect = lambda: watch.get().begin()  # a forked process has lost the thread

    def state(self) -> State:
        if self._cluster.scope.closed:
            return "closed"
        watch = self._watch.get()
        watch.begin()
        state = watch.state
        return "connected" if state == "connecting" and self._cluster.served else state

    def close(self) -> None:
        """Close the cluster, and have the thread report that."""
        self._cluster.close()
        self._watch.get().wake()

    def await_report(self) -> Steps[None]:
        """After `close`, give the callback a moment, because the program may be about to exit."""
        thread, deadline = self._watch.get().thread, time.monotonic() + _REPORT_SECONDS
        if self._cluster.on_state is not None and thread is not threading.current_thread():
            while thread and thread.is_alive() and time.monotonic() < deadline:
                yield from sleep(0.002)


class _Watch:
    """A thread that asks the nodes again and again. It ends when the client is closed or dropped.

    Only this thread runs the callback. So the changes come in order, and the callback may wait for an event loop.
    """

    def __init__(self, cluster: weakref.ref[Cluster], on_state: Callable[[State], object] | None) -> None:
        self.state: State = "connecting"
        self.thread: threading.Thread | None = None
        self._cluster, self._on_state = cluster, on_state
        self._begun = threading.Lock()
        # Unlike an Event, a signal handler can use it. The class is looked up late, because gevent replaces it.
        self._alarms: queue.SimpleQueue[None] = queue.SimpleQueue()
        self._good: Node | None = None

    def begin(self) -> None:
        if self._begun.acquire(blocking=False):
            self.thread = threading.Thread(target=self._run, name="chorale state", daemon=True)
            self.thread.start()

    def wake(self) -> None:
        self._alarms.put(None)

    def _run(self) -> None:
        while (state := self._check()) is not None:
            self._change(state)
            if state == "closed":
                return
            with suppress(queue.Empty):
                self._alarms.get(timeout=_PAUSE_SECONDS)

    def _check(self) -> State | None:
        """Return the state, or None if the program has dropped the client."""
        if (cluster := self._cluster()) is None:
            return None
        ready = not cluster.scope.closed and self._find_ready(cluster)
        return "closed" if cluster.scope.closed else "connected" if ready else "disconnected"

    def _find_ready(self, cluster: Cluster) -> bool:
        """Ask one node, and then all others at once, because a frozen node can be known under several addresses."""
        first, *others = sorted(cluster.nodes.in_order(cluster.nodes.key), key=lambda n: n is not self._good)
        self._good = _first_ready(cluster, [first]) or _first_ready(cluster, others)
        return self._good is not None

    def _change(self, state: State) -> None:
        former, self.state = self.state, state
        try:
            if state != former and self._on_state is not None:
                self._on_state(state)
        except Exception:
            logging.getLogger("chorale").exception("on_state has failed")


def _first_ready(cluster: Cluster, nodes: list[Node]) -> Node | None:
    checks = {node: cluster.is_ready(node) for node in nodes}
    while checks:
        for node, steps in checks.copy().items():
            try:
                wait(next(steps), time.monotonic() + _ROUND_SECONDS / len(checks))
            except StopIteration as stop:
                if stop.value:
                    return node
                del checks[node]
    return None
