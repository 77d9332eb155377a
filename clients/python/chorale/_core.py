"""Retries, failover, publishing and subscribing. All I/O goes through a Network."""

import ipaddress
import json
import logging
import math
import os
import random
import re
import ssl
import time
import uuid
from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Any, TypedDict
from urllib.parse import quote, urlencode, urlsplit

from . import _errors as errors
from ._http import Network, Node, Response, Socket
from ._types import Ack, Delivery, Message, TopicStats, decode_delivery, encode_message
from ._verify import Verifier

log = logging.getLogger("chorale")

_PIECE = 128 << 10  # a body is written in pieces, each with its own timeout
_IDLE_SECONDS = 30  # nodes close idle connections after a minute
_PORTS = ". The client needs a node's HTTP port: 7071 by default, not the gRPC port 7070"
_WORD = re.compile("[!-~]+")  # safe in an HTTP header


class Options(TypedDict, total=False):
    """The keyword arguments of `dial`. Times are in seconds.

    token: the secret of a token. The default is $CHORALE_TOKEN, unless you pass tls_cert.
    tls_ca: the file of the cluster's CA, or "system". The default is $CHORALE_TLS_CA.
    tls_cert: the file of the client's certificate. The default is $CHORALE_TLS_CERT.
    tls_key: the file of the client's key. The default is $CHORALE_TLS_KEY.
    connect_timeout: how long a call retries if no node has ever answered. The default is 5.
    stall_timeout: how long a node may be silent before the next one is tried. The default is 10.
    give_up_after: how long a call retries. The default is 120. A subscription that has been
        opened retries forever.
    """

    token: str | None
    tls_ca: str | os.PathLike[str] | None
    tls_cert: str | os.PathLike[str] | None
    tls_key: str | os.PathLike[str] | None
    connect_timeout: float
    stall_timeout: float
    give_up_after: float


def _setting(options: Options, name: str) -> Any:
    value = options.get(name)
    return (os.environ.get("CHORALE_" + name.upper()) if value is None else value) or None


def _is_loopback(host: str) -> bool:
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return host == "localhost"


def _node(address: str, options: Options) -> Node:
    ca, cert, key = (_setting(options, name) for name in ("tls_ca", "tls_cert", "tls_key"))
    if key and not cert:
        raise errors.InvalidError("tls_key is set without tls_cert: set both")
    if not re.fullmatch(r"(https?://)?([\w.-]+|\[[0-9a-fA-F:.]+\]):\d+/?", address, re.ASCII):
        raise errors.InvalidError("an address is invalid: want host:port or https://host:port")
    url = urlsplit(address if "//" in address else ("https://" if ca or cert else "//") + address)
    host, tls = url.hostname or "", None
    if url.scheme == "https":
        try:
            tls = ssl.create_default_context(cafile=None if ca == "system" else ca)
            if cert:
                tls.load_cert_chain(cert, key)
        except OSError as e:
            raise errors.InvalidError(f"load tls_ca, tls_cert and tls_key: {e}") from e
    elif _setting(options, "token") and not _is_loopback(host):
        raise errors.InvalidError(f"the token would go to {host} in plain text: set tls_ca")
    return Node(url.netloc, host, url.port or 0, tls)


@dataclass
class Request:
    target: str
    body: bytes | None = None
    headers: dict[str, str] = field(default_factory=dict)
    stream: bool = False  # return after the first line
    lines: int = 1  # a successful response with fewer lines is truncated
    unanswered: int = 0  # how many attempts may have taken effect without an answer


