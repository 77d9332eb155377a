"""Decides when a message whose handler fails becomes a dead letter.

A count of attempts can't tell a bad message from a database that is away, because both fail each time. So the handler
says which it is, or time does.
"""

import time
from dataclasses import dataclass

from ._errors import Error, ForgottenError, UnavailableError, UncertainError
from ._groups import Input

DEFAULT_ATTEMPTS = 3
DEFAULT_DEAD_LETTER_SECONDS = 300.0  # it outlasts the restart or the failover of a database


class PermanentError(Error):
    """Experimental. A handler raises this if the message is at fault, which then becomes a dead letter at once.

    That needs the option `dead_letter`. The error also counts as the cause of another one. The outermost mark wins.
    """


class TemporaryError(Error):
    """Experimental. A handler raises this if the failure will pass. The slot waits, and makes no dead letter.

    The error also counts as the cause of another one (`raise ... from`). The outermost mark wins.
    """


def _is_outage(error: BaseException | None) -> bool:
    return isinstance(error, UnavailableError | UncertainError) and not isinstance(error, ForgottenError)


def is_permanent(error: BaseException | None) -> bool | None:
    """Return what the outermost mark of an error says, or None if it has none.

    The client's own errors of an outage count as temporary, also if the handler raises another one in its `except`
    block. A group of exceptions is temporary if one of them is, and permanent if all are.
    """
    seen = set()  # causes can form a cycle
    while error is not None and id(error) not in seen:
        seen.add(id(error))
        if isinstance(error, PermanentError | TemporaryError):
            return isinstance(error, PermanentError)
        if _is_outage(error) or _is_outage(error.__context__):
            return False
        if isinstance(error, BaseExceptionGroup):
            marks = [is_permanent(e) for e in error.exceptions if e.__cause__ is not error]
            if False in marks or (marks and all(marks)):
                return False not in marks
        error = error.__cause__
    return None


@dataclass(frozen=True, slots=True)
class Patience:
    """The options that say when to give up."""

    dead_letter: str | None
    attempts: int | None
    seconds: float | None  # dead_letter_after

    def gives_up(self, m: Input, error: BaseException, failing_seconds: float) -> bool:
        """Whether an input that has been failing for some time becomes a dead letter."""
        is_event = not m.topic  # a gap or a deletion can't be set aside
        if not m.letter and (is_event or not self.dead_letter):
            return False
        if (permanent := is_permanent(error)) is not None:
            return permanent
        if m.letter:  # it is out of order already, and must not hold up the other letters
            return m.attempt >= (self.attempts or 1)
        if self.attempts is None:
            return False

        default = 0 if self.attempts < DEFAULT_ATTEMPTS else DEFAULT_DEAD_LETTER_SECONDS
        return m.attempt >= self.attempts and failing_seconds >= (default if self.seconds is None else self.seconds)


class Streak:
    """Times the failed attempts of one message."""

    def __init__(self) -> None:
        self._since: float | None = None

    def add(self, error: BaseException, resumed_at: float) -> float:
        """Note a failure. Return the seconds since the first one after the last pause or temporary error."""
        now = time.monotonic()
        if self._since is None or self._since < resumed_at:
            self._since = now
        seconds = now - self._since

        if is_permanent(error) is False:  # or the first other error after a long outage would make a dead letter
            self._since = None
        return seconds
