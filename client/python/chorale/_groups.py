"""The values and calls of consumer groups; see docs/reference/groups.md."""

import json
from collections.abc import Sequence
from dataclasses import dataclass
from datetime import datetime
from typing import Any
from urllib.parse import urlencode

from . import _errors as errors
from . import _encode
from ._cluster import Cluster, Request, check_filters, escape
from ._io import Steps
from ._types import Delivery, Position, Start, raw_headers, raw_time

Query = dict[str, Any]  # a value of None is left out


@dataclass(frozen=True, slots=True, kw_only=True)
class Input(Delivery):
    """A message that a consumer passes to its handler.

    `lease` is higher than all earlier leases of the slot, so other systems can use it as a fencing
    token. `attempt` counts from 1, and starts again with each lease. `letter` is 0, or the ID of
    the dead letter that is being retried. Such a message comes after later ones of its topic.

    `letter` is experimental.
    """

    slot: int
    lease: int
    attempt: int
    letter: int = 0


class _DraftInput(Delivery):
    """An Input whose fields can still be assigned; see Draft."""

    __slots__ = Input.__slots__
    __setattr__ = object.__setattr__
    __delattr__ = object.__delattr__
    time, headers = raw_time, raw_headers  # the slots themselves are faster than their properties


def as_input(d: Delivery, slot: int, lease: int, attempt: int, letter: int = 0) -> Input:
    """Return a message for a handler, without decoding its time or its headers."""
    m: Any = object.__new__(_DraftInput)
    m.seq, m.prev, m.topic = d.seq, d.prev, d.topic
    m.payload, m.appeared, m._after = d.payload, False, getattr(d, "_after", None)
    m.time = raw_time.__get__(d)
    m.headers = headers = raw_headers.__get__(d)
    if isinstance(headers, bytes):
        m._field_sizes = d._field_sizes
    m.slot, m.lease = slot, lease
    m.attempt, m.letter = attempt, letter
    m.__class__ = Input
    return m  # type: ignore[no-any-return]


def again(m: Input) -> Input:
    """Return the input of the next attempt."""
    return as_input(m, m.slot, m.lease, m.attempt + 1, m.letter)


@dataclass(frozen=True, slots=True)
class Lag:
    """The unhandled messages of a slot or group, whether or not members run. Times are in seconds.

    `age` is that of the oldest message. `stalled` is how long the position hasn't moved while there
    were such messages. Unless `exact` is set, `messages` or `age` is an estimate.

    `loss` says whether retention deletes any of them: "none", "soon", "possible" or "certain". A
    limit by age can delete the first one after `expires_in`. `policy` is the filter of the nearest
    retention policy, or empty.

    `oldest_seq` is the seq of the oldest message, or 0 if there is none or `age` is an estimate.
    `deletions` counts the deletions and erasures that await a whole group without members.

    `deletions` is experimental.
    """

    messages: int
    age: float
    stalled: float
    exact: bool
    loss: str
    expires_in: float | None
    policy: str
    oldest_seq: int = 0
    deletions: int = 0


@dataclass(frozen=True, slots=True)
class Failure:
    """Why a slot is blocked: a message, the event of a deletion, or a `gap`.

    `topic` and `reason` are empty unless the token may subscribe to the group's filters.
    """

    seq: int
    topic: str
    reason: str
    gap: bool
    since: datetime


@dataclass(frozen=True, slots=True)
class Skip:
    """Experimental. A message without which a group continues, or all gaps up to the seq `gap_through`.

    If `part` is "batch", nothing is skipped, but a batch that hangs is repeated one message at a time.
    """

    seq: int
    gap_through: int
    part: str


@dataclass(frozen=True, slots=True)
class Skipped:
    """Experimental. What a skip passes, and in which slots. `duplicate` means that it was skipped before."""

    skip: Skip
    slots: tuple[int, ...]
    topic: str
    reason: str
    duplicate: bool


@dataclass(frozen=True, slots=True)
class SeekPreview:
    """About how many unhandled messages a seek would skip, and how many it would repeat."""

    skipped: int
    repeated: int


@dataclass(frozen=True, slots=True)
class GroupSlot:
    """A part of a group's topics. Its messages up to `position` were handled.

    `owner` is the ID of the member that has the lease, or empty. `moved` is when the position last
    changed.
    """

    owner: str
    lease: int
    position: Position
    moved: datetime
    lag: Lag | None
    failure: Failure | None


@dataclass(frozen=True, slots=True)
class GroupMember:
    """A running consumer. If it has no `slots`, it is a standby.

    `differs` means that it asks for other filters or key levels than the group has.
    """

    id: str
    name: str
    node: str
    joined: datetime
    slots: tuple[int, ...]
    differs: bool


@dataclass(frozen=True, slots=True)
class Group:
    """A consumer group. `slots` is indexed by the number of the slot.

    If you ask for the lag, the group and its slots have one, or else `lag_error` says why not.
    `dead_letters` counts those that wait.
    `state` is a word such as "ok" or "stuck", as in `chorale groups list`. It needs the lag.

    `dead_letters` is experimental. `skips` is experimental.
    """

    name: str
    filters: tuple[str, ...]
    key_levels: int
    slots: tuple[GroupSlot, ...]
    members: tuple[GroupMember, ...]
    lag: Lag | None
    lag_error: str
    skips: tuple[Skip, ...]
    dead_letters: int
    state: str


