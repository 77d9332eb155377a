"""Tells the cluster how far the program has handled a subscription, so that its lag is true."""

import json
import math
import time
from contextlib import suppress
from typing import Any

from . import _errors as errors
from ._cluster import Cluster, Request, escape
from ._io import Broken, Step, Steps, Wait
from ._settings import Node

_WAIT_SECONDS = 0.5  # how long a report may hold up the next message


class Reporter:
    """Reports on one stream. It has no thread, so it works only while the program reads."""

    def __init__(self, cluster: Cluster, node: Node, opened: dict[str, Any]) -> None:
        self._cluster, self._node = cluster, node
        self._id = opened.get("subscription_id")
        self._interval = opened.get("report_every_seconds", 0)
        self._began = time.monotonic()  # of the last report
        self._steps: Steps[None] | None = None
        self._reported = opened["after_seq"]
        self.received = 0  # the seq of the last message

    @property
    def due_at(self) -> float:
        """The time (time.monotonic) before which `step` does nothing."""
        if not self._id:
            return math.inf
        return -math.inf if self._steps else float(self._began + self._interval)

    def step(self, handled: int, until: float) -> Step | None:
        """Begin or continue a report, if one is due. Return what to wait for, if anything."""
        if not self._id or self._reported >= min(handled, self.received):
            return None
        now = time.monotonic()
        steps, self._steps = self._steps, None  # if a step fails, a later call begins again
        if not steps:
            if now < self._began + self._interval:
                return None
            steps, self._began = self._report(self._id, handled), now
        step = next(steps, None)
        self._steps = steps if step else None
        if not isinstance(step, Wait):
            return step
        until = min(until, step.until, self._began + _WAIT_SECONDS)
        return step._replace(until=until) if now < until else None

    def _report(self, subscription: str, seq: int) -> Steps[None]:
        with suppress(Broken, errors.Error):  # the next report repeats it
            request = Request(f"handled/{escape(subscription)}?seq={seq}", b"")
            response = yield from self._cluster.attempt(self._node, request)
            self._interval = json.loads(response.lines[0])["report_every_seconds"]
            self._reported = seq
