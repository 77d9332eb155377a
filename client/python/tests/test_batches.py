"""Tests of batches, tables and the for loop, with scripted nodes."""

import asyncio
import copy
import dataclasses
import importlib.util
import itertools
import pickle
import struct
import time
import unittest
from contextlib import aclosing, suppress
from datetime import UTC, datetime
from unittest import mock

import chorale
from chorale import _frames
from chorale._io import Broken

from .interrupt import Alarm, Interruption
from .test_core import GAP, SILENCE, Script, answer, batch, encode, frames, record, rest, stream

END = {"event": "end", "seq": 9, "position": "p9"}
HEADERS = (b"k", b"1"), (b"\xff", b""), (b"k", bytes(300))
MIXED = (
    batch(record(1, payload=b"one"), record(2, payload=b"\xff"), position="p2"),
    batch(record(3, 8, headers=HEADERS), record(4), record(9, headers=HEADERS[:1]), names={8: "ü"}, position="p9"),
    END,
)


def decode(body):
    decoder = _frames.Frames()
    decoder.feed(encode(body))
    return decoder.pop()["columns"]


def rest_of_one_batch(request):
    if "position=p9" in request:
        return stream(END, after=9)
    return stream(batch(*map(record, (1, 5, 9)), position="p9"), END)


class Reading(unittest.TestCase):
    def read(self, *events, **options):
        self.script = Script(self, itertools.repeat(stream(*events)))
        return self.script.client.subscribe("**", until_tip=True, **options)


class ColumnsTest(Reading):
    def test_each_wrong_length_is_refused_with_its_batch(self):
        body = batch(record(1, payload=b"a"), record(2, headers=[(b"k", b"v")]), names={7: "a"})
        payload_sizes, header_counts = len(body) - 35, len(body) - 26
        self.assertEqual(decode(body).messages()[1].headers["k"], b"v")
        for at in *range(payload_sizes, payload_sizes + 8, 4), *range(header_counts, len(body) - 2, 4):
            for change in 1, -1, 1 << 31:
                wrong = bytearray(body)
                struct.pack_into("<I", wrong, at, (struct.unpack_from("<I", body, at)[0] + change) % (1 << 32))
                self.assertRaises(Broken, decode, bytes(wrong))
        for wrong in body[:-1], body + b"\0", batch(record(1)) + b"\0":
            self.assertRaises(Broken, decode, wrong)

    def test_wrong_lengths_that_cancel_out_are_refused_on_reading(self):
        body = batch(record(1, headers=[(b"k", b"v")]), record(2, headers=[(b"k", b"vv")]))
        swapped = body.replace(struct.pack("<4I", 1, 1, 2, 3), struct.pack("<4I", 1, 1, 3, 2))
        for m in decode(swapped).messages():
            self.assertRaises(chorale.ViolationError, getattr, m, "headers")

    def test_a_message_has_only_public_fields_and_copies_keep_its_position(self):
        m = list(self.read(*MIXED))[2]
        names = ["seq", "prev", "time", "topic", "headers", "payload", "appeared"]
        self.assertEqual(list(dataclasses.asdict(m)), names)
        for other in pickle.loads(pickle.dumps(m)), copy.copy(m), copy.deepcopy(m):
            self.assertEqual((other, other.position), (m, m.position))
        self.assertEqual((m.headers["k"], dict(m.headers.items())["\udcff"]), (bytes(300), b""))

    def test_moments_of_numpy_and_pandas(self):
        class Integer:
            def __index__(self):
                return 7

        class Timestamp(datetime):
            def astimezone(self, _=None):
                raise TypeError("it is naive")

        script = Script(self, itertools.repeat(stream()))
        script.client.subscribe("a", start=chorale.from_time(Timestamp(2026, 1, 5)), until=Integer())
        self.assertRegex(script.requests[0], "from=2026-01-0[45]T.*until=7")


class BatchTest(Reading):
    def test_columns_messages_and_positions(self):
        s = self.read(*MIXED)
        got = [(b.seqs, b.topics, b.payloads, len(b), b.position.seq, s.position.seq) for b in s.batches()]
        first = [1, 2], ["a", "a"], [b"one", b"\xff"], 2, 2, 0
        second = [3, 4, 9], ["ü", "a", "a"], [b""] * 3, 3, 9, 2
        self.assertEqual((got, s.position.seq), ([first, second], 9))
        self.assertEqual([m for b in self.read(*MIXED).batches() for m in b], list(self.read(*MIXED)))

    def test_messages_that_are_created_in_parts(self):
        def read(s):
            return [(m, m.position.seq, s.position.seq) for m in s]

        whole = read(self.read(*MIXED))
        for size in 1, 2:
            with mock.patch("chorale._subscription._CURSOR_MESSAGES", size):
                self.assertEqual(read(self.read(*MIXED)), whole)

    @mock.patch("chorale._subscription._CURSOR_MESSAGES", 2)
    def test_batches_and_single_messages_take_turns(self):
        events = [batch(*map(record, seqs), position=f"p{seqs[-1]}") for seqs in ((1, 2, 3, 4), (5,), (6, 7, 9))]
        for takes_batch in itertools.product((False, True), repeat=5):
            s, got, choices = self.read(*events, END), [], itertools.cycle(takes_batch)
            for m in s:
                got.append(m.seq)
                if next(choices) and (b := s.next_batch()):
                    self.assertEqual((s.position.seq, b.seqs), (m.seq, [m.seq for m in b]))
                    self.assertEqual((len(b.topics), len(b.payloads)), (len(b), len(b)))
                    got += b.seqs
            self.assertEqual(got, [1, 2, 3, 4, 5, 6, 7, 9])

    @mock.patch("chorale._subscription._CURSOR_MESSAGES", 2)
    def test_signal_at_every_point_of_a_for_loop(self):
        client = Script(self, itertools.repeat(rest_of_one_batch)).client
        for point in itertools.count():
            s, got = client.subscribe("**", until_tip=True), []
            messages = iter(s)
            with suppress(Alarm), Interruption(point) as interruption:
                for m in messages:
                    got += [m]
            self.assertEqual([m.seq for m in (*got, *messages)], [1, 5, 9], point)
            if not interruption.happened:
                break

    def test_signal_at_every_point(self):
        client = Script(self, itertools.repeat(rest)).client
        for point in itertools.count():
            s, got = client.subscribe("**", until_tip=True), []
            batches = s.batches()
            with suppress(Alarm), Interruption(point) as interruption:
                for b in batches:
                    got += [b]
            self.assertEqual([seq for b in (*got, *batches) for seq in b.seqs], [1, 5, 9], point)
            if not interruption.happened:
                break

    def test_asyncio_continues_after_a_cancellation(self):
        async def read():
            script = Script(self, [(stream(MIXED[0]), SILENCE), stream(batch(record(9), position="p9"), END, after=2)])
            async with aclosing(await script.aio.subscribe("**", until_tip=True)) as s:
                batches = s.batches()
                first = await anext(batches)
                with self.assertRaises(TimeoutError):
                    await asyncio.wait_for(anext(batches), 0.01)
                s._steps = None  # it connects again
                return [first.seqs] + [b.seqs async for b in batches]

        self.assertEqual(asyncio.run(read()), [[1, 2], [9]])


