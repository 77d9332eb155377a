"""A member of a group. It runs in an event loop, for the blocking consumer too."""

import asyncio
import os
import socket
import sys
import time
import uuid
from collections.abc import Callable
from typing import Any

from . import _errors as errors
from . import _groups, _loop
from ._cluster import Cluster, Request, escape
from ._consuming import ConsumerOptions, ConsumerStats, check_options
from ._failures import DEFAULT_ATTEMPTS, Patience
from ._groups import Group, Lag, Query
from ._http import Response
from ._io import Broken, Scope, Steps
from ._lease import Lease, Settings, TakeTurn
from ._nodes import chance
from ._settings import Node

LAG_SECONDS = 10  # the default timeout of `lag`, whose callers are health checks and metrics
_DEFAULT_TIMEOUT = 10  # as in the node
_CLEANUP_SECONDS = 1  # how long `run` waits at its very end for a handler that ignores its cancellation


class Consumer:
    """What the blocking and the asyncio consumer have in common."""

    def __init__(
        self,
        cluster: Cluster,
        group: str,
        filters: tuple[str, ...],
        options: ConsumerOptions,
        describe: Callable[..., Any],
    ) -> None:
        check_options(options)
        self._describe = describe  # Client.group
        get = options.get
        self._settings = Settings(
            cluster,
            group,
            Patience(get("dead_letter"), get("attempts", DEFAULT_ATTEMPTS), get("dead_letter_after")),
            get("on_failure"),
            get("on_expired"),
            get("on_deleted"),
        )
        self._config = _groups.config(filters, get("start"), get("slots"), get("key_levels"))
        self._options = options
        self._members: set[Member] = set()

    def stop(self) -> None:
        """Make `run` return, now and in the future. It first finishes its messages, and commits.

        A handler that is still running after the consumer's `timeout` is interrupted, and `run` raises UncertainError.

        This doesn't wait. You can call it from the handler, a signal handler or another thread.
        """
        self._settings.stopped = True
        self._wake()

    def pause(self) -> None:
        """Keep further calls of the handler and of `on_deleted` from beginning, until `resume`.

        Running calls finish, and are committed. The consumer keeps its slots, and takes part in rebalances. Like
        `stop`, this doesn't wait, and you can call it from anywhere.
        """
        self._settings.paused = True

    def resume(self) -> None:
        """End a pause, if there is one."""
        if self._settings.paused:
            self._settings.resumed_at = time.monotonic()
            self._settings.paused = False
            self._wake()

    @property
    def paused(self) -> bool:
        return self._settings.paused

    @property
    def slots(self) -> tuple[int, ...]:
        """The numbers of the slots that the consumer holds, in order.

        It doesn't ask the cluster, so a consumer that is cut off still lists slots that it may have lost.
        """
        return tuple(sorted({slot for member in self._members.copy() for slot in member.slots()}))

    @property
    def stats(self) -> ConsumerStats:
        """The counters at this moment."""
        return ConsumerStats(self._settings.handled, self._settings.failures, self._settings.dead_letters)

    def _wake(self) -> None:
        for member in self._members.copy():
            member.wake()

    def _member(self) -> "Member":
        if (monkey := sys.modules.get("gevent.monkey")) and monkey.is_module_patched("threading"):
            raise errors.InvalidError(
                "a consumer can't run under gevent, because its event loop needs a real thread: "
                "run it in a process that doesn't call gevent.monkey.patch_all"
            )
        name = self._options.get("member") or f"{socket.gethostname():.64}:{os.getpid()}"
        query: Query = {"member": name, "member_id": uuid.uuid4().hex[:16], "deliver": "false"}
        query["dead_letter"] = self._settings.patience.dead_letter
        query["deletions"] = "true" if self._settings.on_deleted else None
        if (timeout := self._options.get("timeout")) is not None:
            query["timeout"] = f"{timeout:f}s"
        return Member(self._settings, self._config, query, self._members, timeout or _DEFAULT_TIMEOUT)


