"""The blocking client."""

import socket
import threading
import time
from collections.abc import Coroutine, Iterable
from contextlib import suppress
from typing import Any, Self, TypeVar, Unpack, cast

from . import _core
from ._http import Node
from ._types import Ack, Delivery, Message, Position, Start, TopicStats, first
from ._verify import OnExpired, Verifier

T = TypeVar("T")


def _run(coroutine: Coroutine[Any, Any, T]) -> T:
    """Run a coroutine of the core. It needs no event loop, because _Network never suspends."""
    try:
        coroutine.send(None)
    except StopIteration as stop:
        return cast(T, stop.value)
    raise AssertionError("a blocking call was suspended")


class _Socket:
    def __init__(self, connection: socket.socket) -> None:
        self.connection = connection

    async def write(self, data: bytes, timeout: float) -> None:
        self.connection.settimeout(timeout)
        self.connection.sendall(data)

    async def read(self, timeout: float) -> bytes:
        self.connection.settimeout(timeout)
        return self.connection.recv(1 << 16)

    def close(self) -> None:
        # Wake a thread that is reading. SSLSocket.shutdown would switch that thread to plain text.
        with suppress(OSError):
            socket.socket.shutdown(self.connection, socket.SHUT_RDWR)
        self.connection.close()


class _Network:
    async def connect(self, node: Node, timeout: float) -> _Socket:
        connection = socket.create_connection((node.host, node.port), timeout)
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if node.tls:
            connection = node.tls.wrap_socket(connection, server_hostname=node.host)
        return _Socket(connection)

    async def sleep(self, seconds: float) -> None:
        time.sleep(seconds)


class Publisher:
    """Publishes messages in the order of the calls. It retries, but stores no message twice."""

    def __init__(self, core: _core.Publisher) -> None:
        self._core, self._lock = core, threading.Lock()

    def publish(self, message: Message) -> Ack:
        """Store a message. Raise ConditionError if its condition fails."""
        return self.publish_atomic([message])

    def publish_atomic(self, messages: Iterable[Message]) -> Ack:
        """Store all messages with consecutive seqs, or none."""
        with self._lock:
            [ack] = _run(self._core.send(messages, atomic=True))
        return ack

    def publish_many(self, messages: Iterable[Message]) -> list[Ack]:
        """Store up to 65,536 messages or 16 MiB at once. Raise BatchError if some are refused."""
        with self._lock:
            return _run(self._core.send(messages, atomic=False))


class Subscription:
    """Iterates over exactly the matching messages, in order, whichever nodes serve them.

    Only one thread may iterate. Another one may call `close`.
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

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> Delivery:
        message = _run(self._core.next())
        if message is None:
            raise StopIteration
        return message

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


class Client:
    """A client of one cluster. Several threads can share it. See `dial`."""

    def __init__(self, core: _core.Client) -> None:
        self._core = core

    def publisher(self, *, producer: str | None = None, first_number: int = 1) -> Publisher:
        """Return a publisher. It buffers nothing, so you needn't close it.

        Name a `producer` to continue after a restart. Each message or atomic group gets the next
        number, from `first_number` on. The cluster stores each number only once.
        """
        return Publisher(_core.Publisher(self._core, producer, first_number))

    def subscribe(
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
        _run(core.open())
        return Subscription(core)

    def latest(self, topic: str) -> Delivery | None:
        """Return the last message of a topic, or None if it has none or all have expired."""
        return _run(self._core.latest(topic))

    def last_number(self, producer: str) -> int:
        """Return the last number that a producer has used, or 0."""
        return _run(self._core.last_number(producer))

    def topics(self, *filters: str, depth: int | None = None) -> list[TopicStats]:
        """List topics by name. With `depth`, add up the topics that share that many levels."""
        return _run(self._core.topics(filters, depth))

    def status(self) -> dict[str, Any]:
        """Return the state of one node. The schema Status in /v1/openapi.json lists the fields."""
        return _run(self._core.get("status"))

    def close(self) -> None:
        """Close all connections, and end all subscriptions."""
        self._core.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


def dial(*addresses: str, **options: Unpack[_core.Options]) -> Client:
    """Return a client for the nodes with these HTTP addresses. It connects on the first call.

    An address is host:port or https://host:port. The default is localhost:7071. List several
    nodes, because the client fails over only between these.

    For a secured cluster, pass tls_ca and token, or set CHORALE_TLS_CA and CHORALE_TOKEN.
    `Options` lists all keywords.
    """
    return Client(_core.Client(_Network(), addresses, options))
