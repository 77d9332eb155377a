"""Tests with scripted nodes. Run them with: python3 -m unittest"""

import asyncio
import gc
import gzip
import itertools
import json
import math
import os
import pathlib
import pickle
import random
import re
import socket
import struct
import threading
import time
import unittest
import zlib
from datetime import UTC, date, datetime
from contextlib import suppress
from unittest import mock

import chorale
import chorale.aio
from chorale import Gap, Message, _frames, _http
from chorale._io import Broken
from chorale._subscribe import _read_request
from chorale._types import position_at

from .interrupt import Alarm, Interruption

PLAIN = dict(token="", tls_ca="", tls_cert="", tls_key="")
PATIENT = dict(PLAIN, connect_timeout=600, stall_timeout=600, fixed=True)
SILENCE = None  # as a response: keep the connection open until the client closes it


def answer(*lines, status=200, complete=True):
    out = b"HTTP/1.1 %d X\r\nTransfer-Encoding: chunked\r\nConnection: close\r\n\r\n" % status
    for line in (json.dumps(line).encode() + b"\n" for line in lines):
        out += b"%x\r\n%s\r\n" % (len(line), line)
    return out + b"0\r\n\r\n" * complete


def error(status, code, **fields):
    return answer(dict(code=code, message=code, **fields), status=status)


def stored(seq, count=1, **fields):
    return answer(dict(outcomes=[dict(count=count, seq=seq, **fields)]))


def refused(code, **fields):
    """A refusal that has used up a number."""
    return answer(dict(outcomes=[dict(count=1, code=code, message=code, **fields)]), status=207)


def frame(kind, body, length=None):
    head = struct.pack("<III", len(body) if length is None else length, kind, zlib.crc32(body))
    return head + struct.pack("<I", zlib.crc32(head)) + body


def record(seq, topic=7, payload=b"", headers=()):
    return seq, topic, payload, headers


def batch(*records, position="", names={7: "a"}, flags=0, appeared=b""):
    """Return the body of a batch's frame."""

    def column(kind, values):
        return b"".join(struct.pack("<" + kind, value) for value in values)

    text = "".join(name + "\n" for name in names.values()).encode()
    body = struct.pack("<5I", flags, len(records), len(position), len(names), len(text))
    body += position.encode() + column("I", names) + text + appeared

    seqs, topics, payloads, headers = zip(*records) if records else [()] * 4
    body += column("Q", seqs) + bytes(8 * len(seqs)) + column("q", [1767225600_123456789] * len(seqs))
    body += column("I", topics) + column("I", map(len, payloads)) + b"".join(payloads)
    if fields := [field for pairs in headers for pair in pairs for field in pair]:
        body += column("I", map(len, headers)) + column("I", (sum(len(k + v) for k, v in pairs) for pairs in headers))
        body += column("I", map(len, fields)) + b"".join(fields)
    return body


def encode(event):
    """Return the frame of an event. A message becomes a batch of its own, and bytes are the body of a batch."""
    if isinstance(event, bytes):
        return frame(3, event)
    if event["event"] == "message":
        return frame(3, batch(record(event["seq"]), position=event["position"]))
    return frame(1, json.dumps(event).encode())


def frames(*events):
    """Return a response that stays incomplete."""
    head = b"HTTP/1.1 200 X\r\nContent-Type: application/vnd.chorale.frames\r\nTransfer-Encoding: chunked\r\n"
    chunks = (b"%x\r\n%s\r\n" % (len(data), data) for data in map(encode, events))
    return head + b"Connection: close\r\n\r\n" + b"".join(chunks)


def stream(*events, after=0):
    opened = dict(event="opened", cluster_id="c", filters=["**"], after_seq=after, until_seq=9)
    return frames(opened | dict(position=f"p{after}"), *events)


def message(seq):
    fields = dict(prev=0, topic="a", time="2026-01-01T00:00:00.123456789Z", payload="")
    return dict(event="message", seq=seq, position=f"p{seq}", **fields)


GAP = dict(event="expired", topic="a", after=0, last=3)
POSITION = position_at("chorale1:cluster=c", 0)  # for groups, whose members parse it


