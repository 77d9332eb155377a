"""Tells the program why the client waits."""

import logging
import math
import threading
import time
from contextlib import suppress
from dataclasses import dataclass
from typing import Literal

from ._errors import Error

LONG_WAIT_SECONDS = 3  # a shorter wait, such as an election, isn't worth a warning
_PAUSE_SECONDS = 60  # between two warnings


@dataclass(frozen=True, slots=True)
class Wait:
    """Why the client waits. `reason` is the kind, `error` the cause, and `duration` the seconds so far."""

    reason: Literal["outage", "quota"]
    error: Error
    duration: float

    def __str__(self) -> str:
        return f"waiting for {self.duration:.0f} s: {self.error}"


class Rarely:
    """Allows one warning per minute, however many calls have the same trouble. It needs no lock."""

    def __init__(self) -> None:
        self._due_at = -math.inf

    def allows(self) -> bool:
        now = time.monotonic()
        if now < self._due_at:
            return False
        self._due_at = now + _PAUSE_SECONDS
        return True


def warn_in_background(text: str) -> None:
    """Log a warning from a new thread.

    A publish holds its publisher's lock while it waits, and a logging handler holds its own lock while it publishes.
    If the waiting thread logged, the two could deadlock.
    """

    def warn() -> None:
        with suppress(Error):  # of a handler that publishes
            logging.getLogger("chorale").warning("%s", text)

    with suppress(RuntimeError):  # the interpreter is ending, or allows no more threads
        threading.Thread(target=warn, name="chorale warning").start()
