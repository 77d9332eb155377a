"""The calls that delete topics."""

from dataclasses import dataclass
from datetime import datetime
from typing import Any, Literal
from urllib.parse import urlencode

from ._cluster import Cluster, check_filters
from ._io import Steps


@dataclass(frozen=True, slots=True)
class DeletionPreview:
    """What `delete` would delete.

    `messages` and `bytes` are estimates if some messages of the topics have expired. `examples` has
    the names of the first five topics. `groups` names consumer groups that haven't handled all of
    the messages. `backups_at_risk` has the places of the `--leave-in` backups, as in
    `ErasureBatch`. After an erasure, they must be taken again within `--keep-old-objects`.
    """

    topics: int
    messages: int
    bytes: int
    examples: tuple[str, ...]
    groups: tuple[str, ...]
    backups_at_risk: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class Deletion:
    """What `delete` has done. `seq` is the last seq of the stream at that moment.

    `topics` can be 0 if the answer to a first attempt was lost. `erasure` is the number for
    `Client.erasure`, or 0 without `erase`.
    """

    topics: int
    seq: int
    erasure: int = 0


@dataclass(frozen=True, slots=True)
class ErasureBatch:
    """The erasures with the numbers `first` to `last`, which the cluster works off together.

    A batch waits until `due`. Then the nodes rewrite data files, and purge what else has the bytes.
    `nodes` names the members that a purge waits for. `backups` has the places of the backups that
    may still have the bytes. These places and `problem` are empty strings unless you are an
    operator. `filters` is empty from "purging" on, because the cluster has erased them too.
    """

    first: int
    last: int
    state: Literal["waiting", "rewriting", "purging", "done"]
    filters: tuple[str, ...]
    due: datetime | None
    begun: datetime | None
    done: datetime | None
    rewritten_bytes: int
    problem: str
    nodes: tuple[str, ...]
    backups: tuple[str, ...]


def preview(cluster: Cluster, filter: str) -> Steps[DeletionPreview]:
    p = yield from cluster.ask(_target("deletions/preview", filter, groups="true"))
    groups = tuple(g["group"] for g in p["groups"])
    messages, size = p["messages"]["estimate"], p["bytes"]["estimate"]
    backups = tuple(b["place"] for b in p["backups_at_risk"])
    return DeletionPreview(p["topics"], messages, size, tuple(p["examples"]), groups, backups)


def delete(cluster: Cluster, filter: str, erase: bool) -> Steps[Deletion]:
    now = yield from cluster.ask(_target("deletions/preview", filter))
    target = _target("deletions", filter, as_of=now["seq"], erase=str(bool(erase)).lower())
    done = yield from cluster.ask(target, b"")
    return Deletion(done["topics"], done["seq"], done["erasure"])


def erasures(cluster: Cluster) -> Steps[list[ErasureBatch]]:
    answer = yield from cluster.ask("erasures")
    return [_batch(b) for b in answer["batches"]]


def erasure(cluster: Cluster, number: int) -> Steps[ErasureBatch]:
    answer = yield from cluster.ask("erasures?" + urlencode({"number": number}))
    return _batch(answer["batches"][0])


def begin_erasures(cluster: Cluster) -> Steps[None]:
    yield from cluster.ask("erasures/begin", b"")


def _batch(b: dict[str, Any]) -> ErasureBatch:
    def time(key: str) -> datetime | None:
        return datetime.fromisoformat(b[key]) if key in b else None

    return ErasureBatch(
        first=b["first"],
        last=b["last"],
        state=b["state"],
        filters=tuple(b["filters"]),
        due=time("due_time"),
        begun=time("begin_time"),
        done=time("done_time"),
        rewritten_bytes=b["rewritten_bytes"],
        problem=b["problem"],
        nodes=tuple(n["node_id"] for n in b["nodes"]),
        backups=tuple(x["place"] for x in b["backups"]),
    )


def _target(path: str, filter: str, **query: Any) -> str:
    check_filters((filter,))
    return path + "?" + urlencode({"filter": filter, **query}, errors="surrogatepass")
