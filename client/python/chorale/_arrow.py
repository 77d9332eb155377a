"""Turns batches into an Arrow table. Importing this module imports pyarrow, which is optional."""

from collections.abc import Iterable
from itertools import chain
from typing import Any

from ._columns import Columns, Values

try:
    import pyarrow as pa
    import pyarrow.compute as pc
except ImportError as e:
    raise ImportError(f"to_arrow needs the package pyarrow ({e}): run pip install pyarrow") from e

# A call of pyarrow costs as much as dozens of messages, so many batches share a chunk of the table.
_CHUNK_BYTES = 4 << 20


class TableBuilder:
    """Collects batches. Only the first one may lack the beginning of its columns."""

    def __init__(self, has_appeared: bool) -> None:
        self._has_appeared = has_appeared
        self._chunks: list[pa.Table] = []
        self._pending: list[Columns] = []
        self._pending_bytes = self._skipped = 0

    def add(self, columns: Columns, first: int) -> None:
        self._skipped += first
        self._pending.append(columns)
        self._pending_bytes += columns.size
        if self._pending_bytes >= _CHUNK_BYTES:
            self._flush()

    def table(self) -> pa.Table:
        if self._pending or not self._chunks:
            self._flush()
        return pa.concat_tables(self._chunks).slice(self._skipped)

    def _flush(self) -> None:
        frames = self._pending
        columns = {
            "seq": _numbers(pa.int64(), (c.seqs for c in frames)),
            "prev": _numbers(pa.int64(), (c.prevs for c in frames)),
            "time": _times(c.times for c in frames),
            "topic": pa.array(list(chain.from_iterable(c.topics for c in frames)), pa.string()),
            "headers": _headers(frames),
            "payload": _binary([c.payload_values() for c in frames]),
        }
        if self._has_appeared:
            columns["appeared"] = _numbers(pa.uint8(), (c.appeared for c in frames)).cast(pa.bool_())
        self._chunks.append(pa.table(columns))
        self._pending, self._pending_bytes = [], 0


def _numbers(kind: Any, parts: Iterable[Any]) -> Any:
    data = b"".join(parts)
    return _array(kind, len(data) // kind.byte_width, pa.py_buffer(data))


def _times(nanoseconds: Iterable[Any]) -> Any:
    """Return microseconds, as a message has. Without pandas, pyarrow can't convert nanoseconds to a datetime."""
    return _numbers(pa.timestamp("ns", "UTC"), nanoseconds).cast(pa.timestamp("us", "UTC"), safe=False)


def _array(kind: Any, length: int, *buffers: Any) -> Any:
    no_nulls: Any = None
    return pa.Array.from_buffers(kind, length, [no_nulls, *buffers])


def _offsets(sizes: Iterable[Any]) -> Any:
    """Return where each element begins, and where the last one ends."""
    return pc.cumulative_sum_checked(_numbers(pa.int32(), [bytes(4), *sizes]))


def _binary(parts: list[Values]) -> Any:
    offsets = _offsets(part.sizes for part in parts)
    return _array(pa.binary(), len(offsets) - 1, offsets.buffers()[1], pa.py_buffer(b"".join(p.data for p in parts)))


def _headers(frames: list[Columns]) -> Any:
    headers = [c.header_values() if c.has_headers else (bytes(4 * len(c.seqs)), None) for c in frames]
    counts = (numbers for numbers, _ in headers)
    fields = _binary([values for _, values in headers if values])

    is_key = _array(pa.bool_(), len(fields), pa.py_buffer(b"\x55" * (len(fields) // 8 + 1)))  # every other bit
    keys, values = fields.filter(is_key), fields.filter(pc.invert(is_key))
    try:
        keys = keys.cast(pa.string())
    except pa.ArrowInvalid:  # a key can be any bytes, but Arrow's strings must be UTF-8
        keys = pa.array([key.decode(errors="backslashreplace") for key in keys.to_pylist()], pa.string())
    return pa.ListArray.from_arrays(_offsets(counts), pa.StructArray.from_arrays([keys, values], ["key", "value"]))
