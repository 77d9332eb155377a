"""The part of HTTP/1.1 that the client needs."""

import re
import zlib

from ._frames import CONTENT_TYPE, Frames
from ._io import Broken, Connection, Steps

# The client asks the node before it sends a larger body. If the node refused the body halfway, it
# would reset the connection, and we would never see the reason.
_SMALL_BODY = 128 << 10


class Parser:
    """Turns the bytes of a response into a status and the lines or the frames of the body."""

    def __init__(self) -> None:
        self.status = 0
        self.cluster_id = ""
        self.content_type = "none"
        self.lines: list[bytearray] = []
        self.frames = Frames()  # it gets the body instead of `lines`, if the response is a stream
        self.is_stream = False
        self.done = self.reusable = self._chunked = False
        self._length: int | None = None
        self._chunk_left = 0  # the bytes of the current chunk that haven't arrived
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
            raise Broken("the connection closed before the response was complete")

    def _head(self, head: str) -> None:
        if not (status := re.match(r"http/1\.[01] (\d{3})", head)):
            raise Broken("the response isn't HTTP: use the node's HTTP address")
        self.status = int(status[1])
        self._chunked = bool(re.search(r"\ntransfer-encoding:.*chunked", head))
        if content_type := re.search(r"\ncontent-type:[ \t]*([^\s;]+)", head):
            self.content_type = content_type[1]
        self.is_stream = self.content_type == CONTENT_TYPE
        if re.search(r"\ncontent-encoding:\s*gzip", head):
            self._gzip = zlib.decompressobj(wbits=16 + zlib.MAX_WBITS)  # 16 selects gzip
        if cluster := re.search(r"\nchorale-cluster: *([0-9a-f]+)", head):
            self.cluster_id = cluster[1]
        length = re.search(r"\ncontent-length:\s*(\d+)", head)
        self._length = int(length[1]) if length else None
        closing = re.search("\nconnection:.*close", head)
        self.reusable = bool(self._chunked or length) and not closing

    def _chunks(self) -> None:
        """Pass on the data of chunks as it arrives.

        If damage has raised the size of a chunk, heartbeats could take hours to fill it. This way, the
        next chunk's size arrives as data, and fails the checksum of a frame.
        """
        while self._raw and not self.done:
            if self._chunk_left:
                data = self._raw[: self._chunk_left]
                del self._raw[: len(data)]
                self._chunk_left -= len(data)
                self._body(data, False)
            elif not self._begin_chunk():
                return

    def _begin_chunk(self) -> bool:
        """Read the line with a chunk's size. Return False if more bytes are needed."""
        start = 2 if self._raw.startswith(b"\r\n") else 0  # that is the end of the previous chunk
        if (end := self._raw.find(b"\r\n", start)) < 0:
            return False
        if not (digits := re.match(rb"[0-9a-fA-F]+", self._raw[start:end])):
            raise Broken("the response has a malformed chunk")

        size = int(digits[0], 16)
        length = end + (2 if size else 4)  # an empty line follows the last chunk
        if len(self._raw) < length:
            return False

        del self._raw[:length]
        self._chunk_left = size
        if not size:
            self._body(b"", True)
        return True

    def _body(self, data: bytes | bytearray, last: bool) -> None:
        if self._gzip:
            try:
                data = self._gzip.decompress(data)
            except zlib.error as e:
                raise Broken(f"the compressed response is damaged: {e}") from e
        if self.is_stream:
            self.frames.feed(data)
        else:
            self._add_lines(data, last)
        self.done = last

    def _add_lines(self, data: bytes | bytearray, last: bool) -> None:
        self._line += data
        if b"\n" in data:
            *lines, self._line = self._line.split(b"\n")
            self.lines.extend(lines)
        if last and self._line:
            if self.status < 300:  # a proxy can end a truncated response as if it were complete
                raise Broken("the response ended in the middle of a line")
            self.lines.append(self._line)


class Response(Parser):
    """A response that is being received."""

    def __init__(self, connection: Connection) -> None:
        super().__init__()
        self.connection = connection
        self.abandoned = False  # the body of the request wasn't sent

    def receive(self) -> Steps[None]:
        self.feed((yield from self.connection.read()))


def send(connection: Connection, method: str, target: str, headers: dict[str, str], body: bytes) -> Steps[Response]:
    response = Response(connection)
    head = f"{method} {target} HTTP/1.1\r\nContent-Length: {len(body)}\r\n"
    head += "".join(f"{key}: {value}\r\n" for key, value in headers.items())
    if len(body) <= _SMALL_BODY:
        yield from connection.write(f"{head}\r\n".encode() + body)
        return response
    yield from connection.write(f"{head}Expect: 100-continue\r\n\r\n".encode())
    while not response.status:
        yield from response.receive()
    if response.status == 100:
        yield from connection.write(body)
    else:
        response.abandoned = True
    return response
