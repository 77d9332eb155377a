"""Tests of packed batches, with scripted nodes."""

import asyncio
import importlib.util
import itertools
import random
import struct
import subprocess
import sys
import tracemalloc
import unittest
from compression import zstd
from contextlib import aclosing, suppress
from unittest import mock

import chorale
from chorale import _frames
from chorale._io import Broken
from chorale._subscribe import SlotSource
from chorale._types import position_at

from .interrupt import Alarm, Interruption
from .test_core import POSITION, Script, batch, encode, frame, record, stream

END = {"event": "end", "seq": 9, "position": position_at(POSITION, 9)}
RECORDS = (
    record(1, payload=b"one"),
    record(2, payload=b"\xff" * 300),
    record(3, headers=[(b"k", b"1"), (b"\xff", b""), (b"k", bytes(300))]),
    record(4, payload=b"x", headers=[(b"ab", b"c")]),
    record(5, payload=b"y", headers=[(b"a", b"bc")]),
    record(6, headers=[(b"k" * 255, bytes(20_000))]),
    record(9),
)
small_steps = mock.patch.multiple("chorale._packed", _STEP_MESSAGES=3, _STEP_BYTES=4096, _PORTION_BYTES=1)


def prefixed(field):
    size, out = len(field), b""
    while size > 127:
        size, out = size >> 7, out + bytes([size & 127 | 128])
    return out + bytes([size]) + field


def body_of(one):
    _, _, payload, headers = one
    return prefixed(b"".join(prefixed(key) + prefixed(value) for key, value in headers)) + payload


def content_of(records, bodies=None, **changed):
    """Return the content of a packed batch, with the bodies in reverse order."""
    count, bodies = len(records), bodies or list(map(body_of, records))
    columns = {
        "seqs": [r[0] for r in records],
        "prevs": [0] * count,
        "times": [1767225600_123456789] * count,
        "topics": [r[1] for r in records],
        "offsets": list(itertools.accumulate(map(len, bodies[:0:-1]), initial=36 * count))[::-1],
        "lengths": list(map(len, bodies)),
    } | changed

    planes = []
    for kind, numbers in zip("QQqIII", columns.values(), strict=True):
        data, width = struct.pack(f"<{count}{kind}", *numbers), struct.calcsize(kind)
        planes += [data[k::width] for k in range(width)]
    return b"".join(planes + bodies[::-1])


def packed(records, content=None, *, size=None, compressed=None, appeared=b""):
    """Return the frame of a packed batch."""
    content = content or content_of(records)
    compressed = compressed or zstd.compress(content)
    position = position_at(POSITION, records[-1][0]).encode()
    body = struct.pack("<5I", 2 * bool(appeared), len(records), len(position), 1, 2) + position + b"\7\0\0\0a\n"
    body += appeared + struct.pack("<3I", len(records), size or len(content), len(compressed))
    return frame(4, body + compressed + bytes(5))


def response(*frames, after=0):
    return stream(after=after) + b"".join(b"%x\r\n%s\r\n" % (len(data), data) for data in frames)


def portions(data):
    decoder = _frames.Frames()
    decoder.feed(data)
    while (event := decoder.pop()) or decoder.is_unpacking:
        if event:
            yield event["columns"]


def rest(request):
    """Answer with the messages after the position of a request."""
    after = int(request.partition("seq%3D")[2][:1] or 0)
    records = [r for r in RECORDS if r[0] > after]
    return response(*([packed(records)] if records else []), encode(END), after=after)


class DamageTest(unittest.TestCase):
    def refuses(self, reason, data):
        with small_steps, self.assertRaisesRegex(Broken, reason):
            next(portions(data))

    def test_sizes_of_the_content(self):
        content = content_of(RECORDS)
        compressed = zstd.compress(content)
        for size in len(content) - 1, len(content) + 1:
            self.refuses("stated size", packed(RECORDS, size=size))
        for size in 36 * len(RECORDS) - 1, (32 << 20) + 1:
            self.refuses("can't have", packed(RECORDS, size=size))
        self.refuses("incomplete", packed(RECORDS, compressed=compressed[:-1]))
        self.refuses("stated size", packed(RECORDS, compressed=compressed * 2))
        self.refuses("Unable to decompress", packed(RECORDS, compressed=b"no zstd frame"))

    def test_a_bomb_is_not_unpacked(self):
        bomb = b"\x28\xb5\x2f\xfd\0\x38" + b"\2\0\x10\0" * 8192 + b"\1\0\0"  # 1 GiB of zeros
        tracemalloc.start()
        self.addCleanup(tracemalloc.stop)
        self.refuses("stated size", packed(RECORDS, compressed=bomb))
        self.assertLess(tracemalloc.get_traced_memory()[1], 1 << 20)

    def test_columns_of_the_last_message(self):
        records = [record(seq, payload=b"x") for seq in range(1, 5)]
        for reason, changed in (
            ("KeyError", {"topics": [7, 7, 7, 8]}),
            ("ends after", {"offsets": [144, 144, 144, 151]}),
            ("ends after", {"offsets": [144, 144, 144, (1 << 32) - 1]}),
            ("bodies are longer", {"offsets": [144] * 4, "lengths": [2, 2, 2, 3]}),
            ("longer than its body", {"lengths": [2, 2, 2, 0]}),
        ):
            self.refuses(reason, packed(records, content_of(records, **changed)))

    def test_body_of_the_last_message(self):
        records = [record(seq) for seq in range(1, 6)]
        for reason, body in (
            ("longer than its body", b"\5\1k\1v"),
            ("longer than its body", b"\x80"),
            ("too long", b"\x80\x80\x80\0"),
            ("headers of a message are malformed", b"\4\1k\2vv"),
            ("headers of a message are malformed", b"\4\3key"),
            ("IndexError", b"\4\2kk\x80"),
        ):
            self.refuses(reason, packed(records, content_of(records, [b"\4\1k\1v"] * 4 + [body])))

    def test_fuzz(self):
        """Any content is refused as a whole, or can be read completely."""
        chance, records = random.Random(1), RECORDS[3:5] + RECORDS[:1]
        for _ in range(2000):
            content = bytearray(content_of(records))
            content[chance.randrange(24 * len(records), len(content))] = chance.choice((0, 1, 2, 128, 255))
            found = portions(packed(records, bytes(content)))
            try:
                first = next(found)
            except Broken:
                continue
            self.assertEqual(len([m.headers for part in (first, *found) for m in part.messages()]), len(records))