class Client:
    def __init__(self, network: Network, addresses: tuple[str, ...], options: Options) -> None:
        if unknown := options.keys() - Options.__annotations__.keys():
            raise TypeError(f"dial() got an unexpected keyword argument {min(unknown)!r}")
        if options.get("tls_cert") and options.get("token") is None:
            options = {**options, "token": ""}  # $CHORALE_TOKEN would override the certificate
        self.network = network
        self.nodes = [_node(a, options) for a in addresses or ("localhost:7071",)]
        self.node = random.choice(self.nodes)
        self.connect_timeout = options.get("connect_timeout", 5.0)
        self.stall_timeout = options.get("stall_timeout", 10.0)
        self.give_up_after = options.get("give_up_after", 120.0)
        self.headers: dict[str, str] = {}
        if token := _setting(options, "token"):
            if not _WORD.fullmatch(token.strip()):
                raise errors.InvalidError("the token contains a space or another invalid character")
            self.headers["Authorization"] = "Bearer " + token.strip()
        self.reached = self.closed = False
        self.sockets: set[Socket] = set()
        self.idle: list[tuple[Node, Socket, float]] = []

    def close(self) -> None:
        self.closed = True
        for socket in self.sockets.copy():
            self.drop(socket)

    def drop(self, socket: Socket) -> None:
        self.sockets.discard(socket)
        socket.close()

    def leave(self, node: Node, why: Exception) -> str:
        """Fail over to the next node, and return a description of the failure."""
        if self.node == node:
            nodes = list(dict.fromkeys(self.nodes))
            self.node = nodes[(nodes.index(node) + 1) % len(nodes)]
        text = f"node {node.address}: {str(why) or 'timed out'}"
        log.info("%s; retrying", text)
        return text

    async def call(self, request: Request, patience: float = math.inf) -> Response:
        """Send a request until a node gives a final answer. Try each node at least once."""
        start, pause, failures = time.monotonic(), 0.02, {}
        while not self.closed:
            node = self.node
            try:
                return await self._attempt(node, request)
            except (OSError, errors.UnavailableError) as e:
                limit = min(patience, self.give_up_after)
                if not self.reached:
                    limit = min(limit, self.connect_timeout)
                late = time.monotonic() - start >= limit
                if not isinstance(e, errors.QuotaError):
                    failures[node] = self.leave(node, e)
                elif late:
                    raise
                if late and failures.keys() == set(self.nodes):
                    hint = "" if self.reached else _PORTS
                    raise errors.UnavailableError("; ".join(failures.values()) + hint) from e
            await self.network.sleep(pause * random.uniform(0.5, 1))
            pause = min(2 * pause, 1)
        raise errors.ClosedError("the client is closed")

    async def _connect(self, node: Node) -> Socket:
        while True:
            try:
                owner, socket, since = self.idle.pop()  # atomic, so threads need no lock
            except IndexError:
                break
            if owner == node and time.monotonic() - since < _IDLE_SECONDS:
                return socket
            self.drop(socket)
        socket = await self.network.connect(node, self.stall_timeout)
        self.sockets.add(socket)
        if self.closed:
            self.drop(socket)
        return socket

    async def _attempt(self, node: Node, request: Request) -> Response:
        r = Response(node, await self._connect(node), self.stall_timeout)
        try:
            request.unanswered += 1
            await self._write(request, r)
            while not (r.done or request.stream and r.status == 200 and r.lines):
                await r.receive()
            self.reached = True
            if r.status >= 300:
                error = _failure(r)
                if r.status < 500 or r.status == 503 and error.code:  # a proxy's 503 proves nothing
                    request.unanswered -= 1
                raise error
            if len(r.lines) < request.lines:
                raise ConnectionError("the response is incomplete")
        except BaseException:
            self.drop(r.socket)
            raise
        if not request.stream:
            if r.reusable:
                self.idle.append((node, r.socket, time.monotonic()))
            else:
                self.drop(r.socket)
        return r

    async def _write(self, request: Request, r: Response) -> None:
        method, body = "GET" if request.body is None else "POST", request.body or b""
        headers = {"Host": r.node.address, "Content-Length": str(len(body))}
        headers |= self.headers | request.headers
        head = f"{method} /v1/{request.target} HTTP/1.1\r\n"
        head += "".join(f"{key}: {value}\r\n" for key, value in headers.items())
        if len(body) <= _PIECE:
            await r.socket.write(f"{head}\r\n".encode() + body, r.timeout)
            return
        # Ask the node before sending a large body. If it refused the body halfway, it would reset
        # the connection, and we would never see the reason.
        await r.socket.write(f"{head}Expect: 100-continue\r\n\r\n".encode(), r.timeout)
        while not r.status:
            await r.receive()
        if r.status == 100:
            for start in range(0, len(body), _PIECE):
                await r.socket.write(body[start : start + _PIECE], r.timeout)

    async def get(self, target: str) -> dict[str, Any]:
        return dict(json.loads(b"".join((await self.call(Request(target))).lines)))

    async def latest(self, topic: str) -> Delivery | None:
        try:
            return decode_delivery(await self.get("latest/" + quote(topic, safe="")))
        except errors.RefusedError as e:
            if e.code == "NO_MESSAGE":
                return None
            raise

    async def last_number(self, producer: str) -> int:
        return int((await self.get("producers/" + quote(producer, safe="")))["last_number"])

    async def topics(self, filters: tuple[str, ...], depth: int | None) -> list[TopicStats]:
        query: dict[str, Any] = {"filter": filters, "limit": 10_000, "depth": depth or []}
        out = []
        while True:
            page = await self.get("topics?" + urlencode(query, doseq=True))
            for t in page["topics"]:
                out.append(TopicStats(t["name"], t["messages"], t["bytes"], t["last_seq"]))
            if "next" not in page:
                return out
            query["after"] = page["next"]


def _failure(r: Response) -> errors.Error:
    text = b" ".join(r.lines).decode(errors="replace")
    try:
        return errors.from_json(r.status, json.loads(text))
    except (ValueError, KeyError, TypeError):  # from a proxy, for example
        if "requires TLS" in text:
            text = "this port requires TLS: set tls_ca or $CHORALE_TLS_CA, and don't use http://"
        return errors.from_json(r.status, {"code": "", "message": f"HTTP {r.status}: {text:.200}"})


