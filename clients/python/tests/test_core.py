"""Tests with scripted nodes. Run them with: python3 -m unittest"""

import asyncio
import gzip
import json
import os
import re
import socket
import unittest
from datetime import UTC, datetime

import chorale
import chorale.aio
from chorale import Expired, Message, _core, _http

PLAIN = dict(token="", tls_ca="", tls_cert="", tls_key="")


def answer(*lines, status=200, complete=True):
    out = b"HTTP/1.1 %d X\r\nTransfer-Encoding: chunked\r\n\r\n" % status
    for line in (json.dumps(line).encode() + b"\n" for line in lines):
        out += b"%x\r\n%s\r\n" % (len(line), line)
    return out + b"0\r\n\r\n" * complete


def error(status, code):
    return answer(dict(code=code, message=code), status=status)


def stream(*events, after=0, until=9, filter="**"):
    opened = dict(event="opened", cluster_id="c", filters=[filter], after_seq=after, until_seq=until)
    return answer(opened, *events, complete=False)


def message(seq, prev, topic="a", year=2026):
    time = f"{year}-01-01T00:00:00.123456789Z"
    return dict(event="message", seq=seq, prev=prev, topic=topic, time=time, payload="")


TRIMMED = dict(event="trimmed", filter="a/**", after=0, last=3, until=9)
EXPIRED = dict(event="expired", topic="a", after=0, last=3)


class Script:
    """A network that answers each request with the next response, and then stalls."""

    def __init__(self, *responses, give_up_after=600):
        self.responses, self.requests = list(responses), []
        options = dict(PLAIN, give_up_after=give_up_after, connect_timeout=600, stall_timeout=600)
        self.client = chorale.Client(_core.Client(self, ("n1:1", "n2:1"), options))

    def sent(self, header):
        return [re.search(header + r": (\S+)", r)[1] for r in self.requests]

    async def connect(self, node, timeout):
        return self

    async def write(self, data, timeout):
        self.requests.append(data.decode())
        self.unread = self.responses.pop(0)

    async def read(self, timeout):
        if not self.unread:
            raise TimeoutError
        data, self.unread = self.unread[:3], self.unread[3:]
        return data

    async def sleep(self, seconds):
        pass

    def close(self):
        pass


class SubscriptionTest(unittest.TestCase):
    def test_violations(self):
        one = message(1, 0)
        for name, responses in {
            "missing": [stream(one, message(3, 2))],
            "missing first of a topic": [stream(one, message(3, 2, "b"))],
            "missing across nodes": [stream(one), stream(message(3, 2), after=1)],
            "deleted in another subtree": [stream(one, TRIMMED, message(4, 2, "ab"))],
            "repeated": [stream(one, one)],
            "resumed too late": [stream(one), stream(after=2)],
            "ended early": [stream(one, dict(event="end", seq=1))],
        }.items():
            with self.subTest(name):
                s = Script(*responses).client.subscribe("**", until_tip=True)
                self.assertEqual(next(s).seq, 1)
                self.assertRaises(chorale.ViolationError, next, s)
                self.assertEqual(s.position.seq, 1)

    def test_stall_within_a_message(self):
        script = Script(stream(message(1, 0), message(9, 1))[:-9], stream(message(9, 1), after=1))
        self.assertEqual([m.seq for m in script.client.subscribe("**", until_tip=True)], [1, 9])
        self.assertCountEqual(script.sent("Host"), ["n1:1", "n2:1"])
        self.assertIn("cluster=c&after=1&until=9", script.requests[1])

    def test_proxy_hides_a_broken_stream(self):
        cut = stream(message(1, 0)) + b'2\r\n{"\r\n0\r\n\r\n'
        script = Script(cut, answer(), stream(message(9, 1), after=1))
        self.assertEqual([m.seq for m in script.client.subscribe("**", until_tip=True)], [1, 9])

    def test_revoked(self):
        script = Script(stream(dict(event="error", message="revoked")), error(401, "X"))
        self.assertRaises(chorale.DeniedError, next, script.client.subscribe("**"))

    def test_gap_survives_resume(self):
        script = Script(stream(TRIMMED, message(4, 0, "b")), stream(message(9, 3), after=4))
        s, gaps = script.client.subscribe("**"), []
        next(s)
        next(script.client.subscribe(start=chorale.resume(str(s.position)), on_expired=gaps.append))
        self.assertEqual(gaps, [Expired("a", 0, 3)])

    def test_forgotten_topic(self):
        forgotten = dict(EXPIRED, topic="a/**", after=1, forgotten=True)
        script, gaps = Script(stream(message(1, 0), forgotten, message(9, 0))), []
        s = script.client.subscribe("**", until_tip=True, on_expired=gaps.append)
        self.assertEqual([m.seq for m in s], [1, 9])
        self.assertEqual(gaps, [Expired("a/**", 1, 3, forgotten=True)])

    def test_resume_where_topics_keep_their_last_messages(self):
        some = dict(TRIMMED, version=7)
        script = Script(stream(some, message(3, 0)), stream(message(9, 3), after=3))
        s = script.client.subscribe("**")
        next(s)
        next(script.client.subscribe(start=chorale.resume(str(s.position)), on_expired=self.fail))
        self.assertIn("trim_version=7", script.requests[1])

    def test_position_keeps_the_epoch(self):
        script = Script(stream(dict(event="epoch", epoch=77), message(3, 0)), error(416, "POSITION_LOST"))
        s = script.client.subscribe("**")
        next(s)
        with self.assertRaises(chorale.OutOfRangeError):
            script.client.subscribe(start=chorale.resume(str(s.position)))
        self.assertIn("epoch=77", script.requests[1])

    def test_next_node_still_has_the_message(self):
        script = Script(stream(TRIMMED, EXPIRED), stream(message(3, 0), message(9, 3)))
        s = script.client.subscribe("**", until_tip=True, on_expired=self.fail)
        self.assertEqual([m.seq for m in s], [3, 9])

    def test_gap_without_callback(self):
        events = TRIMMED, EXPIRED, message(9, 3)
        with self.assertLogs("chorale", "WARNING"):
            next(Script(stream(*events)).client.subscribe("**"))
        s = Script(*[stream(*events, filter="a")] * 2).client.subscribe("a")
        for _ in range(2):
            self.assertRaises(chorale.ExpiredError, next, s)

    def test_future_start_survives_failover(self):
        skipped = stream(dict(event="progress", seq=2))
        script = Script(skipped, stream(message(3, 2), message(4, 3, year=2031), after=2))
        start = chorale.from_time(datetime(2030, 1, 1, tzinfo=UTC))
        self.assertEqual(next(script.client.subscribe("**", start=start)).seq, 4)

    @unittest.skipUnless("TEST_POSITION" in os.environ, "needs go test ./clients")
    def test_start_of_the_wrong_type(self):
        with chorale.dial("localhost:1", **PLAIN) as client:
            for start in os.environ["TEST_POSITION"], 7:
                with self.assertRaisesRegex(chorale.InvalidError, "chorale.resume"):
                    client.subscribe("a", start=start)

    def test_position_of_the_go_client(self):
        text = os.environ["TEST_POSITION"]
        self.assertEqual(str(chorale.Position.parse(text)), text)
        self.assertRaises(chorale.InvalidError, chorale.resume, text.replace("seq=", "seq=1"))