class ReadTest(unittest.TestCase):
    def setUp(self):
        self.enterContext(small_steps)
        self.script = Script(self, itertools.repeat(rest))
        self.plain = Script(self, itertools.repeat(stream(batch(*RECORDS, position=END["position"]), END)))

    def read(self, script=None):
        return (script or self.script).client.subscribe("**", until_tip=True)

    def test_messages_and_positions_are_those_of_columns(self):
        got, want = ([(m, m.position, s.position.seq) for m in s] for s in (self.read(), self.read(self.plain)))
        self.assertEqual(got, want)
        self.assertEqual([m.payload for m, _, _ in got], [r[2] for r in RECORDS])
        self.assertIn("packed=zstd", self.script.sent("Accept")[0])

    def test_batches_are_portions(self):
        with mock.patch("chorale._packed._PORTION_BYTES", 6500):
            got = list(self.read().batches())
        self.assertEqual([b.seqs for b in got], [[1, 2], [3], [4, 5], [6], [9]])
        self.assertEqual([b.position.seq for b in got], [2, 3, 5, 6, 9])

    def test_no_timeout_while_a_batch_is_unpacked(self):
        s = self.read()  # the batch has arrived together with the first event
        self.assertEqual(s.next(timeout=0).seq, 1)

    def test_diff(self):
        appeared = b"\0\1\0\0\1\1\0"
        messages = [m for part in portions(packed(RECORDS, appeared=appeared)) for m in part.messages()]
        self.assertEqual(bytes(m.appeared for m in messages), appeared)

    @unittest.skipUnless(importlib.util.find_spec("pyarrow"), "needs pyarrow")
    def test_table(self):
        for portion_bytes, taken in itertools.product((1, 1 << 20), (0, 2)):
            with mock.patch("chorale._packed._PORTION_BYTES", portion_bytes):
                s = self.read()
                list(itertools.islice(s, taken))
                self.assertEqual(s.to_arrow(), self.read(self.plain).to_arrow().slice(taken))

    def test_damage_fails_over_before_the_first_message(self):
        damaged = packed(RECORDS, content_of(RECORDS, [b"\0wrong"] * 6 + [b"\1"]))
        script = Script(self, [response(damaged), response(packed(RECORDS), encode(END))])
        self.assertEqual(list(self.read(script)), list(self.read(self.plain)))

    def test_asyncio_continues_within_a_frame(self):
        async def read():
            async with aclosing(await self.script.aio.subscribe("**", until_tip=True)) as s:
                first = [await anext(s) for _ in range(4)]
                s._steps = None  # it connects again
                return first + [m async for m in s]

        self.assertEqual(asyncio.run(read()), list(self.read(self.plain)))
        self.assertIn("seq%3D4", self.script.requests[1])

    def test_a_slot_gets_one_portion_at_a_time_and_continues_after_it(self):
        source = SlotSource(self.script.client._cluster, ("**",), {})
        first, steps = chorale._io.run(source.open(chorale.first()))
        while not first.next:
            chorale._io.wait(next(steps))
        self.assertEqual((first.next.seq, first.next.next), (1, None))
        self.assertEqual(source._resume(first.next, 9)[0], [("position", position_at(POSITION, 1))])

    def test_signal_at_many_points(self):
        for point in itertools.count(step=7):
            s, got = self.read(), []
            batches = s.batches()
            with suppress(Alarm), Interruption(point) as interruption:
                for b in batches:
                    got += [b]
            self.assertEqual([seq for b in (*got, *batches) for seq in b.seqs], [r[0] for r in RECORDS], point)
            if not interruption.happened:
                break

    def test_a_python_without_zstd_does_not_ask(self):
        code = "import sys; sys.modules['_zstd'] = None; import chorale; print(chorale._frames.ACCEPT)"
        accept = subprocess.check_output([sys.executable, "-Bc", code], text=True)
        self.assertEqual(accept, "application/vnd.chorale.frames; layout=columns\n")
