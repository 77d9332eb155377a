"""The values that errors can carry. The other values are in _types.py, which raises errors itself."""

from dataclasses import dataclass
from typing import Any, Literal


@dataclass(frozen=True, slots=True)
class Ack:
    """Confirms that a majority of the nodes has stored a message or atomic batch, from `seq` on.

    `duplicate` means that an earlier attempt has stored it.
    """

    seq: int
    duplicate: bool = False


@dataclass(frozen=True, slots=True)
class Gap:
    """Messages of `filter` with `after` < seq <= `last` were deleted before their delivery.

    If the gap is `certain`, `filter` is the name of one topic. Otherwise, the cluster can only say
    that matching messages may have been deleted. The `cause` is "expired" for a limit of age or
    size, "replaced" if the topic keeps only its last messages, and "deleted" for `stop_at_deleted`.
    """

    filter: str
    after: int
    last: int
    cause: Literal["expired", "replaced", "deleted"] = "expired"
    certain: bool = True


def decode_gap(e: dict[str, Any]) -> Gap:
    cause, certain = e.get("cause", "expired"), not e.get("forgotten")
    return Gap(e["topic"], e["after"], e["last"], cause, certain)