class PublisherTest(unittest.TestCase):
    ACK = answer(dict(seq=7))

    def test_retry_keeps_the_number(self):
        script = Script(b"", error(504, "X"), error(429, "X"), self.ACK, error(403, "X"), self.ACK)
        p = script.client.publisher()
        self.assertEqual(p.publish(Message("a")).seq, 7)
        self.assertRaises(chorale.DeniedError, p.publish, Message("b"))
        p.publish(Message("c"))
        self.assertEqual(script.sent("Number"), list("111122"))
        self.assertEqual(len(set(script.sent("Producer"))), 1)

    def test_uncertain_number_is_not_reused(self):
        script = Script(b"", error(503, "X"), self.ACK, b"", b"", give_up_after=0)
        p = script.client.publisher()
        self.assertRaises(chorale.UncertainError, p.publish, Message("a"))
        p.publish(Message("b"))
        self.assertNotEqual(*script.sent("Producer")[1:])
        p = script.client.publisher(producer="named")
        self.assertRaises(chorale.UncertainError, p.publish, Message("a"))
        self.assertRaises(chorale.ClosedError, p.publish, Message("b"))

    def test_proxy_hides_missing_acks(self):
        script = Script(self.ACK, answer(dict(seq=7), dict(seq=8)), self.ACK)
        p = script.client.publisher()
        self.assertEqual(len(p.publish_many([Message("a"), Message("b")])), 2)
        p.publish(Message("c"))
        self.assertEqual(script.sent("Number"), list("113"))

    def test_forgotten_producer(self):
        script = Script(self.ACK, error(409, "PRODUCER_UNKNOWN"), self.ACK)
        p = script.client.publisher()
        p.publish(Message("a"))
        p.publish(Message("b"))
        self.assertEqual(script.sent("Number"), list("121"))
        self.assertNotEqual(*script.sent("Producer")[1:])


class ConnectionTest(unittest.TestCase):
    def test_token_is_protected(self):
        for address, token in ("n1:7071", "secret"), ("localhost:7071", "secret\r\nX: y"):
            with self.assertRaises(chorale.InvalidError) as caught:
                chorale.dial(address, **dict(PLAIN, token=token))
            self.assertNotIn("secret", str(caught.exception))

    def test_system_roots(self):
        self.assertTrue(chorale.dial("n1:1", **dict(PLAIN, tls_ca="system"))._core.node.tls)

    def test_truncated_response(self):
        parser = _http.Parser()
        parser.feed(b"HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\n{}\n")
        self.assertRaises(ConnectionError, parser.feed, b"")

    def test_compressed_response(self):
        head, body = b"HTTP/1.1 200 OK\r\nContent-Encoding: gzip\r\n\r\n", gzip.compress(b"1\n22\n")
        parser = _http.Parser()
        for byte in head + body:
            parser.feed(bytes([byte]))
        self.assertEqual(list(parser.lines), [b"1", b"22"])
        self.assertRaises(ConnectionError, _http.Parser().feed, head + body[:-8] + bytes(8))

    def test_silent_node(self):
        with socket.create_server(("127.0.0.1", 0)) as server:
            address = "%s:%d" % server.getsockname()
            options = dict(PLAIN, stall_timeout=0.01, connect_timeout=0)
            with self.assertRaisesRegex(chorale.UnavailableError, "timed out.*7071"):
                chorale.dial(address, **options).status()
            with self.assertRaisesRegex(chorale.UnavailableError, "timed out"):
                asyncio.run(chorale.aio.dial(address, **options).status())
