"""The state of a client's connection, and its counters."""

import logging
import threading
import time
import weakref
from collections.abc import Callable
from dataclasses import dataclass

from ._cluster import Cluster
from ._io import PerProcess, Steps, run
from ._settings import Node, State

_PAUSE_SECONDS = 1.0  # between two checks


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
        self._watch = PerProcess(lambda: _Watch(cluster))
        if cluster.on_state is not None:
            self._watch.get().begin()

    def state(self) -> State:
        if self._cluster.scope.closed:
            return "closed"
        watch = self._watch.get()
        watch.begin()
        return watch.state

    def close(self) -> None:
        """Close the cluster, and report that."""
        self._cluster.close()
        self._watch.get().change("closed")


class _Watch:
    """A thread that asks the nodes again and again. It ends when the client is closed or dropped."""

    def __init__(self, cluster: Cluster) -> None:
        self.state: State = "connecting"
        self._cluster = weakref.ref(cluster)
        self._on_state: Callable[[State], object] | None = cluster.on_state
        self._begun = threading.Lock()
        self._reporting = threading.RLock()  # keeps the changes in order
        self._good: Node | None = None

    def begin(self) -> None:
        if self._begun.acquire(blocking=False):
            threading.Thread(target=self._run, name="chorale state", daemon=True).start()

    def change(self, state: State) -> None:
        with self._reporting:
            if self.state in (state, "closed"):
                return
            self.state = state
            try:
                if self._on_state is not None:
                    self._on_state(state)
            except Exception:
                logging.getLogger("chorale").exception("on_state has failed")

    def _run(self) -> None:
        while (cluster := self._cluster()) and not cluster.scope.closed:
            ready = run(self._check(cluster))
            if not cluster.scope.closed:
                self.change("connected" if ready else "disconnected")
            del cluster
            time.sleep(_PAUSE_SECONDS)

    def _check(self, cluster: Cluster) -> Steps[bool]:
        for node in sorted(cluster.nodes.in_order(cluster.nodes.key), key=lambda n: n is not self._good):
            if (yield from cluster.is_ready(node)):
                self._good = node
                return True
        return False