def lag_of(group: Group) -> Lag:
    if group.lag is None:
        raise errors.RefusedError(f"the node can't measure the lag: {group.lag_error}")
    return group.lag


async def _outlast_cancellation(tasks: "set[asyncio.Task[None]]", seconds: float) -> None:
    """Wait for tasks, up to a limit. If the caller is canceled meanwhile, raise that only afterwards.

    Once a scope of anyio is canceled, it cancels every further await.
    """
    deadline, cancellation = time.monotonic() + seconds, None
    while tasks and (left := deadline - time.monotonic()) > 0:
        try:
            _, tasks = await asyncio.wait(tasks, timeout=left)
        except asyncio.CancelledError as e:
            tasks, cancellation = {task for task in tasks if not task.done()}, e
    if cancellation:
        raise cancellation


class Member:
    """One call of `run`. It follows the node's events, and has a Lease for each of its slots.

    It subscribes to each slot separately. If the messages came with the events, a request to
    release a slot would wait behind the backlog.
    """

    def __init__(self, settings: Settings, config: Query, query: Query, running: "set[Member]", timeout: float) -> None:
        self._settings, self._config, self._query, self._running = settings, config, query, running
        self._timeout = timeout
        self._cluster_id, self._scope = "", Scope()
        self._leases: dict[int, Lease] = {}  # the newest of each slot
        self._tasks: set[asyncio.Task[None]] = set()  # of all leases
        self._loop: asyncio.AbstractEventLoop | None = None
        self._ending = asyncio.Event()
        self.interrupted = False  # leave without waiting for the handlers
        self.only_slot: int | None = None  # while it is set, the other slots go to other members
        self._joined_with: int | None = None  # only_slot at the last join
        self._error: BaseException | None = None

    def slots(self) -> list[int]:
        """Return the slots that the member holds. Any thread may call this."""
        return [slot for slot, lease in self._leases.copy().items() if not (lease.lost or lease.task.done())]

    def wake(self) -> None:
        """Act on `interrupted` and the flags of `Settings` now, rather than at the node's next event.

        Any thread may call this.
        """
        if self._loop:
            _loop.call_soon(self._loop, self._check_flags)

    def _check_flags(self) -> None:
        if self.interrupted:
            self._abort()
        elif self._settings.stopped:
            self._ending.set()
        elif not self._settings.paused:
            for lease in self._leases.values():
                lease.unblocked.set()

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
                _, hanging = await asyncio.wait(workers, timeout=self._timeout)
                if hanging:
                    self._error = self._error or errors.UncertainError(
                        f"a handler hasn't returned within the consumer's timeout of {self._timeout} s, so the next "
                        "owner handles its message again: limit the time of the handler's calls, or raise timeout"
                    )
        finally:
            await self._leave(staying)
        if self._error:
            raise self._error

    async def _leave(self, staying: "asyncio.Task[None]") -> None:
        """Wait for the last commits, and end the connection. That frees the slots."""
        self._abort()
        try:
            await _outlast_cancellation(set(self._tasks), self._settings.cluster.silence.dead)
            if not all(task.done() for task in self._tasks):
                self._error = self._error or errors.UncertainError(
                    "the last commit got no answer, so the next owner may handle messages again"
                )
        finally:
            self._running.discard(self)
            self._scope.close()
            for task in (tasks := [staying, *self._tasks]):
                task.cancel()
        await asyncio.wait(tasks, timeout=_CLEANUP_SECONDS)

    def _join(self, retrying_since: float | None = None) -> Steps[tuple[Node, Response]]:
        live = [f"{c.slot}:{c.token}" for c in self._leases.values() if not c.task.done()]
        self._joined_with = self.only_slot
        query = self._config | self._query | {"leases": ",".join(live) or None, "only_slot": self._joined_with}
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
                # The old response stays open until the next join has replaced it. Otherwise the member would leave.
                while self._joined_with == self.only_slot:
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