class LoopTest(Reading):
    def test_close_ends_a_run(self):
        for closes_client in False, True:
            s, got = self.read(batch(*map(record, range(1, 1000)), position="p999")), []
            for m in s:
                got.append(m.seq)
                self.assertEqual(s.position.seq, m.seq - 1)
                if m.seq == 500:
                    (self.script.client if closes_client else s).close()
            self.assertEqual((got, s.position.seq), (list(range(1, 501)), 500))

    def test_the_same_iterator_continues_after_an_exception(self):
        def on_expired(_):
            if not calls:
                calls.append(1)
                raise KeyError

        calls, messages = [], iter(self.read(GAP, batch(record(9), position="p9"), END, on_expired=on_expired))
        self.assertRaises(KeyError, next, messages)
        self.assertEqual([m.seq for m in messages], [9])

    def test_a_slow_loop_reports_on_time(self):
        opened = {
            "event": "opened",
            "cluster_id": "c",
            "filters": ["**"],
            "after_seq": 0,
            "until_seq": 9,
            "position": "p0",
        }
        opened |= {"subscription_id": "s", "report_every_seconds": 25}
        response = frames(opened, batch(*map(record, range(1, 10)), position="p9")), SILENCE
        script = Script(self, [response, answer({"report_every_seconds": 3600})])

        now = time.monotonic()
        self.enterContext(mock.patch("time.monotonic", lambda: now))
        self.enterContext(mock.patch("chorale._handled._WAIT_SECONDS", 600))
        for m in script.client.subscribe("**"):
            now += 10
            if m.seq == 9:
                break
        self.assertIn("/handled/s?seq=3 ", script.requests[1])


@unittest.skipUnless(importlib.util.find_spec("pyarrow"), "needs pyarrow")
class ArrowTest(Reading):
    def rows(self, messages):
        def row(m):
            headers = [{"key": key.replace("\udcff", r"\xff"), "value": value} for key, value in m.headers]
            return {"seq": m.seq, "prev": m.prev, "topic": m.topic, "headers": headers, "payload": m.payload}

        return [row(m) for m in messages]

    def check(self, table, messages):
        table.validate(full=True)
        self.assertEqual(table.drop_columns("time").to_pylist(), self.rows(messages))
        self.assertEqual(table["time"].to_pylist(), [m.time for m in messages])
        self.assertEqual(table["time"].type.unit, "us")  # with pandas, nanoseconds would pass the last check

    def test_table_has_the_remaining_messages(self):
        messages = list(self.read(*MIXED))
        self.assertEqual(messages[0].time, datetime(2026, 1, 1, 0, 0, 0, 123456, UTC))
        for chunk_bytes, taken in itertools.product((1, 1 << 20), range(6)):
            s = self.read(*MIXED)
            list(itertools.islice(s, taken))
            with mock.patch("chorale._arrow._CHUNK_BYTES", chunk_bytes):
                self.check(s.to_arrow(), messages[taken:])
            self.assertEqual(s.position.seq, 9)

        for b in self.read(*MIXED).batches():
            self.check(b.to_arrow(), list(b))

    def test_asyncio_and_diff(self):
        async def read():
            script = Script(self, [stream(batch(record(1), record(9), position="p9", flags=2, appeared=b"\0\1"), END)])
            return await (await script.aio.diff("**", since=0)).to_arrow()

        self.assertEqual(asyncio.run(read())["appeared"].to_pylist(), [False, True])

    def test_no_partial_table_and_no_skipped_message(self):
        s = self.read(MIXED[0], GAP, MIXED[1], END, on_expired=lambda _: s.close())
        self.assertRaises(chorale.ClosedError, s.to_arrow)
        self.assertEqual(s.position.seq, 0)

        s = self.read(MIXED[0], GAP, MIXED[1], END, on_expired=lambda _: 1 / 0)
        self.assertRaises(ZeroDivisionError, s.to_arrow)
        self.assertRaises(chorale.ClosedError, s.to_arrow)
        self.assertEqual(s.position.seq, 0)

        self.assertRaisesRegex(chorale.InvalidError, "no end", self.script.client.subscribe("**").to_arrow)
