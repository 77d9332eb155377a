"""The calls that delete topics."""

from dataclasses import dataclass
from typing import Any
from urllib.parse import urlencode

from ._cluster import Cluster, check_filters
from ._io import Steps


@dataclass(frozen=True, slots=True)
class DeletionPreview:
    """What `delete` would delete.

    `messages` and `bytes` are estimates if some messages of the topics have expired. `examples` has
    the names of the first five topics. `groups` names consumer groups that haven't handled all of
    the messages.
    """

    topics: int
    messages: int
    bytes: int
    examples: tuple[str, ...]
    groups: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class Deletion:
    """What `delete` has done. `seq` is the last seq of the stream at that moment.

    `topics` can be 0 if the answer to a first attempt was lost.
    """

    topics: int
    seq: int


def preview(cluster: Cluster, filter: str) -> Steps[DeletionPreview]:
    p = yield from cluster.ask(_target("deletions/preview", filter, groups="true"))
    groups = tuple(g["group"] for g in p["groups"])
    messages, size = p["messages"]["estimate"], p["bytes"]["estimate"]
    return DeletionPreview(p["topics"], messages, size, tuple(p["examples"]), groups)


def delete(cluster: Cluster, filter: str) -> Steps[Deletion]:
    now = yield from cluster.ask(_target("deletions/preview", filter))
    done = yield from cluster.ask(_target("deletions", filter, as_of=now["seq"]), b"")
    return Deletion(done["topics"], done["seq"])


def _target(path: str, filter: str, **query: Any) -> str:
    check_filters((filter,))
    return path + "?" + urlencode({"filter": filter, **query}, errors="surrogatepass")
