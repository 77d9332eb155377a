"""The dead letters of consumer groups; see docs/reference/groups.md."""

import json
from dataclasses import dataclass
from datetime import datetime
from typing import Any

from ._cluster import Cluster, Request, escape
from ._groups import target
from ._io import Steps
from ._types import Delivery, decode_delivery


@dataclass(frozen=True, slots=True)
class DeadLetter:
    """Experimental. A message on which a group has given up. If it is `due`, a member will retry it.

    `id` and `time` are the seq and the time of the copy. `input` has the seq, the topic, the
    headers and the payload of the original.
    """

    id: int
    time: datetime
    reason: str
    due: bool
    input: Delivery


def find(cluster: Cluster, group: str, after: int, limit: int) -> Steps[list[DeadLetter]]:
    out: list[DeadLetter] = []
    while True:
        query = {"after": out[-1].id if out else after, "limit": limit - len(out)}
        page = yield from cluster.ask(target("dead-letters/" + escape(group), query))
        out += map(_letter, page["letters"])
        if not page["more"] or len(out) == limit:
            return out


def retry(cluster: Cluster, group: str, id: int | None, through: int | None) -> Steps[int]:
    path = target("retry/" + escape(group), {"id": id, "through": through})
    return _change(cluster, Request(path, b"", once=True))


def drop(cluster: Cluster, group: str, id: int | None, through: int | None) -> Steps[int]:
    path = target("dead-letters/" + escape(group), {"id": id, "through": through})
    return _change(cluster, Request(path, method="DELETE", once=True))


def _change(cluster: Cluster, request: Request) -> Steps[int]:
    _, response = yield from cluster.call(request)
    return int(json.loads(response.lines[0])["letters"])


def _letter(e: dict[str, Any]) -> DeadLetter:
    time = datetime.fromisoformat(e["time"])
    return DeadLetter(e["id"], time, e["reason"], e["due"], decode_delivery(e["input"]))
