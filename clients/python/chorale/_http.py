"""The part of HTTP/1.1 that the client needs. The standard library has none for asyncio."""

import re
import ssl
import time
import zlib
from collections import deque
from typing import NamedTuple, Protocol


class Node(NamedTuple):
    address: str
    host: str
    port: int
    tls: ssl.SSLContext | None


class Socket(Protocol):
    """A connection. Failures and timeouts raise OSError."""

    async def write(self, data: bytes, timeout: float) -> None: ...
    async def read(self, timeout: float) -> bytes: ...
    def close(self) -> None: ...


class Network(Protocol):
    """All I/O of the client. The blocking and the asyncio client each have an implementation."""

    async def connect(self, node: Node, timeout: float) -> Socket: ...
    async def sleep(self, seconds: float) -> None: ...


class Parser:
    """Turns the bytes of a response into a status and the lines of the body."""

    def __init__(self) -> None:
        self.status = 0
        self.lines: deque[bytearray] = deque()
        self.done = self.reusable = self._chunked = False
        self._length: int | None = None
        self._gzip: "zlib._Decompress | None" = None
        self._raw, self._line = bytearray(), bytearray()

    def feed(self, data: bytes) -> None:
        """Add received bytes. Empty data means that the connection has ended."""
        self._raw += data
        while self.status < 200 and b"\r\n\r\n" in self._raw:
            head, _, self._raw = self._raw.partition(b"\r\n\r\n")
            self._head(head.decode("latin-1").lower())
        if self._chunked:
            self._chunks()
        elif self.status >= 200:
            if self._length is not None:
                self._length -= len(self._raw)
            self._body(self._raw, not data if self._length is None else self._length <= 0)
            self._raw = bytearray()
        if not data and not self.done:
            raise ConnectionError("the connection closed before the response was complete")

    def _head(self, head: str) -> None:
        if not (status := re.match(r"http/1\.[01] (\d{3})", head)):
            raise ConnectionError("the response isn't HTTP: use the node's HTTP address")
        self.status = int(status[1])
        self._chunked = bool(re.search(r"\ntransfer-encoding:.*chunked", head))
        if re.search(r"\ncontent-encoding:\s*gzip", head):
            self._gzip = zlib.decompressobj(wbits=16 + zlib.MAX_WBITS)  # 16 selects gzip
        length = re.search(r"\ncontent-length:\s*(\d+)", head)
        self._length = int(length[1]) if length else None
        self.reusable = bool(self._chunked or length) and not re.search("\nconnection:.*close", head)

    def _chunks(self) -> None:
        while not self.done and (start := self._raw.find(b"\r\n") + 2) > 1:
            if not (size := re.match(rb"[0-9a-fA-F]+", self._raw[:start])):
                raise ConnectionError("the response has a malformed chunk")
            end = start + int(size[0], 16)
            if len(self._raw) < end + 2:
                return
            self._body(self._raw[start:end], end == start)
            del self._raw[: end + 2]

    def _body(self, data: bytes | bytearray, last: bool) -> None:
        if self._gzip:
            try:
                data = self._gzip.decompress(data)
            except zlib.error as e:
                raise ConnectionError(f"the compressed response is damaged: {e}") from e
        self._line += data
        if b"\n" in data:
            *lines, self._line = self._line.split(b"\n")
            self.lines.extend(lines)
        if last and self._line:
            if self.status < 300:  # a proxy can end a truncated response as if it were complete
                raise ConnectionError("the response ended in the middle of a line")
            self.lines.append(self._line)
        self.done = last


class Response(Parser):
    """A response that is being received. Canceling a read loses nothing."""

    def __init__(self, node: Node, socket: Socket, timeout: float) -> None:
        super().__init__()
        self.node, self.socket, self.timeout = node, socket, timeout
        self._silence = 0.0  # adds up across canceled reads, so that polling can't hide a stall

    async def receive(self) -> None:
        if self._silence >= self.timeout:
            raise TimeoutError
        start = time.monotonic()
        try:
            data = await self.socket.read(self.timeout - self._silence)
        finally:
            self._silence += time.monotonic() - start
        self._silence = 0.0
        self.feed(data)
