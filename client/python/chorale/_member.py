"""A member of a group. It runs in an event loop, for the blocking consumer too."""

import asyncio
import inspect
import os
import socket
import time
import uuid
from typing import Any, TypedDict

from . import _errors as errors
from . import _groups, _loop, _outputs
from ._cluster import Cluster, Request, escape
from ._groups import Query
from ._http import Response
from ._io import Broken, Scope, Steps
from ._lease import DEFAULT_ATTEMPTS, Lease, OnFailure, Settings, TakeTurn
from ._nodes import chance
from ._settings import Node
from ._subscribe import OnDeleted, OnExpired
from ._types import Start


class ConsumerOptions(TypedDict, total=False):
    """The keyword arguments of `Client.consumer`.

    slots, key_levels, start: see `Client.create_group`. Filters that the consumer adds to a group
        also begin at `start`.
    member: a name for people. The default is host:pid.
    timeout: after how many seconds a paused member loses its slots, 1 to 600. It is also the time
        to finish a message when another member needs the slot. The default is 10.
    dead_letter: lets a slot continue after a message has failed `attempts` times. The message is
        copied to dead_letter/_dead/TOPIC; see `Client.retry_dead_letters`. Without it, the
        message holds up its slot until it succeeds, or an operator skips it.
    attempts: the default is 3, and None means no limit. The pause after a failure begins with
        0.1 s, and doubles up to 10 s.
    on_failure: a plain function that gets the Input and the exception of each failed attempt, from
        any thread. For a gap or a deletion, the topic is empty. Without it, the logger `chorale`
        warns.
    on_expired: see `Client.subscribe`. Without it, a gap holds up its slot until it is skipped.
    on_deleted: gets each Deletion like a handler, so that you can remove your own copies. Each slot
        that may have such topics calls it. Remove only what came from messages before its seq.
        Erasures wait for groups that have this option.

    `dead_letter` is experimental. `attempts` is experimental. `on_deleted` is experimental.
    """

    slots: int
    key_levels: int
    start: Start
    member: str
    timeout: float
    attempts: int | None
    dead_letter: str | None
    on_failure: OnFailure | None
    on_expired: OnExpired | None
    on_deleted: OnDeleted | None


class Consumer:
    """What the blocking and the asyncio consumer have in common."""

    def __init__(self, cluster: Cluster, group: str, filters: tuple[str, ...], options: ConsumerOptions) -> None:
        _check(options)
        get = options.get
        self._settings = Settings(
            cluster,
            group,
            get("attempts", DEFAULT_ATTEMPTS),
            get("dead_letter"),
            get("on_failure"),
            get("on_expired"),
            get("on_deleted"),
        )
        self._config = _groups.config(filters, get("start"), get("slots"), get("key_levels"))
        self._options = options
        self._members: set[Member] = set()

    def stop(self) -> None:
        """Make `run` return, now and in the future. It first finishes its messages, and commits.

        This doesn't wait. You can call it from the handler, a signal handler or another thread.
        """
        self._settings.stopped = True
        for member in self._members.copy():
            member.wake()

    def _member(self) -> "Member":
        name = self._options.get("member") or f"{socket.gethostname():.64}:{os.getpid()}"
        query: Query = {"member": name, "member_id": uuid.uuid4().hex[:16], "deliver": "false"}
        query["dead_letter"] = self._settings.dead_letter
        query["deletions"] = "true" if self._settings.on_deleted else None
        if (timeout := self._options.get("timeout")) is not None:
            query["timeout"] = f"{timeout:f}s"
        return Member(self._settings, self._config, query, self._members)


def _check(options: ConsumerOptions) -> None:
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
    if (topic := options.get("dead_letter")) is not None:
        _outputs.check_topic(topic)