class Script:
    """Two nodes that answer each request with the next response, and then close the connection.

    A response can be a function of the request. A tuple or a generator has several parts.
    """

    def __init__(self, test, responses, prefix="", **options):
        self.responses, self.requests = iter(responses), []
        self.refused = False
        self.asked, self.hung_up = threading.Semaphore(0), threading.Semaphore(0)
        servers = [test.enterContext(socket.create_server(("127.0.0.1", 0))) for _ in range(2)]
        for server in servers:
            test.addCleanup(server.shutdown, socket.SHUT_RDWR)
            threading.Thread(target=self.accept, args=[server], daemon=True).start()
        addresses = [(prefix or "%s:%d") % server.getsockname() for server in servers]
        self.client = test.enterContext(chorale.dial(*addresses, **PATIENT | options))
        self.aio = chorale.aio.dial(*addresses, **PATIENT | options)

    def accept(self, server):
        with suppress(OSError):
            while connection := server.accept()[0]:
                threading.Thread(target=self.serve, args=[connection], daemon=True).start()

    def serve(self, connection):
        with connection, suppress(OSError):
            if not (request := connection.recv(1 << 16).decode("latin-1")):
                return
            if self.refused and "members_only" in request:  # the ping before a failover
                return connection.sendall(answer({}))
            self.requests.append(request)
            response = next(self.responses)
            self.asked.release()
            response = response(request) if callable(response) else response
            self.refused |= isinstance(response, bytes) and response.startswith(b"HTTP/1.1 5")
            for part in [response] if response is SILENCE or isinstance(response, bytes) else response:
                connection.recv(1) if part is SILENCE else connection.sendall(part)
        self.hung_up.release()

    def sent(self, header):
        return [m[1] for r in self.requests if (m := re.search(header + r": (.+)\r", r))]


class DeliveryTest(unittest.TestCase):
    def test_publisher(self):
        claimed = chorale.Header("claimed-publisher", b"token:1:boss")
        real = chorale.Header("chorale-publisher", b"token:7:shop")
        for headers, want in ((), None), ((claimed,), None), ((claimed, real), "token:7:shop"):
            self.assertEqual(chorale.Delivery(1, 0, None, "a", headers, b"").publisher, want)


