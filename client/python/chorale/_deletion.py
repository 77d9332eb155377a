"""The calls that delete topics."""

from dataclasses import dataclass
from datetime import datetime
from typing import Any, Literal
from urllib.parse import urlencode

from ._cluster import Cluster, check_filters
from ._io import Steps


@dataclass(frozen=True, slots=True)
class Impact:
    """Experimental. What a deletion would do to a group or a backup. `text` says it in a sentence.

    An impact without a `name` stands for all of its kind that you may not see.
    """

    kind: Literal["group", "backup"]
    name: str
    text: str


@dataclass(frozen=True, slots=True)
class ErasureGroup:
    """Experimental. A group that may still have copies of erased messages.

    It is "awaited" until `deadline`, and then "late". One that "keeps" them will not erase them.
    """

    name: str
    state: Literal["awaited", "late", "keeps"]
    deadline: datetime


@dataclass(frozen=True, slots=True)
class DeletionPreview:
    """Experimental. What `delete` would delete.

    `messages` and `bytes` are estimates if some messages of the topics have expired. `examples` has
    the names of the first five topics. For `warning`, see `DeleteResult`.
    """

    topics: int
    messages: int
    bytes: int
    examples: tuple[str, ...]
    impacts: tuple[Impact, ...]
    warning: str = ""


@dataclass(frozen=True, slots=True)
class DeleteResult:
    """Experimental. What `delete` has done. `seq` is that of the deletion, or else the last one of the stream.

    `topics` can be 0 if the answer to a first attempt was lost. `erasure` is the number for
    `Client.erasure`, or 0 without `erase`. A `warning` says that the call has probably missed its
    target: no topic matches, and the cluster remembers none that did, or topics below the filter stay.
    """

    topics: int
    seq: int
    erasure: int = 0
    warning: str = ""


@dataclass(frozen=True, slots=True)
class ErasureBatch:
    """Experimental. The erasures with the numbers `first` to `last`, which the cluster works off together.

    A batch waits until `due`. Then the nodes rewrite data files, and purge what else has the bytes.
    `nodes` names the members that a purge waits for. `backups` has the places of the backups that
    may still have the bytes. These places and `problem` are empty strings unless you are an
    operator. `filters` is empty from "purging" on, because the cluster has erased them too.
    `groups` names those that may still have copies, also when the batch is "done".
    """

    first: int
    last: int
    state: Literal["waiting", "rewriting", "purging", "awaiting", "done"]
    filters: tuple[str, ...]
    due: datetime | None
    begun: datetime | None
    done: datetime | None
    rewritten_bytes: int
    problem: str
    nodes: tuple[str, ...]
    backups: tuple[str, ...]
    groups: tuple[ErasureGroup, ...]


def preview(cluster: Cluster, filter: str, erase: bool) -> Steps[DeletionPreview]:
    target = _target("deletions/preview", filter, impacts="true", erase=str(bool(erase)).lower())
    p = yield from cluster.ask(target)
    impacts = tuple(Impact(h["kind"], h["name"], h["text"]) for h in p["impacts"])
    messages, size = p["messages"]["estimate"], p["bytes"]["estimate"]
    return DeletionPreview(p["topics"], messages, size, tuple(p["examples"]), impacts, p.get("warning", ""))


def delete(cluster: Cluster, filter: str, erase: bool, forgotten: bool) -> Steps[DeleteResult]:
    now = yield from cluster.ask(_target("deletions/preview", filter))
    target = _target("deletions", filter, unless_deleted_since=now["seq"], erase=str(bool(erase)).lower())
    done = yield from cluster.ask(target + ("&forgotten=true" if forgotten else ""), b"")
    return DeleteResult(done["topics"], done["seq"], done["erasure"], done.get("warning", ""))


def erasure(cluster: Cluster, number: int) -> Steps[ErasureBatch]:
    answer = yield from cluster.ask("erasures?" + urlencode({"number": number}))
    return _batch(answer["batches"][0])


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
        groups=tuple(map(_group, b["groups"])),
    )


def _group(g: dict[str, Any]) -> ErasureGroup:
    return ErasureGroup(g["name"], g["state"], datetime.fromisoformat(g["deadline_time"]))


def _target(path: str, filter: str, **query: Any) -> str:
    check_filters((filter,))
    return path + "?" + urlencode({"filter": filter, **query}, errors="surrogatepass")