class Member:
    """One call of `run`. It follows the node's events, and has a Lease for each of its slots.

    It subscribes to each slot separately. If the messages came with the events, a request to
    release a slot would wait behind the backlog.
    """

    def __init__(self, settings: Settings, config: Query, query: Query, running: "set[Member]") -> None:
        self._settings, self._config, self._query, self._running = settings, config, query, running
        self._cluster_id, self._scope = "", Scope()
        self._leases: dict[int, Lease] = {}  # the newest of each slot
        self._tasks: set[asyncio.Task[None]] = set()  # of all leases
        self._loop: asyncio.AbstractEventLoop | None = None
        self._ending = asyncio.Event()
        self.interrupted = False  # leave without waiting for the handlers
        self._error: BaseException | None = None

    def wake(self) -> None:
        """Act on `interrupted` and `Settings.stopped` now, rather than at the node's next event.

        Any thread may call this.
        """
        if self._loop:
            _loop.call_soon(self._loop, self._check_flags)

    def _check_flags(self) -> None:
        if self.interrupted:
            self._abort()
        elif self._settings.stopped:
            self._ending.set()

    def _abort(self) -> None:
        self._ending.set()
        for lease in self._leases.values():
            lease.abort()

    def _check_result(self, task: "asyncio.Task[None]") -> None:
        self._tasks.discard(task)
        if not task.cancelled() and (error := task.exception()):
            self._error = self._error or error
            self._ending.set()

    async def run(self, turn: TakeTurn) -> None:
        self._loop = asyncio.get_running_loop()
        self._running.add(self)
        staying = asyncio.create_task(self._stay_joined(turn))
        staying.add_done_callback(self._check_result)
        try:
            self._check_flags()
            await self._ending.wait()
            for lease in self._leases.values():
                lease.end()
            if workers := [lease.worker for lease in self._leases.values()]:
                await asyncio.wait(workers)
        finally:
            await self._leave(staying)
        if self._error:
            raise self._error

    async def _leave(self, staying: "asyncio.Task[None]") -> None:
        """Wait for the last commits, and end the connection. That frees the slots."""
        self._abort()
        try:
            if self._tasks:
                await asyncio.wait(self._tasks, timeout=self._settings.cluster.silence.dead)
            if self._tasks:
                self._error = self._error or errors.UncertainError(
                    "the last commit got no answer, so the next owner may handle messages again"
                )
        finally:
            self._running.discard(self)
            self._scope.close()
            for task in (tasks := [staying, *self._tasks]):
                task.cancel()
        await asyncio.wait(tasks)

    def _join(self, retrying_since: float | None = None) -> Steps[tuple[Node, Response]]:
        live = [f"{c.slot}:{c.token}" for c in self._leases.values() if not c.task.done()]
        query = self._config | self._query | {"leases": ",".join(live) or None}
        target = _groups.target("join/" + escape(self._settings.group), query)
        request = Request(target, b"", stream=self._scope)
        return self._settings.cluster.call(request, retrying_since)

    async def _stay_joined(self, turn: TakeTurn) -> None:
        cluster = self._settings.cluster
        node, response = await _loop.run(self._join())
        self._query["again"] = "true"  # a failover must not create a deleted group again
        worked_at = time.monotonic()
        while True:
            try:
                while True:
                    cluster.log()
                    self._check_flags()
                    while event := response.frames.pop():
                        self._follow(event, turn)
                        worked_at = time.monotonic()
                    if response.done:
                        raise Broken("the stream has ended")
                    await _loop.run(response.receive())
            except Broken as e:
                if not cluster.scope.closed:
                    cluster.leave(node, e, worked_at)
            await asyncio.sleep(chance.uniform(0.05, 0.2))
            node, response = await self._settings.persist(self._join)  # each round lists the leases anew

    def _follow(self, e: dict[str, Any], turn: TakeTurn) -> None:
        kind, lease = e["event"], self._leases.get(e.get("slot", -1))
        if kind == "error":
            raise Broken(e["message"])  # fail over; a final error recurs on the next node
        elif kind == "joined":
            if self._cluster_id not in ("", e["cluster_id"]):
                raise errors.OtherClusterError(
                    f"the member had joined cluster {self._cluster_id}, but this is cluster "
                    f"{e['cluster_id']}: after a restore or recovery, restart the member. "
                    "Otherwise, check that all addresses belong to one cluster"
                )
            self._cluster_id = e["cluster_id"]
        elif kind == "leased":
            if lease:
                lease.abort(lost=True)
            if not self._ending.is_set():
                self._leases[e["slot"]] = lease = Lease(self._settings, e, turn, lease)
                self._tasks.add(lease.task)
                lease.task.add_done_callback(self._check_result)
        elif not lease or lease.token != e["lease"]:
            return
        elif kind == "release":
            lease.end(release=True)
        elif kind == "renew":
            lease.renew.set()
        elif kind == "retry":
            lease.offer(e)
        elif kind == "lost":
            lease.abort(lost=True)