def target(path: str, query: Query) -> str:
    given = {key: value for key, value in query.items() if value is not None}
    text = urlencode(given, doseq=True, errors="surrogatepass")
    return f"{path}?{text}" if text else path


def config(filters: tuple[str, ...], start: Start | None, slots: int | None, key_levels: int | None) -> Query:
    """Return the parameters that describe a group."""
    check_filters(filters)
    query: Query = {"filter": filters, "slots": slots, "key_levels": key_levels}
    if start is None:
        return query
    if not isinstance(start, Start):
        raise errors.InvalidError(
            f"the start has type {type(start).__name__}: pass chorale.first(), chorale.tip() or another Start"
        )
    return query | dict([start._parameter])


def create(cluster: Cluster, name: str, query: Query) -> Steps[Group]:
    return _group((yield from cluster.ask(target("groups/" + escape(name), query), b"")))


def get(cluster: Cluster, name: str, lag: bool) -> Steps[Group]:
    return _group((yield from cluster.ask(target("groups/" + escape(name), {"lag": lag}))))


def find(cluster: Cluster, names: tuple[str, ...], lag: bool) -> Steps[list[Group]]:
    check_filters(names)
    query: Query = {"name": names, "lag": lag}
    out: list[Group] = []
    while True:
        page = yield from cluster.ask(target("groups", query))
        out += map(_group, page["groups"])
        if "next" not in page:
            return out
        query["after"] = page["next"]


def seek(cluster: Cluster, name: str, query: Query) -> Steps[Group]:
    request = Request(target("seek/" + escape(name), query), b"", once=True)
    _, response = yield from cluster.call(request)
    return _group(json.loads(response.lines[0]))


def preview_seek(cluster: Cluster, name: str, query: Query) -> Steps[SeekPreview]:
    counts = yield from cluster.ask(target("seek/" + escape(name), query))
    return SeekPreview(counts["skipped"]["estimate"], counts["repeated"]["estimate"])


def preview_skip(cluster: Cluster, name: str, seq: int | None) -> Steps[Skipped]:
    return _skipped((yield from cluster.ask(target("skip/" + escape(name), {"seq": seq}))))


def skip(cluster: Cluster, name: str, what: Skip | int) -> Steps[Skipped]:
    if isinstance(what, int):  # a retry must not meet the next failure at the same seq
        what = (yield from preview_skip(cluster, name, what)).skip
    query = {"seq": what.seq, "gap": what.gap_through > 0, "part": what.part}
    return _skipped((yield from cluster.ask(target("skip/" + escape(name), query), b"")))


def delete(cluster: Cluster, name: str) -> Steps[bool]:
    request = Request("groups/" + escape(name), method="DELETE", once=True)
    _, response = yield from cluster.call(request)
    return bool(json.loads(response.lines[0])["deleted"])


def commit(cluster: Cluster, name: str, query: Query, lines: Sequence[bytes], retrying_since: float) -> Steps[None]:
    yield from cluster.call(_encode.request(target("commit/" + escape(name), query), lines), retrying_since)


def _group(g: dict[str, Any]) -> Group:
    slots, members = tuple(map(_slot, g["slots"])), tuple(map(_member, g["members"]))
    filters = tuple(g["filters"])
    return Group(
        name=g["name"],
        filters=filters,
        key_levels=g["key_levels"],
        slots=slots,
        members=members,
        lag=_lag(g),
        lag_error=g["lag_error"],
        skips=tuple(map(_skip, g["skips"])),
        dead_letters=g.get("dead_letters", {}).get("waiting", 0),
        state=g["state"],
    )


def _slot(s: dict[str, Any]) -> GroupSlot:
    moved = datetime.fromisoformat(s["moved"])
    position = Position.parse(s["position"])
    return GroupSlot(s["owner"], s["lease"], position, moved, _lag(s), _failure(s))


def _failure(slot: dict[str, Any]) -> Failure | None:
    if (f := slot.get("failure")) is None:
        return None
    return Failure(f["seq"], f["topic"], f["reason"], f["gap"], datetime.fromisoformat(f["since"]))


def _skip(s: dict[str, Any]) -> Skip:
    return Skip(s["seq"], s["gap_through"], s["part"])


def _skipped(s: dict[str, Any]) -> Skipped:
    return Skipped(_skip(s["skip"]), tuple(s["slots"]), s["topic"], s["reason"], s["duplicate"])


def _member(m: dict[str, Any]) -> GroupMember:
    joined = datetime.fromisoformat(m["joined"])
    return GroupMember(m["id"], m["name"], m["node_id"], joined, tuple(m["slots"]), m["differs"])


def _lag(parent: dict[str, Any]) -> Lag | None:
    if (lag := parent.get("lag")) is None:
        return None
    count = lag["messages"]
    return Lag(
        messages=count["estimate"],
        age=lag["age_seconds"],
        stalled=lag["stalled_seconds"],
        exact=count["low"] == count["high"] and not lag["age_estimated"],
        loss=lag["loss"],
        expires_in=lag.get("expires_in_seconds"),
        policy=lag["policy"],
        oldest_seq=lag["oldest_seq"],
        deletions=lag["deletions"],
    )