class FramesTest(unittest.TestCase):
    def decode(self, data):
        decoder = _frames.Frames()
        decoder.feed(data)
        return list(iter(decoder.pop, None))

    def test_fields(self):
        headers = (b"k", b"v"), (b"\xff", bytes(130))
        records = record(3, payload=b"plain"), record(4, topic=8, payload=b"payload", headers=headers)
        (event,) = self.decode(encode(batch(*records, names={7: "a", 8: "ü"}, flags=2, appeared=b"\0\1")))

        moment = datetime(2026, 1, 1, 0, 0, 0, 123456, UTC)
        first = chorale.Delivery(3, 0, moment, "a", (), b"plain")
        second = chorale.Delivery(4, 0, moment, "ü", (("k", b"v"), ("\udcff", bytes(130))), b"payload")
        messages = event["columns"].messages()
        self.assertEqual(messages, [first, second])
        self.assertEqual([m.appeared for m in messages], [False, True])

        decoded = messages[0]
        self.assertEqual((pickle.loads(pickle.dumps(decoded)), hash(decoded)), (first, hash(first)))
        self.assertRaises(AttributeError, setattr, decoded, "time", moment)

    def test_names_last_until_a_reset(self):
        named, unnamed = encode(batch(record(1))), encode(batch(record(2), names={}))
        self.assertEqual(self.decode(named + unnamed)[1]["columns"].topics[0], "a")
        self.assertRaises(Broken, self.decode, named + encode(batch(record(2), names={}, flags=1)))

    def test_each_cut_and_each_flipped_bit(self):
        whole = encode(batch(record(1), record(2), position="p2"))
        for length in range(len(whole)):
            self.assertEqual(self.decode(whole[:length]), [])
        for bit in range(8 * len(whole)):
            damaged = bytearray(whole)
            damaged[bit // 8] ^= 1 << bit % 8
            self.assertRaises(Broken, self.decode, damaged)

    def test_malformed_frames(self):
        for data in (
            frame(5, b"{}"),
            frame(4, b"{}"),
            frame(1, b"[]"),
            frame(3, b""),
            frame(3, b"", 1 << 26),
            encode(batch()),
        ):
            self.assertRaises(Broken, self.decode, data)

    def test_errors_name_their_cause(self):
        self.assertEqual(self.decode(frame(1, b"", 32 << 20)), [])
        self.assertRaisesRegex(Broken, "33554433 bytes.*32 MiB", self.decode, frame(1, b"", (32 << 20) + 1))
        for bit in range(2, 32):
            self.assertRaisesRegex(Broken, "unknown flags", self.decode, encode(batch(record(1), flags=1 << bit)))

    def test_fuzz(self):
        """Any body with a right checksum is decoded, or refused."""
        chance = random.Random(1)
        valid = batch(record(1), record(2, headers=[(b"k", b"v")]), position="p2", flags=2, appeared=b"\0\1")
        for _ in range(5000):
            body = bytearray(valid)
            for _ in range(chance.randint(1, 3)):
                body[chance.randrange(len(body))] = chance.choice((0, 255, chance.randrange(256)))
            with suppress(Broken, chorale.ViolationError):
                for m in self.decode(frame(3, bytes(body)))[0]["columns"].messages():
                    self.assertIsInstance(m.headers, chorale.Headers)


class EntityTest(unittest.TestCase):
    def test_append_repeats_its_number_and_keeps_its_producer(self):
        conflict = refused("CONDITION_FAILED", index=0, last_seq=8)
        script = Script(self, [b"", stored(7, duplicate=True), conflict, stored(9)])
        self.assertEqual(script.client.append("a", 0, "x", "y"), 8)
        self.assertRaises(chorale.ConditionError, script.client.append, "a", 0, "z")
        self.assertEqual(script.client.append("a", 8, "z"), 9)
        self.assertEqual(script.sent("Chorale-Number"), ["1", "1", "2", "3"])
        self.assertEqual(len(set(script.sent("Chorale-Producer"))), 1)

    def test_removal_between_pages(self):
        def page(seq, prev, more):
            return answer(dict(messages=[message(seq) | dict(prev=prev)], version=seq, more=more))

        for rest in [error(404, "NO_MESSAGE"), page(5, 0, False)], [page(5, 3, False)]:
            entity = Script(self, [page(1, 0, True), *rest]).client.load("a", allow_gaps=True)
            self.assertEqual([m.seq for m in entity.messages], [5])

        script = Script(self, [page(1, 0, True), error(416, "EXPIRED", topic="a", after=1, last=3)])
        self.assertRaisesRegex(chorale.ExpiredError, "allow_gaps=True", script.client.load, "a")


class FirstStepsTest(unittest.TestCase):
    def test_version_is_that_of_the_package(self):
        text = (pathlib.Path(__file__).parent.parent / "pyproject.toml").read_text()
        self.assertIn(f'\nversion = "{chorale.__version__}"\n', text)

    def test_headers_by_key(self):
        pairs = [dict(key=k, value=v) for k, v in (("a", "1"), ("b", "2"), ("a", "3"))]
        headers = Script(self, [answer(message(1) | dict(headers=pairs))]).client.get("a").headers
        self.assertEqual((headers["a"], headers.get("b"), headers.get("c")), (b"3", b"2", None))
        self.assertEqual(("a" in headers, "c" in headers, headers[0]), (True, False, ("a", b"1")))
        self.assertRaises(KeyError, lambda: headers["c"])

    def test_publish_without_a_publisher(self):
        script = Script(self, [stored(seq) for seq in (1, 2, 3)])
        self.assertEqual(script.client.publish("a", "", headers={"k": "v"}).seq, 1)
        self.assertEqual(script.client.publish(Message("a", "x")).seq, 2)
        self.assertEqual(asyncio.run(script.aio.publish("a", b"x")).seq, 3)
        self.assertEqual(script.sent("Chorale-Number"), ["1", "2", "1"])
        self.assertRaises(chorale.InvalidError, script.client.publish, "a")
        self.assertRaises(chorale.InvalidError, script.client.publish, Message("a"), "x")

    def test_addresses_of_the_command(self):
        with mock.patch.dict(os.environ, CHORALE_ADDR="n1:7070, [::1]:7080"):
            nodes = chorale.dial(**PLAIN)._cluster.nodes.all
        self.assertEqual([n.address for n in nodes], ["n1:7071", "[::1]:7081"])
        with socket.socket() as refusing:
            refusing.bind(("127.0.0.1", 0))
            address = f"127.0.0.1:{refusing.getsockname()[1] - 1}"
            with mock.patch.dict(os.environ, CHORALE_ADDR=address):
                with self.assertRaisesRegex(chorale.UnavailableError, "CHORALE_ADDR"):
                    chorale.dial(connect_timeout=0, **PLAIN).get("a")


class SubscriptionTest(unittest.TestCase):
    def test_each_option_reaches_the_node(self):
        def target(**options):
            script = Script(self, [stream(), stream()])
            script.client.subscribe("a", **options).close()
            asyncio.run(script.aio.subscribe("a", **options)).close()
            blocking, aio = (request.split()[1] for request in script.requests)
            self.assertEqual(blocking, aio)
            return blocking

        plain = target()
        examples = dict(until=1, add_filters=["b"], on_expired=print, on_live=print)
        for key, kind in chorale.SubscribeOptions.__annotations__.items():
            if key not in ("on_replaced", "on_deleted", "on_warning"):  # the node always sends their events
                self.assertNotEqual(target(**{key: examples.get(key) or kind(1)}), plain, key)

    def test_unknown_options(self):
        client = Script(self, []).client
        self.assertRaisesRegex(TypeError, "backward", client.subscribe, "a", backward=True)
        self.assertRaisesRegex(TypeError, "on_live", client.backward, "a", on_live=print)
        self.assertRaisesRegex(TypeError, "'compress': use since, ", client.diff, "a", since=1, compress=True)
        self.assertRaisesRegex(TypeError, "'resume': use start, ", client.subscribe, "a", resume="")

    def test_time_of_wrong_type(self):
        for wrong in 1.5, 7, date(2026, 1, 1), "2026-01-01", None:
            self.assertRaisesRegex(chorale.InvalidError, "pass a datetime", chorale.from_time, wrong)

    def test_start_of_wrong_type(self):
        client = Script(self, []).client
        self.assertRaisesRegex(chorale.InvalidError, "start has type int: ", client.subscribe, "a", start=1)

    def read(self, *responses, **options):
        self.script = Script(self, responses)
        return self.script.client.subscribe("**", until_tip=True, **options)

    def test_violations(self):
        one = message(1)
        for name, responses in {
            "repeated": [stream(one, one)] * 2,
            "repeated in a batch": [stream(one, batch(record(1), record(2), position="p2"))] * 2,
            "repeated after a resume": [stream(one), stream(one, after=1), stream(message(9), after=1)],
            "resumed too late": [stream(one), stream(after=2)],
            "ended early": [stream(one, dict(event="end", seq=1))] * 2,
        }.items():
            with self.subTest(name):
                s = self.read(*responses)
                self.assertEqual(next(s).seq, 1)
                self.assertRaises(chorale.ViolationError, next, s)
                self.assertEqual(s.position.seq, 1)

    def test_message_outside_a_batch(self):
        data = frame(1, json.dumps(message(5)).encode())
        s = self.read(stream(message(1)) + b"%x\r\n%s\r\n" % (len(data), data), stream(message(9), after=1))
        self.assertEqual(next(s).seq, 1)
        self.assertRaisesRegex(chorale.ViolationError, "seq 5", next, s)
        self.assertEqual(s.position.seq, 1)

    def test_wrong_content_type_is_named(self):
        page = answer({}).replace(b"\r\n", b"\r\nContent-Type: text/html\r\n", 1)
        waits = []
        Script(self, [page, stream()], on_wait=waits.append).client.subscribe("**").close()
        self.assertIn("Content-Type text/html", str(waits[0].error))

    def test_a_wait_prefers_an_answer(self):
        """One node knows the reason, and the other one drops its connections. Then both do."""
        waits = []
        Script(self, [error(503, "NO_LEADER"), b"", b"", stream()], on_wait=waits.append).client.subscribe("**").close()
        self.assertEqual(["NO_LEADER" in str(wait.error) for wait in waits], [True, True, False])

    def test_stale_subscription_moves_to_a_leader(self):
        idle = dict(event="progress", seq=0, tip_seq=0, position="p0", stale=True)
        status = answer(dict(cluster_id="c", not_ready=""))
        script = Script(self, [(stream(idle), SILENCE), status, (stream(message(1)), SILENCE)])
        s = script.client.subscribe("**", allow_stale=True)
        self.assertEqual((s.next(timeout=120).seq, s.stale), (1, False))
        first, asked, second = script.sent("Host")
        self.assertTrue(first != asked == second)

    def test_stale_subscription_stays_without_a_leader(self):
        idle = dict(event="progress", seq=0, tip_seq=0, position="p0", stale=True)
        whole, start = stream(idle, message(1)), stream(idle)
        asked = threading.Event()

        def parts():
            yield start
            asked.wait()
            yield whole[len(start) :]

        def status(_):
            asked.set()
            return answer(dict(cluster_id="c", not_ready="no leader"))

        script = Script(self, [parts(), status])
        s = script.client.subscribe("**", allow_stale=True)
        self.assertEqual((s.next(timeout=120).seq, s.stale, len(script.requests)), (1, True, 2))

    def test_connection_ends_within_a_message(self):
        s = self.read(stream(message(1), message(9))[:-9], stream(message(9), after=1))
        self.assertEqual([m.seq for m in s], [1, 9])
        self.assertEqual(len(set(self.script.sent("Host"))), 2)
        self.assertRegex(self.script.requests[1], "position=p1&.*until=9&extend=true")

    def test_backward_continues_on_another_node(self):
        def part(until, *events):
            opened = dict(event="opened", cluster_id="c", filters=["**"], epoch=7, position="")
            return frames(opened | dict(after_seq=2, until_seq=until), *events)

        nine, four = (message(seq) | dict(position="") for seq in (9, 4))
        script = Script(self, [part(9, nine), part(8, four, dict(event="end", seq=2))])
        self.assertEqual([m.seq for m in script.client.backward("**", start=chorale.last(2))], [9, 4])
        self.assertRegex(script.requests[1], "cluster=c&epoch=7&after=2&backward=true&until=8 ")
        script = Script(self, [part(9, nine, nine)] * 2)
        self.assertRaises(chorale.ViolationError, list, script.client.backward("**"))

    def test_proxy_hides_a_broken_stream(self):
        cut = stream(message(1)) + b'2\r\n{"\r\n0\r\n\r\n'
        self.assertEqual([m.seq for m in self.read(cut, answer(), rest, rest)], [1, 5, 9])

    def test_page_of_a_proxy_is_no_stream(self):
        page = (answer(dict(event="opened"), complete=False), SILENCE)
        self.assertEqual([m.seq for m in self.read(page, rest)], [1, 5, 9])

    def test_position_within_a_batch(self):
        s = self.read(rest)
        seqs = [(m.seq, m.position.seq, s.position.seq) for m in s]
        self.assertEqual((seqs, s.position.seq), ([(1, 1, 0), (5, 5, 1), (9, 9, 5)], 9))

    def test_close_within_a_batch(self):
        for close in lambda: s.close(), lambda: self.script.client.close():
            s = self.read(rest)
            next(s)
            close()
            self.assertEqual((list(s), s.position.seq), ([], 1))

    def test_report_within_a_batch(self):
        opened = dict(event="opened", cluster_id="c", filters=["**"], after_seq=0, until_seq=9, position="p0")
        opened |= dict(subscription_id="s", report_every_seconds=3600)
        messages = batch(record(1), record(5), record(9), position="p9")
        s = self.read((frames(opened, messages), SILENCE), answer(dict(report_every_seconds=3600)))
        self.assertEqual([next(s).seq, next(s).seq, len(self.script.requests)], [1, 5, 1])

        with mock.patch("time.monotonic", lambda now=time.monotonic: now() + 3600):
            with mock.patch("chorale._handled._WAIT_SECONDS", 600):
                self.assertEqual(next(s).seq, 9)
        self.assertIn("/handled/s?seq=5 ", self.script.requests[1])

    def test_revoked(self):
        revoked = dict(event="error", code="X", message="revoked")
        self.assertRaises(chorale.DeniedError, next, self.read(stream(revoked), error(401, "X")))

    def test_lost_file(self):
        s = self.read(stream(message(1), dict(event="error", code="FILE_LOST", message="restore a backup")))
        self.assertEqual(next(s).seq, 1)
        self.assertRaisesRegex(chorale.RefusedError, "restore a backup", next, s)

    def test_proxy_without_nodes(self):
        pages = [b"HTTP/1.1 %d X\r\n\r\nno backend" % status for status in (404, 302, 307)]
        s = self.read(stream(message(1)), *pages, stream(message(2), after=1), error(404, "NOT_FOUND"))
        self.assertEqual([next(s).seq, next(s).seq], [1, 2])
        self.assertRaises(chorale.RefusedError, next, s)

    def test_gap_is_reported_once(self):
        gaps = []
        s = self.read(stream(GAP), stream(GAP, message(9)), on_expired=gaps.append)
        self.assertEqual(([m.seq for m in s], gaps), ([9], [Gap("a", 0, 3)]))

    def test_kept_exception_keeps_no_later_messages(self):
        def on_expired(gap):
            try:
                raise KeyError
            except KeyError as error:
                errors.append(error)

        errors, before = [], count_deliveries()
        events = GAP, *map(message, range(4, 500))
        subscription = Script(self, [(stream(*events), SILENCE)]).client.subscribe("**", on_expired=on_expired)
        while next(subscription).seq < 499:
            pass
        self.assertEqual(len(errors), 1)
        self.assertLess(count_deliveries() - before, 100)

    def test_gap_without_callback(self):
        end = dict(GAP, event="error", code="EXPIRED")
        s = self.read(stream(message(1), end), stream(end, after=1))
        self.assertEqual(next(s).seq, 1)
        for _ in range(2):
            with self.assertRaises(chorale.ExpiredError) as caught:
                next(s)
            self.assertEqual((caught.exception.gap, s.position.seq), (Gap("a", 0, 3), 1))
        self.assertNotIn("allow_gaps", self.script.requests[0])

    def test_signal_at_every_point(self):
        client = Script(self, itertools.repeat(rest)).client
        for point in itertools.count():
            s, got = client.subscribe("**", until_tip=True), []
            s._steps = None  # so that connecting is interrupted, too
            interruption, raised = Interruption(point), False
            try:
                with interruption:
                    for m in s:
                        got.append(m.seq)
            except Alarm:
                raised = True
            self.assertEqual(got + [m.seq for m in s], [1, 5, 9], point)
            self.assertEqual(raised, interruption.happened, point)
            if not raised:
                break
        self.assertGreater(point, 100)

    def test_timeouts_keep_the_connection(self):
        s = self.read(stream(), (stream(message(1)), SILENCE))
        while True:
            with suppress(TimeoutError):
                self.assertEqual(s.next(timeout=0).seq, 1)
                break
        self.assertRaises(TimeoutError, s.next, 0.01)
        self.assertEqual(len(self.script.requests), 2)

    def test_break_closes_the_connection(self):
        script = Script(self, [(stream(message(1)), SILENCE)] * 2)
        for _ in script.client.subscribe("**"):
            break
        self.assertTrue(script.hung_up.acquire(timeout=600))

        async def read():
            async for _ in await script.aio.subscribe("**"):
                break

        asyncio.run(read())
        self.assertTrue(script.hung_up.acquire(timeout=600))

    def test_outage_is_one_wait(self):
        waits = []
        script = Script(self, [stream(), b"", b"", b"", stream(message(9))], on_wait=waits.append)
        next(script.client.subscribe("**"))

        self.assertEqual([(w.reason, type(w.error)) for w in waits], [("outage", chorale.UnavailableError)] * 4)
        self.assertEqual(waits, sorted(waits, key=lambda w: w.duration))

    def test_arguments_of_the_wrong_type(self):
        with chorale.dial("localhost:1", **PLAIN) as client:
            for start in "chorale1:", 7:
                with self.assertRaisesRegex(chorale.InvalidError, "chorale.resume"):
                    client.subscribe("a", start=start)
            self.assertRaises(chorale.InvalidError, client.subscribe, ["a"])
            self.assertRaises(chorale.InvalidError, client.subscribe, "a", on_expired=asyncio.sleep)
            self.assertRaises(chorale.InvalidError, client.topics, ["a"])
            self.assertRaises(chorale.InvalidError, client.get, None)
            self.assertRaises(chorale.InvalidError, chorale.resume, b"chorale1:")
            one_pair = Message("a", headers=("id", "42"))  # not the pairs (i, d) and (4, 2)
            for m in "a", Message("a", 7), Message("\udcff"), Message(b"a"), one_pair:
                self.assertRaises(chorale.InvalidError, client.publisher().publish, m)
        for value in "5", -1, math.nan:
            self.assertRaises(chorale.InvalidError, chorale.dial, **PLAIN, stall_timeout=value)

    def test_endless_timeouts(self):
        script = Script(self, [rest], stall_timeout=math.inf, give_up_after=None)
        self.assertEqual([m.seq for m in script.client.subscribe("**", until_tip=True)], [1, 5, 9])

    def test_read_right_after_a_cancellation(self):
        """The canceled task ends while the next read waits, and must not remove its callback."""
        script = Script(self, [(stream(), SILENCE)])

        async def read():
            s, loop = await script.aio.subscribe("**"), asyncio.get_running_loop()
            canceled = asyncio.create_task(s.next())
            for _ in range(10):
                await asyncio.sleep(0)
            canceled.cancel()
            (connection,) = s._source.scope.sockets()
            registered = []

            def look(_):
                registered.append(loop.remove_reader(connection.fileno()))
                s.close()
                loop.call_soon(task.cancel)

            task = asyncio.current_task()
            canceled.add_done_callback(look)
            with suppress(asyncio.CancelledError):
                await s.next()
            return registered

        self.assertEqual(asyncio.run(read()), [True])

    def test_resume_sends_the_filters_once(self):
        script = Script(self, [rest])
        saved = str(chorale.Position("c", 0, ("a/**",), "chorale1:cluster=c&seq=0"))
        script.client.subscribe(start=chorale.resume(saved))
        self.assertEqual(re.findall(r"filter(?:=|%3D)[^&]*", script.requests[0]), ["filter=a/**"])

    def test_position_does_not_turn_a_get_into_a_post(self):
        most = [("filter", "a" * (1024 - len("filter=")))] * 40
        longest = ("position", "&" * 1024)  # that a node sends
        self.assertIsNone(_read_request([*most, longest, ("name", "?" * 255)]).body)
        self.assertEqual(_read_request([*most, ("add_filter", "a")]).target, "read")
        self.assertEqual(_read_request([("position", "a" * 60_000)]).target, "read")

    def test_empty_positions(self):
        zero = "chorale1:cluster=&seq=0"
        for text in "", f"{zero}&sum={chorale._types._crc32c(zero)}":
            self.assertRaises(chorale.InvalidError, chorale.resume, text)

    @unittest.skipUnless("TEST_POSITION" in os.environ, "needs go test ./client/interop")
    def test_position_of_the_go_client(self):
        text = os.environ["TEST_POSITION"]
        self.assertEqual(str(chorale.Position.parse(text)), text)
        self.assertRaises(chorale.InvalidError, chorale.resume, text.replace("seq=", "seq=1"))


def rest(request):
    """Answer with the messages after the request's position."""
    after = int((re.search(r"position=p(\d)", request) or "00")[1])
    end = dict(event="end", seq=9, position="p9")
    records = [record(seq) for seq in (1, 5, 9) if seq > after]
    batches = [batch(*records, position="p9")] if records else []
    return stream(*batches, end, after=after)


def count_deliveries():
    gc.collect()
    return sum(isinstance(o, chorale.Delivery) for o in gc.get_objects())


class ConsumerTest(unittest.TestCase):
    def consume(self, use_asyncio, events, handle, **options):
        """Run a member whose only slot has these events, until the handler returns True."""
        leased = dict(event="leased", slot=0, slots=1, key_levels=0, lease=1, filters=["**"], seq=0, position=POSITION)

        def respond(request):
            if "/join/" in request:
                return frames(dict(event="joined", cluster_id="c"), leased), SILENCE
            return (stream(*events), SILENCE) if "/messages" in request else answer({})

        def handler(m):
            if handle(m):
                consumer.stop()

        async def async_handler(m):
            handler(m)

        script = Script(self, itertools.repeat(respond))
        consumer = (script.aio if use_asyncio else script.client).consumer("g", "**", **options)
        asyncio.run(consumer.run(async_handler)) if use_asyncio else consumer.run(handler)

    def test_gap_comes_before_its_batch(self):
        for use_asyncio, size in itertools.product((False, True), (1, 3)):
            seqs, calls = range(4, 4 + size), []
            events = GAP, batch(*map(record, seqs), position=POSITION)
            self.consume(
                use_asyncio, events, lambda m: calls.append(m.seq) or m.seq == seqs[-1], on_expired=calls.append
            )
            self.assertEqual(calls, [Gap("a", 0, 3), *seqs])

    def test_kept_exception_keeps_no_later_messages(self):
        """A traceback keeps the client's stack frames, and so the event at which it was raised."""

        def handle(m):
            if (m.seq, m.attempt) == (2, 1):
                raise TimeoutError
            if m.seq == 500:
                counts.append(count_deliveries())
            return m.seq == 500

        for use_asyncio in False, True:
            errors, counts, before = [], [], count_deliveries()
            events = [batch(*map(record, range(seq, seq + 10)), position=POSITION) for seq in range(1, 500, 10)]
            self.consume(use_asyncio, events, handle, on_failure=lambda _, error: errors.append(error))
            self.assertLess(counts[0] - before, 100)


class ConnectionTest(unittest.TestCase):
    def test_secrets_are_protected(self):
        for address, token in (
            ("n1:7071", "secret"),
            ("localhost:7071", "secret\r\nX: y"),
            ("http://me:secret@n1", ""),
            ("http://me:secret@n1:99999", ""),
        ):
            with self.assertRaises(chorale.InvalidError) as caught:
                chorale.dial(address, **dict(PLAIN, token=token))
            self.assertNotIn("secret", str(caught.exception))

    def test_proxy_with_password_and_prefix(self):
        script = Script(self, [answer({})], "http://me:p%%40@%s:%d/chorale/", token="t")
        script.client.status()
        self.assertRegex(script.requests[0], "^GET /chorale/v1/status ")
        self.assertEqual(script.sent("Authorization"), ["Basic bWU6cEA="])
        self.assertEqual(script.sent("Cookie"), ["chorale_token=t"])

    def test_error_page_of_a_proxy(self):
        page = b"<html><head><title>414</title></head><body><h1>URI Too Large</h1></body></html>"
        head = b"HTTP/1.1 %d X\r\n\r\n"
        client = Script(self, [head % 414 + page, head % 401 + page]).client
        self.assertRaisesRegex(chorale.RefusedError, "^HTTP 414: URI Too Large$", client.status)
        self.assertRaisesRegex(chorale.DeniedError, "user:password@", client.status)

    def test_failed_attempts_leave_no_sockets(self):
        self.addCleanup(gc.enable)
        gc.disable()  # a quiet program may not collect for a long time
        failures = [error(503, "UNAVAILABLE", retry=True), b"HTTP/1.1 200"] * 2
        client = Script(self, [*failures, stored(1)]).client
        client.publisher().publish(Message("a", b""))
        self.assertEqual(client._cluster.scope.sockets(), [])

    def test_system_roots(self):
        self.assertTrue(chorale.dial("n1:1", **dict(PLAIN, tls_ca="system"))._cluster.nodes.all[0].tls)

    def test_truncated_response(self):
        parser = _http.Parser()
        parser.feed(b"HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\n{}\n")
        self.assertRaises(Broken, parser.feed, b"")

    def test_chunks_are_passed_on_as_they_arrive(self):
        response = answer("first", "second")
        for cut in range(1, len(response)):
            parser = _http.Parser()
            parser.feed(response[:cut])
            self.assertEqual((bool(parser.lines), parser.done), (b'"first"\n' in response[:cut], False))
            parser.feed(response[cut:])
            self.assertEqual((parser.lines, parser.done), ([b'"first"', b'"second"'], True))

    def test_compressed_response(self):
        head, body = b"HTTP/1.1 200 OK\r\nContent-Encoding: gzip\r\n\r\n", gzip.compress(b"1\n22\n")
        parser = _http.Parser()
        for byte in head + body:
            parser.feed(bytes([byte]))
        self.assertEqual(list(parser.lines), [b"1", b"22"])
        self.assertRaises(Broken, _http.Parser().feed, head + body[:-8] + bytes(8))

    def test_silent_node(self):
        with socket.create_server(("127.0.0.1", 0)) as server:
            address = "localhost:%d" % server.getsockname()[1]
            options = dict(PLAIN, stall_timeout=0.01, give_up_after=0)
            with self.assertRaisesRegex(chorale.UnavailableError, "7071"):
                chorale.dial(address, **options).status()
            with self.assertRaisesRegex(chorale.UnavailableError, "7071"):
                asyncio.run(chorale.aio.dial(address, **options).status())