class Publisher:
    """Assigns numbers to messages. It never reuses a number that the cluster may have stored."""

    def __init__(self, client: Client, producer: str | None, first_number: int) -> None:
        if producer is not None and not _WORD.fullmatch(producer):
            raise errors.InvalidError("a producer's name must be printable ASCII without spaces")
        if first_number < 1 or first_number > 1 and producer is None:
            raise errors.InvalidError("first_number must be 1, or higher if a producer is given")
        self.client, self.named = client, producer is not None
        self.producer, self.number = producer or uuid.uuid4().hex, first_number
        self.in_doubt = False  # true if the cluster may have seen self.number

    async def send(self, messages: Iterable[Message], atomic: bool) -> list[Ack]:
        lines = [json.dumps(encode_message(m), ensure_ascii=False) for m in messages]
        if not lines and not atomic:
            return []
        request = Request(f"messages?atomic={atomic:d}", "\n".join(lines).encode())
        request.lines = 1 if atomic else len(lines)
        outcomes = await self._outcomes(request)
        self.number, self.in_doubt = self.number + len(outcomes), False
        for outcome in outcomes:
            if isinstance(outcome, errors.Error):
                if atomic:
                    raise outcome
                error = errors.BatchError(f"not all messages were stored: {outcome}")
                error.outcomes = outcomes
                raise error
        return [o for o in outcomes if isinstance(o, Ack)]

    async def _outcomes(self, request: Request) -> list[Ack | errors.Error]:
        if self.in_doubt and self.named:
            raise errors.ClosedError(
                f"the outcome of number {self.number} is unknown: create a publisher with "
                f"first_number={self.number}, and publish the same messages again"
            )
        if self.in_doubt:
            self.producer, self.number = uuid.uuid4().hex, 1
        request.headers = {"Chorale-Producer": self.producer, "Chorale-Number": str(self.number)}
        self.in_doubt = True  # stays set if the call is canceled
        try:
            response = await self.client.call(request)
        except errors.Error as e:
            if e.code in ("CONDITION_FAILED", "TOO_MANY_TOPICS"):  # these use up the number
                return [e]
            if request.unanswered:
                raise errors.UncertainError(f"the messages may or may not be stored: {e}") from e
            if e.code == "PRODUCER_UNKNOWN" and not self.named:  # producer was idle for too long
                return await self._outcomes(request)
            self.in_doubt = False
            raise
        return [
            errors.from_json(response.status, o)
            if "code" in o
            else Ack(o["seq"], o.get("duplicate", False), o.get("forgotten", False))
            for o in map(json.loads, response.lines)
        ]


class Subscription:
    def __init__(self, client: Client, verifier: Verifier, compress: bool) -> None:
        self.client, self.verifier, self.compress = client, verifier, compress
        self.response: Response | None = None
        self.closed = False

    def close(self) -> None:
        self.closed = True
        self._disconnect()

    def _disconnect(self) -> None:
        response, self.response = self.response, None
        if response:
            self.client.drop(response.socket)

    async def open(self, patience: float = math.inf) -> None:
        request = Request("messages?" + urlencode(self.verifier.query()), stream=True)
        if self.compress:
            request.target += "&compress=true"
            request.headers["Accept-Encoding"] = "gzip"
        self.response = response = await self.client.call(request, patience)
        self._accept(json.loads(response.lines.popleft()))

    def _accept(self, event: dict[str, Any]) -> Delivery | None:
        try:
            return self.verifier.accept(event)
        except BaseException:
            self._disconnect()  # the next read starts at the position again, so it skips nothing
            raise

    async def next(self) -> Delivery | None:
        """Return the next message, or None at the end."""
        while not (self.closed or self.client.closed or self.verifier.finished):
            if not (response := self.response):
                try:
                    await self.open(patience=0)  # return soon, so that we notice close()
                except (errors.UnavailableError, errors.ClosedError):
                    await self.client.network.sleep(random.uniform(0.2, 1))
            elif (event := await self._event(response)) and (message := self._accept(event)):
                return message
        self._disconnect()
        return None

    async def _event(self, r: Response) -> dict[str, Any] | None:
        try:
            while not r.lines:
                if r.done:
                    raise ConnectionError("the stream has ended")
                await r.receive()
            event: dict[str, Any] = json.loads(r.lines.popleft())
            if event["event"] == "error":  # fail over; a final error recurs on the next node
                raise ConnectionError(event["message"])
            return event
        except OSError as e:
            self._disconnect()
            if not (self.closed or self.client.closed):
                self.client.leave(r.node, e)
                await self.client.network.sleep(random.uniform(0.05, 0.2))
            return None
