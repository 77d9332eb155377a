"""The calls that a consumer makes to the program's code."""

from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import Any

from . import _outputs
from ._errors import InvalidError
from ._groups import Input
from ._subscribe import Event

# These ask the program to end, and a signal can raise them in any handler. So the message isn't to blame.
EXITS = KeyboardInterrupt, SystemExit


@dataclass(frozen=True, slots=True)
class Handler:
    """The program's function. It gets lists of at most `max_batch` inputs, unless that is None."""

    function: Callable[[Any], Any]
    max_batch: int | None = None

    def __post_init__(self) -> None:
        if not callable(self.function):
            raise InvalidError(f"the handler has type {type(self.function).__name__}: pass a function")
        size = self.max_batch
        if size is not None and not (isinstance(size, int) and size >= 1):
            raise InvalidError("max_batch must be at least 1")


@dataclass(slots=True)
class Call:
    """One call of the handler, or of on_deleted. The input of a deletion has no topic."""

    function: Callable[[Any], Any]
    argument: Any
    inputs: list[Input]
    events: list[Event]  # one for each input

    def encode(self, result: Any) -> list[list[bytes]]:
        """Return the outputs of each input. If the function is a generator, this runs it."""
        if result is None or not self.inputs[0].topic:
            return [[]] * len(self.inputs)
        if not isinstance(self.argument, list):
            return [_outputs.encode(result, self.argument)]
        if not isinstance(result, Iterable) or len(result := list(result)) != len(self.inputs):
            raise InvalidError("a handler for batches must return one result per input, or None")
        return [_outputs.encode(outputs, m) for outputs, m in zip(result, self.inputs)]
