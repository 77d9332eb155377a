"""Tests against a real cluster, which client/interop/python_test.go starts and controls."""

import asyncio
import gc
import itertools
import os
import threading
import time
import unittest
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from datetime import datetime, timedelta
from unittest import mock

import chorale
import chorale.aio
from chorale import Message

from .interrupt import Alarm, Interruption

NODES = os.environ.get("TEST_NODES", "").split()


def setUpModule():
    if not NODES:
        raise unittest.SkipTest("needs go test ./client/interop")


def control(command):
    print(command, flush=True)
    return input()


def dial(module, first=None):
    client = module.dial(*NODES, connect_timeout=120, fixed=bool(first))
    if first:
        client._cluster.nodes.preferred = {client._cluster.nodes.all[NODES.index(first)]}
    return client


def batch(prefix, number):
    return [Message(f"{prefix}/{i % 3}", b"%d.%d" % (number, i)) for i in range(20)]


class ClusterTest(unittest.TestCase):
    def setUp(self):
        self.client = self.enterContext(dial(chorale))

    def test_entity(self):
        c, topic, large = self.client, "entity/ü ?", b"\xff" * 600_000
        self.assertEqual(c.load(topic), chorale.Entity([], 0))
        first = c.append(topic, 0, "a", Message(topic, "b", headers={"k": "v"}))
        with self.assertRaises(chorale.ConditionError) as conflict:
            c.append(topic, 0, "x", "y")
        self.assertEqual(conflict.exception.last_seq, first)
        self.assertIn(f'"{topic}" is {first}, not 0', str(conflict.exception))
        for arguments in (first,), (None, "x"), (first, Message("other")), (first, ["x"]):
            self.assertRaises(chorale.InvalidError, c.append, topic, *arguments)

        version = c.append(topic, first, large, large, large)
        stored = list(c.subscribe(topic, until_tip=True))
        self.assertEqual([m.payload for m in stored], [b"a", b"b", large, large, large])
        self.assertEqual(c.load(topic), chorale.Entity(stored, version))
        self.assertEqual(c.load(topic, after=first).messages, stored[2:])
        self.assertRaises(chorale.RefusedError, c.load, topic, after=version + 1)

    def test_user_token(self):
        backend = self.client
        self.assertRaises(chorale.InvalidError, backend.issue_user_token, None, subscribe="users/a")

        def token():
            return backend.issue_user_token("alice", subscribe=["users/a"], ttl=1).token

        # With one address, the client tries to discover the others. Another test has killed a node.
        backend.get("users/a")
        running = backend._cluster.nodes.in_order(backend._cluster.nodes.key)[0].address
        alice = self.enterContext(chorale.dial(running, token=token, connect_timeout=120))
        self.assertRaises(chorale.DeniedError, alice.get, "users/b")
        messages = self.enterContext(alice.subscribe("users/a"))
        first = backend.append("users/a", 0, "one")
        self.assertEqual(next(messages).seq, first)

        # Without a function, a subscription ends at the expiry. By then, that of the other one has passed too.
        with chorale.dial(*NODES, token=token(), connect_timeout=120) as fixed, self.assertRaises(chorale.DeniedError):
            list(fixed.subscribe("users/a"))
        self.assertEqual(backend.append("users/a", first, "two"), next(messages).seq)

    def test_entity_with_competing_tasks(self):
        async def count(c):
            while True:
                counter = await c.load("entity/counter")
                with suppress(chorale.ConditionError):
                    return await c.append("entity/counter", counter.version, str(len(counter.messages)))

        async def compete():
            async with dial(chorale.aio) as c:
                await asyncio.gather(*(count(c) for _ in range(5)))

        asyncio.run(compete())
        self.assertEqual([int(m.payload) for m in self.client.load("entity/counter").messages], list(range(5)))

    def test_reads_reuse_the_connection(self):
        c, seq = self.client, self.client.publish("reuse", "x").seq
        reads = (
            lambda: c.subscribe("reuse", until_tip=True),
            lambda: c.subscribe("reuse", until=seq, compress=True),
            lambda: c.backward("reuse"),
            lambda: c.diff("reuse", since=seq - 1),
        )
        with mock.patch("chorale._io.Socket", wraps=chorale._io.Socket) as sockets:
            for read in reads * 5:
                with read() as subscription:  # closing it must spare the connection
                    self.assertEqual(list(subscription), c.load("reuse").messages)
        self.assertLess(sockets.call_count, 5)  # a failover needs one

    def test_packed_batches(self):
        headers = (), {"k": "v"}, {"k": "long" * 100, "e": ""}
        sent = [Message(f"packed/{i % 50}", b"%d" % i * 20, headers=headers[i % 3]) for i in range(5000)]
        self.client.publish_many(sent)

        with mock.patch("chorale._frames.ACCEPT", "application/vnd.chorale.frames; layout=columns"):
            want = list(self.client.subscribe("packed/**", until_tip=True))
        with mock.patch("chorale._frames.decompress", wraps=chorale._frames.decompress) as decompress:
            got = list(self.client.subscribe("packed/**", until_tip=True, compress=True))
        decompress.assert_called()
        self.assertEqual([m.payload for m in got], [m.payload for m in sent])
        self.assertEqual(got, want)

        resumed = self.client.subscribe(start=chorale.resume(got[2500].position), until_tip=True, compress=True)
        self.assertEqual(list(resumed), want[2501:])

    def test_values(self):
        p, topic = self.client.publisher(), "values/../ü ?%+#"
        self.assertIsNone(self.client.get(topic))
        headers = (("k", b"\xff"), ("k", b""), ("\udcff", b"v"))
        for payload in b"", "ü\n\u2028".encode(), bytes(range(256)) * 1000:
            ack = p.publish(Message(topic, payload, headers=headers))
            m = self.client.get(topic)
            self.assertEqual((m.seq, m.topic, m.headers, m.payload), (ack.seq, topic, headers, payload))
        self.assertEqual([t.name for t in self.client.topics("values/**", depth=1)], ["values"])
        self.assertEqual(len(self.client.status()["members"]), 3)
        s = self.client.subscribe(topic, start=chorale.from_time(m.time), until_tip=True)
        self.assertEqual(list(s)[-1], m)
        compressed = self.client.subscribe(topic, until_tip=True, compress=True)
        self.assertEqual(list(compressed), list(self.client.subscribe(topic, until_tip=True)))
        tail = self.client.subscribe(topic, start=chorale.last(1), until_tip=True, allow_stale=True)
        self.assertEqual(list(tail), [m])
        ack = p.publish(Message(topic))
        self.assertEqual(next(self.client.subscribe(start=chorale.resume(s.position))).seq, ack.seq)
        values = self.client.subscribe("values/**", start=chorale.latest(), until_tip=True)
        self.assertEqual([m.seq for m in values], [ack.seq])
        for error, start in (
            (chorale.InvalidError, chorale.resume(s.position)),
            (chorale.OutOfRangeError, chorale.after_seq(1 << 40)),
            (chorale.OtherClusterError, chorale.resume(os.environ["TEST_POSITION"])),
        ):
            self.assertRaises(error, self.client.subscribe, "a", start=start)
        self.assertRaises(chorale.InvalidError, self.client.get, "\udcff")
        self.assertRaises(chorale.InvalidError, self.client.subscribe, "\udcff")

    def test_unchanged(self):
        p = self.client.publisher()
        p.publish_atomic(Message(f"wide/{i}") for i in range(4097))
        with self.assertRaises(chorale.TooOldError) as caught:
            p.publish(Message("never", unchanged=chorale.Unchanged("wide/*/none", 0)))
        self.assertEqual((caught.exception.index, caught.exception.last_seq), (0, 0))
        seat = Message("seat/1", unchanged=chorale.Unchanged(["none", "seat/*"], since=0))
        with self.assertRaises(chorale.BatchError) as caught:
            p.publish_many([seat, seat])
        ack, error = caught.exception.outcomes
        self.assertIs(type(error), chorale.ChangedError)
        self.assertEqual((error.index, error.last_seq), (1, ack.seq))
        for wrong in "a", chorale.Unchanged([b"a"], 0), chorale.Unchanged([], 0):
            self.assertRaises(chorale.InvalidError, p.publish, Message("never", unchanged=wrong))

    def test_conditions_and_numbers(self):
        p, once = self.client.publisher(producer="p/1"), Message("once", expected_last_seq=0)
        ack = p.publish(once)
        with self.assertRaises(chorale.ConditionError) as caught:
            p.publish_atomic([Message("never"), once])
        self.assertEqual((caught.exception.index, caught.exception.last_seq), (1, ack.seq))
        self.assertIsNone(self.client.get("never"))
        with self.assertRaises(chorale.BatchError) as caught:
            p.publish_many([once, Message("other")])
        self.assertEqual(caught.exception.outcomes[1].seq, self.client.get("other").seq)
        self.assertEqual(self.client.last_number("p/1"), 4)
        again = self.client.publisher(producer="p/1", first_number=1).publish(once)
        self.assertEqual(again, chorale.Ack(ack.seq, duplicate=True))

    def stored(self, topic):
        return [m.payload.decode() for m in self.client.subscribe(topic, until_tip=True)]

    def test_fork(self):
        anonymous, named = self.client.publisher(), self.client.publisher(producer="forked")
        s = self.client.subscribe("fork", start=chorale.tip())
        anonymous.publish(Message("fork", "same"))
        named.open()
        if not (pid := os.fork()):
            try:
                anonymous.publish(Message("fork", "same"))
                self.assertRaises(chorale.FencedError, named.publish, Message("fork", "child"))
                self.assertEqual([next(s).payload, next(s).payload], [b"same"] * 2)
                self.client.close()
                os._exit(0)
            finally:
                os._exit(1)
        self.assertEqual(os.waitpid(pid, 0)[1], 0)
        anonymous.publish(Message("fork", "same"))
        named.publish(Message("fork", "parent"))
        self.assertEqual([next(s).payload for _ in range(4)], [b"same"] * 3 + [b"parent"])

    def test_signal_handler_at_every_point_of_a_publish(self):
        """The handler publishes, or raises an exception, or does both."""
        p, sent, required = self.client.publisher(producer="signals"), [], set()

        def publish():
            sent.append(payload := str(len(sent)))
            p.publish(Message("signals", payload))
            required.add(payload)
            return payload

        def handler():
            if kind != "raises":
                concurrent.add(publish())
            if kind != "publishes":
                raise Alarm

        concurrent = set()
        for kind in "raises", "publishes", "both":
            for point in itertools.count(0, 3):
                with suppress(Alarm), Interruption(point, handler) as interruption:
                    publish()
                if not interruption.happened:
                    break
                if p._core._stopped_by:  # the message wasn't accepted yet
                    p = self.client.publisher(producer="signals")
                    p.open()
                elif point % 2:
                    p.open()  # sends the kept messages, or else each publish would have more points than the last
        stored = self.stored("signals")
        self.assertEqual(len(stored), len(set(stored)))
        self.assertLessEqual(required, set(stored))
        ordered = [int(payload) for payload in stored if payload not in concurrent]
        self.assertEqual(ordered, sorted(ordered))

    def test_signal_while_connecting(self):
        """Each file descriptor is closed once. A second close could hit any file of the program."""
        dropped, client = [], self.client
        with mock.patch("sys.unraisablehook", lambda event: dropped.append(event.exc_type)):
            for point in itertools.count():
                client._cluster._idle.clear()
                with suppress(Alarm), Interruption(point) as interruption:
                    client.last_number("nobody")
                if not interruption.happened:
                    break
            gc.collect()
        self.assertLessEqual(set(dropped), {Alarm})

    def test_several_event_loops(self):
        client = dial(chorale.aio)
        p, s = client.publisher(), asyncio.run(client.subscribe("loops", start=chorale.tip()))

        async def publish(first):
            await asyncio.gather(*(p.publish(Message("loops", f"{first}{i}")) for i in range(5)))

        with ThreadPoolExecutor(2) as pool:
            list(pool.map(asyncio.run, map(publish, "abcd")))
        got = [asyncio.run(s.next()).payload.decode() for _ in range(20)]
        self.assertEqual(sorted(got, key=lambda m: m[0]), [a + b for a in "abcd" for b in "01234"])
        self.assertRaises(TimeoutError, asyncio.run, s.next(timeout=0))

    def test_plain_text(self):
        with chorale.dial(*NODES, tls_ca="", connect_timeout=120) as c:
            self.assertRaisesRegex(chorale.InvalidError, "tls_ca", c.status)

    def test_expired(self):
        ack, gaps = self.client.publisher().publish(Message("brief/a")), []
        start = chorale.after_seq(0)
        while list(self.client.subscribe("brief/**", start=start, until_tip=True, on_expired=gaps.append)):
            threading.Event().wait(0.1)
        self.assertEqual(gaps, [chorale.Gap("brief/a", 0, ack.seq)])
        with self.assertRaises(chorale.ExpiredError) as raised:
            self.client.get("brief/a", at=ack.seq)
        self.assertEqual(raised.exception.gap, gaps[0])
        self.assertRaises(chorale.ExpiredError, list, self.client.diff("brief/**", since=0))
        self.assertRaises(chorale.ExpiredError, list, self.client.backward("brief/**", start=start))

    def test_mistaken_ranges(self):
        c, day, tick = self.client, datetime(2020, 1, 31), timedelta(microseconds=1)
        c.publisher().publish(Message("range"))
        m = c.get("range")

        for read in c.subscribe, c.backward:
            self.assertEqual(list(read("range", start=chorale.from_time(m.time), until=m.time)), [m])
            self.assertEqual(list(read("range", start=chorale.from_time(m.time + tick), until=m.time)), [])
            with self.assertRaisesRegex(chorale.InvalidError, "swap them"):
                list(read("range", start=chorale.from_time(m.time + 2 * tick), until=m.time))
            with self.assertRaisesRegex(chorale.InvalidError, "A date means 00:00"):
                list(read("range", start=chorale.from_time(day), until=day))
            with self.assertRaisesRegex(chorale.OutOfRangeError, "not a Unix time or a date"):
                list(read("range", until=20270102))

    def test_history(self):
        c, p = self.client, self.client.publisher()
        for name in "abac":
            p.publish(Message(f"past/{name}"))
        a1, b, a2, new = everything = list(c.subscribe("past/**", until_tip=True))
        for moment in b.seq, b.time:  # the time lacks its nanoseconds
            self.assertEqual(list(c.subscribe("past/**", until=moment)), [a1, b])
            self.assertEqual(list(c.backward("past/**", until=moment)), [b, a1])
            self.assertEqual(c.get("past/a", at=moment), a1)
            self.assertIsNone(c.get("past/c", at=moment))
            changes = [(m, m.appeared) for m in c.diff("past/**", since=moment)]
            self.assertEqual(changes, [(a2, False), (new, True)])
        self.assertEqual(list(c.subscribe("past/**", start=chorale.latest(), until=a2.time)), [b, a2])
        self.assertEqual(list(c.backward("past/**", where='levels[1] == "a"')), [a2, a1])
        self.assertEqual(list(c.diff("past/**", since=b.seq, where='levels[1] == "a"')), [a2])
        with self.assertLogs("chorale", "WARNING") as logged:
            self.assertEqual(list(c.backward("past/**", where='headers.typo == ""')), [])
        self.assertIn("no such key: typo", logged.output[0])
        self.assertEqual(list(c.subscribe("past/**", until=0)), [])
        self.assertRaises(chorale.InvalidError, c.subscribe, "past/**", until=1.5)

        async def backward():
            async with dial(chorale.aio) as client:
                return [m async for m in await client.backward("past/**")]

        self.assertEqual(asyncio.run(backward()), everything[::-1])

    def test_delete(self):
        p = self.client.publisher()
        first, last = (p.publish(Message("gone/ü?&", b"x")).seq for _ in range(2))
        preview = self.client.preview_deletion("gone/**")
        self.assertEqual((preview.topics, preview.messages, preview.examples), (1, 2, ("gone/ü?&",)))
        self.assertIn("no topic matches", self.client.preview_deletion("gone/misspelled").warning)
        self.assertIn("no topic matches", self.client.delete("gone/misspelled").warning)
        self.assertEqual(self.client.delete("gone/ü?&").topics, 1)
        self.assertIsNone(self.client.get("gone/ü?&"))
        self.assertEqual(list(self.client.subscribe("gone/**", until_tip=True)), [])
        options = {"start": chorale.after_seq(first), "until_tip": True}
        with self.assertRaisesRegex(chorale.ExpiredError, "an administrator") as stopped:
            list(self.client.subscribe("gone/**", stop_at_deleted=True, **options))
        self.assertEqual(stopped.exception.gap, chorale.Gap("gone/ü?&", first, last, "deleted", False))
        p.publish(Message("gone/a/x", b"x"))
        seq = self.client.delete("gone/a/**").seq
        kept = p.publish(Message("gone/b/x", b"x")).seq
        for read, extra, want in (
            (self.client.subscribe, options, [seq, seq, kept]),
            (self.client.backward, {}, [kept, seq, seq]),
            (self.client.diff, {"since": first}, [seq, seq, kept]),
        ):
            seen = []
            for m in read("gone/*/x", "gone/*/y", on_deleted=seen.append, **extra):
                seen.append(m)
            self.assertEqual([x.seq for x in seen], want)
        self.assertEqual([d.matches("gone/a/x") for d in seen[:2]], [True, False])

    def test_erase(self):
        self.client.publisher().publish(Message("erased/a", b"x"))
        done = self.client.delete("erased/**", erase=True)
        self.assertEqual(done.topics, 1)
        self.client._call(self.client._cluster.ask("erasures/begin", b""))  # as an operator would
        while (batch := self.client.erasure(done.erasure)).state != "done":
            time.sleep(0.05)
        self.assertEqual((batch.filters, batch.nodes, batch.due), ((), (), None))
        self.assertLessEqual(batch.begun, batch.done)
        with self.assertRaisesRegex(chorale.RefusedError, "there is no erasure"):
            self.client.erasure(done.erasure + 1)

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
                self.assertEqual((await c.get("aio")).payload, b"end")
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
