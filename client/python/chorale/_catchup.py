"""Lets other threads or tasks wait until the loop of a subscription has handled all that was acknowledged."""

import json
import time
from collections.abc import Callable

from . import _errors as errors
from ._cluster import Request, deadline_after, escape
from ._io import Steps, Wait, sleep
from ._subscribe import Source

_RETRY_SECONDS = 0.05  # while the subscription has no node that can answer
_POLL_SECONDS = 0.05  # within a batch, the position moves without any Python code that could wake a caller

Wake = Callable[[], object]


class Barrier:
    """The calls of `catch_up` on one subscription. It has no locks, so a signal handler can interrupt it anywhere."""

    def __init__(self, source: Source) -> None:
        self._source = source
        self.waiting: dict[Wake, int] = {}  # the seq that each caller waits for
        self.failure = ""  # what the last read has raised; the exception itself would refer to the subscription

    def advance(self, position: float) -> None:
        """Wake the callers whose seq is reached."""
        for wake, seq in self.waiting.copy().items():
            if seq <= position and self.waiting.pop(wake, None) is not None:
                wake()

    def steps(self, timeout: float, position: Callable[[], int], wake: Wake) -> Steps[None]:
        """Make one call. `wake` must end the caller's current or next Wait, if that has no socket."""
        if timeout is None:
            raise errors.InvalidError("catch_up needs a timeout: pass a number of seconds, such as 2.5")
        if self._source.ends:
            raise errors.InvalidError("a subscription with an end can't catch up: read it to its end")

        deadline = deadline_after(timeout)
        seq = yield from self._source.cluster.limited(self._ask_for_end(), timeout)
        self.waiting[wake] = seq
        try:
            while position() < seq:
                self._check_open()
                if time.monotonic() >= deadline:
                    raise errors.UnavailableError(
                        f"the program has handled the subscription up to seq {position()} of {seq} within the "
                        f"timeout of {timeout} s: it is behind, or no other thread or task iterates"
                    )
                yield Wait(min(time.monotonic() + _POLL_SECONDS, deadline))
        finally:
            self.waiting.pop(wake, None)

    def _ask_for_end(self) -> Steps[int]:
        source = self._source
        while True:
            self._check_open()
            if not (stream := source.subscription_id):
                raise errors.DeniedError("a subscription with a user token can't catch up: use on_live")

            try:
                _, response = yield from source.cluster.call(Request("catch-up/" + escape(stream), key=source.key))
                return int(json.loads(response.lines[0])["seq"])
            except errors.RefusedError as e:
                if e.code != "NO_STREAM":
                    raise
            yield from sleep(_RETRY_SECONDS)

    def _check_open(self) -> None:
        if self.failure:
            raise errors.ClosedError(f"the subscription has failed: {self.failure}")
        if self._source.closed:
            raise errors.ClosedError("the subscription is closed")
