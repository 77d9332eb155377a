"""The options and the counters of a consumer. Unlike its member, they need no asyncio, which is slow to import."""

import inspect
from collections.abc import Callable
from dataclasses import dataclass
from typing import TypedDict

from . import _errors as errors
from . import _outputs
from ._groups import Input
from ._subscribe import OnDeleted, OnExpired
from ._types import Start

type OnFailure = Callable[[Input, BaseException], object]


class ConsumerOptions(TypedDict, total=False):
    """The keyword arguments of `Client.consumer`.

    slots, key_levels, start: see `Client.create_group`. Filters that the consumer adds to a group
        also begin at `start`.
    member: a name for people. The default is host:pid.
    timeout: after how many seconds a paused member loses its slots, 1 to 600. It is also the time
        to finish a message when another member needs the slot, and after `stop`. The default is 10.
    dead_letter: lets a slot continue after a message has failed `attempts` times, and for
        `dead_letter_after` seconds. The message is copied to dead_letter/_dead/TOPIC; see
        `Client.retry_dead_letters`. Without it, the message holds up its slot until it succeeds, or an
        operator skips it. A handler can decide by itself, with PermanentError and TemporaryError.
        The client's own UnavailableError and UncertainError count as temporary.
    attempts: the default is 3, and None means no limit. The pause after a failure begins with
        0.1 s, and doubles up to 10 s.
    dead_letter_after: the default is 300, so that an outage of a database makes no dead letters. It
        is 0 if `attempts` is 1 or 2.
    on_failure: a plain function that gets the Input and the exception of each failed attempt, from
        any thread. For a gap or a deletion, the topic is empty. Without it, the logger `chorale`
        warns.
    on_expired: see `Client.subscribe`. Without it, a gap holds up its slot until it is skipped.
    on_deleted: gets each Deletion like a handler, so that you can remove your own copies. Each slot
        that may have such topics calls it. Remove only what came from messages before its seq.
        Erasures wait for groups that have this option.

    `dead_letter` is experimental. `attempts` is experimental. `on_deleted` is experimental.
    `dead_letter_after` is experimental.
    """

    slots: int
    key_levels: int
    start: Start
    member: str
    timeout: float
    attempts: int | None
    dead_letter: str | None
    dead_letter_after: float | None
    on_failure: OnFailure | None
    on_expired: OnExpired | None
    on_deleted: OnDeleted | None


@dataclass(frozen=True, slots=True)
class ConsumerStats:
    """The counters of a consumer. They only grow.

    `handled` counts the messages for which the handler has succeeded, `failures` the failed attempts (see
    `on_failure`), and `dead_letters` those that the consumer has stored.
    """

    handled: int
    failures: int
    dead_letters: int


def check_options(options: ConsumerOptions) -> None:
    for key, value in options.items():
        if key not in ConsumerOptions.__annotations__:
            known = ", ".join(ConsumerOptions.__annotations__)
            raise errors.InvalidError(f"unknown option {key}: use {known}")
        if inspect.iscoroutinefunction(value) and key != "on_deleted":
            raise errors.InvalidError(f"{key} is an async function: pass a plain function")
    attempts = options.get("attempts")
    if attempts is not None and not (isinstance(attempts, int) and attempts >= 1):
        raise errors.InvalidError("attempts must be at least 1, or None for no limit")
    if not isinstance(options.get("timeout"), int | float | None):
        raise errors.InvalidError("timeout must be a number of seconds")
    seconds = options.get("dead_letter_after")
    if seconds is not None and not (isinstance(seconds, int | float) and seconds >= 0):
        raise errors.InvalidError("dead_letter_after must be a number of seconds, and not negative")
    if (topic := options.get("dead_letter")) is not None:
        _outputs.check_topic(topic)
