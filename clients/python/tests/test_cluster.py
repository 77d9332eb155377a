"""Tests against a real cluster, which ../../python_test.go starts and controls."""

import asyncio
import os
import threading
import unittest
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import chorale
import chorale.aio
from chorale import Message

NODES = os.environ.get("TEST_NODES", "").split()


def setUpModule():
    if not NODES:
        raise unittest.SkipTest("needs go test ./clients")


def control(command):
    print(command, flush=True)
    return input()


def dial(module, first=None):
    client = module.dial(*NODES, connect_timeout=120)
    if first:
        client._core.node = client._core.nodes[NODES.index(first)]
    return client


def batch(prefix, number):
    return [Message(f"{prefix}/{i % 3}", b"%d.%d" % (number, i)) for i in range(20)]


class ClusterTest(unittest.TestCase):
    def setUp(self):
        self.client = self.enterContext(dial(chorale))

    def test_values(self):
        p, topic = self.client.publisher(), "values/../ü ?%+#"
        self.assertIsNone(self.client.latest(topic))
        headers = (("k", b"\xff"), ("k", b""), ("\udcff", b"v"))
        for payload in b"", "ü\n\u2028".encode(), bytes(range(256)) * 1000:
            ack = p.publish(Message(topic, payload, headers=headers))
            m = self.client.latest(topic)
            self.assertEqual((m.seq, m.topic, m.headers, m.payload), (ack.seq, topic, headers, payload))
        self.assertEqual([t.name for t in self.client.topics("values/**", depth=1)], ["values"])
        self.assertEqual(len(self.client.status()["members"]), 3)
        s = self.client.subscribe(topic, start=chorale.from_time(m.time), until_tip=True)
        self.assertEqual(list(s)[-1], m)
        compressed = self.client.subscribe(topic, until_tip=True, compress=True)
        self.assertTrue(compressed._core.response._gzip)
        self.assertEqual(list(compressed), list(self.client.subscribe(topic, until_tip=True)))
        tail = self.client.subscribe(topic, start=chorale.last(1), until_tip=True, allow_stale=True)
        self.assertEqual(list(tail), [m])
        ack = p.publish(Message(topic))
        self.assertEqual(next(self.client.subscribe(start=chorale.resume(s.position))).seq, ack.seq)
        for error, start in (
            (chorale.InvalidError, chorale.resume(s.position)),
            (chorale.OutOfRangeError, chorale.after_seq(1 << 40)),
            (chorale.OtherClusterError, chorale.resume(chorale.Position("ab" * 16, 0, ("a",)))),
        ):
            self.assertRaises(error, self.client.subscribe, "a", start=start)

    def test_conditions_and_numbers(self):
        p, once = self.client.publisher(producer="p/1"), Message("once", expected_last_seq=0)
        ack = p.publish(once)
        with self.assertRaises(chorale.ConditionError) as caught:
            p.publish_atomic([Message("never"), once])
        self.assertEqual((caught.exception.index, caught.exception.last_seq), (1, ack.seq))
        self.assertIsNone(self.client.latest("never"))
        with self.assertRaises(chorale.BatchError) as caught:
            p.publish_many([once, Message("other")])
        self.assertEqual(caught.exception.outcomes[1].seq, self.client.latest("other").seq)
        self.assertEqual(self.client.last_number("p/1"), 4)
        again = self.client.publisher(producer="p/1").publish(once)
        self.assertEqual(again, chorale.Ack(ack.seq, duplicate=True))

    def test_plain_text(self):
        with chorale.dial(*NODES, tls_ca="", connect_timeout=120) as c:
            self.assertRaisesRegex(chorale.InvalidError, "tls_ca", c.status)

    def test_expired(self):
        ack, gaps = self.client.publisher().publish(Message("brief/a")), []
        start = chorale.after_seq(0)
        while list(self.client.subscribe("brief/**", start=start, until_tip=True, on_expired=gaps.append)):
            threading.Event().wait(0.1)
        self.assertEqual(gaps, [chorale.Expired("brief/a", 0, ack.seq)])

    def test_close_from_another_thread(self):
        s = self.client.subscribe("quiet", start=chorale.tip())
        threading.Timer(0.05, s.close).start()
        self.assertEqual(list(s), [])

    def test_leader_is_killed(self):
        """Both clients publish to the leader and read from it when it dies."""
        leader, killed = control("leader"), threading.Event()
        under_way = [threading.Event(), threading.Event()]

        def batches(prefix):
            number = 0
            while not killed.is_set():
                yield batch(prefix, number := number + 1)
            yield batch(prefix, 0) + [Message(prefix, b"end")]

        def blocking():
            def read():
                for m in s:
                    under_way[0].set()
                    got.append((m.seq, m.payload))
                    if m.payload == b"end":
                        return

            with dial(chorale, leader) as c, c.subscribe("sync/**") as s:
                p, sent, got = c.publisher(), [], []
                reader = pool.submit(read)
                for b in batches("sync"):
                    sent += [(a.seq, m.payload) for a, m in zip(p.publish_many(b), b)]
                reader.result()
                return sent, got

        async def concurrent():
            async def read():
                async for m in s:
                    under_way[1].set()
                    got.append((m.seq, m.payload))
                    if m.payload == b"end":
                        return

            async with dial(chorale.aio, leader) as c, await c.subscribe("aio/**", compress=True) as s:
                with suppress(TimeoutError):  # a canceled wait does no harm
                    await asyncio.wait_for(anext(s), 0.01)
                p, sent, got = c.publisher(), [], []
                reader = asyncio.create_task(read())
                for b in batches("aio"):
                    sent += [(a.seq, m.payload) for a, m in zip(await p.publish_many(b), b)]
                await reader
                self.assertEqual((await c.latest("aio")).payload, b"end")
                return sent, got

        with ThreadPoolExecutor(3) as pool:
            runs = [pool.submit(blocking), pool.submit(asyncio.run, concurrent())]
            for run, event in zip(runs, under_way):
                run.add_done_callback(lambda _, event=event: event.set())
                event.wait()
            control("kill")
            killed.set()
            for run in runs:
                self.assertEqual(*run.result())
