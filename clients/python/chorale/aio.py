"""The asyncio client. It shares its values and errors with package chorale.

You can cancel a wait for the next message without losing one. If you cancel a publish, its
messages may or may not be stored.
"""

import asyncio
from collections.abc import Iterable
from typing import Any, Self, Unpack

from . import _core
from ._http import Node
from ._types import Ack, Delivery, Message, Position, Start, TopicStats, first
from ._verify import OnExpired, Verifier

__all__ = ["Client", "Publisher", "Subscription", "dial"]


class _Socket:
    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.reader, self.writer, self.closed = reader, writer, False

    async def write(self, data: bytes, timeout: float) -> None:
        if self.closed or self.writer.is_closing():
            raise ConnectionError("the connection is closed")
        self.writer.write(data)
        async with asyncio.timeout(timeout):
            await self.writer.drain()

    async def read(self, timeout: float) -> bytes:
        async with asyncio.timeout(timeout):
            return await self.reader.read(1 << 16)

    def close(self) -> None:
        if not self.closed:
            self.closed = True
            self.writer.transport.abort()


class _Network:
    async def connect(self, node: Node, timeout: float) -> _Socket:
        async with asyncio.timeout(timeout):
            return _Socket(*await asyncio.open_connection(node.host, node.port, ssl=node.tls))

    async def sleep(self, seconds: float) -> None:
        await asyncio.sleep(seconds)


class Publisher:
    """Publishes messages in the order of the calls. It retries, but stores no message twice."""

    def __init__(self, core: _core.Publisher) -> None:
        self._core, self._lock = core, asyncio.Lock()

    async def publish(self, message: Message) -> Ack:
        """Store a message. Raise ConditionError if its condition fails."""
        return await self.publish_atomic([message])

    async def publish_atomic(self, messages: Iterable[Message]) -> Ack:
        """Store all messages with consecutive seqs, or none."""
        async with self._lock:
            [ack] = await self._core.send(messages, atomic=True)
        return ack

    async def publish_many(self, messages: Iterable[Message]) -> list[Ack]:
        """Store up to 65,536 messages or 16 MiB at once. Raise BatchError if some are refused."""
        async with self._lock:
            return await self._core.send(messages, atomic=False)


class Subscription:
    """Iterates over exactly the matching messages, in order, whichever nodes serve them.

    Only one task may iterate. Another one may call `close`.
    """

    def __init__(self, core: _core.Subscription) -> None:
        self._core = core

    @property
    def position(self) -> Position:
        """Where a new subscription continues after the last message that this one returned."""
        return self._core.verifier.position

    @property
    def stale(self) -> bool:
        """Whether newer messages may be missing, because the node can't reach the leader."""
        return self._core.verifier.stale

    def close(self) -> None:
        """End the subscription and its iteration."""
        self._core.close()

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Delivery:
        message = await self._core.next()
        if message is None:
            raise StopAsyncIteration
        return message

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        self.close()


class Client:
    """A client of one cluster. Several tasks can share it. See `dial`."""

    def __init__(self, core: _core.Client) -> None:
        self._core = core

    def publisher(self, *, producer: str | None = None, first_number: int = 1) -> Publisher:
        """Return a publisher. It buffers nothing, so you needn't close it.

        Name a `producer` to continue after a restart. Each message or atomic group gets the next
        number, from `first_number` on. The cluster stores each number only once.
        """
        return Publisher(_core.Publisher(self._core, producer, first_number))

    async def subscribe(
        self,
        *filters: str,
        start: Start = first(),
        until_tip: bool = False,
        on_expired: OnExpired | None = None,
        allow_stale: bool = False,
        compress: bool = False,
    ) -> Subscription:
        """Subscribe to filters such as a/b, a/b/** or a/*/c, and wait until a node has accepted.

        `until_tip` ends the iteration after all messages that were acknowledged before the call.

        `on_expired` is a plain function. It's called for each gap that retention has left in a
        topic. Without it, the iteration raises ExpiredError if all matching messages up to the
        gap are deleted. For other gaps, it logs a warning.

        `allow_stale` lets a node that can't reach the leader deliver what it has. See
        `Subscription.stale`.

        `compress` makes nodes compress the messages with gzip. Use it on slow links.
        """
        verifier = Verifier(filters, start, until_tip, on_expired, allow_stale)
        core = _core.Subscription(self._core, verifier, compress)
        await core.open()
        return Subscription(core)

    async def latest(self, topic: str) -> Delivery | None:
        """Return the last message of a topic, or None if it has none or all have expired."""
        return await self._core.latest(topic)

    async def last_number(self, producer: str) -> int:
        """Return the last number that a producer has used, or 0."""
        return await self._core.last_number(producer)

    async def topics(self, *filters: str, depth: int | None = None) -> list[TopicStats]:
        """List topics by name. With `depth`, add up the topics that share that many levels."""
        return await self._core.topics(filters, depth)

    async def status(self) -> dict[str, Any]:
        """Return the state of one node. The schema Status in /v1/openapi.json lists the fields."""
        return await self._core.get("status")

    def close(self) -> None:
        """Close all connections, and end all subscriptions."""
        self._core.close()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        self.close()


def dial(*addresses: str, **options: Unpack[_core.Options]) -> Client:
    """Return a client for the nodes with these HTTP addresses. It connects on the first call.

    An address is host:port or https://host:port. The default is localhost:7071. List several
    nodes, because the client fails over only between these.

    For a secured cluster, pass tls_ca and token, or set CHORALE_TLS_CA and CHORALE_TOKEN.
    `Options` lists all keywords.
    """
    return Client(_core.Client(_Network(), addresses, options))
