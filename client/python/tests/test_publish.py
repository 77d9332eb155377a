"""Tests of publishing and of a client's limits, with scripted nodes."""

import asyncio
import gc
import itertools
import logging
import queue
import re
import socket
import subprocess
import sys
import threading
import time
import unittest
import weakref
from concurrent.futures import ThreadPoolExecutor
from unittest import mock

import chorale
import chorale.aio
from chorale import Ack, Message, Unchanged, _encode, _loop

from .test_core import PATIENT, SILENCE, Script, answer, error, refused, stored, stream


def topics(request):
    """Return the topics in a request, which must begin with t/."""
    return re.findall(r"t/(\w+)", request.partition("\r\n\r\n")[2])


def all_topics(script):
    return [topics(r) for r in script.requests if "/messages" in r]


class Held:
    """A response that waits until the test releases it."""

    def __init__(self, response):
        self._response, self.arrived, self.released = response, threading.Event(), threading.Event()

    def __call__(self, _):
        self.arrived.set()
        self.released.wait()
        return self._response


async def behind(held, first, *calls):
    """Start the calls while the request of the first one is held, and return all tasks."""
    tasks = [asyncio.create_task(first)]
    await asyncio.to_thread(held.arrived.wait)
    tasks += map(asyncio.create_task, calls)
    await asyncio.sleep(0)
    return tasks


class EncodingTest(unittest.TestCase):
    def test_bytes(self):
        class Seq:  # such as NumPy's
            def __index__(self):
                return 7

        first = Message("a/b", "hi", headers={"k": "v"}, expected_last_seq=Seq())
        second = Message("c", memoryview(b"x"), unchanged=Unchanged("d", 1))
        self.assertEqual(
            _encode.body(_encode.encode_atomic([first, second])),
            bytes.fromhex(
                "8943484d 02000000 03000000 07000000 612f62 04016b0176 6869 0700000000000000"
                "05000000 01000000 02000000 63 0078 0100000000000000 01000000 01000000 64"
            ),
        )

    def test_long_header(self):
        [encoded] = _encode.encode_messages([Message("a", headers=[("k", bytes(300))])])
        self.assertEqual(encoded[13:], b"\xb0\x02" + b"\x01k" + b"\xac\x02" + bytes(300))

    def test_long_feed_is_refused_early(self):
        feed = (Message("a", bytes(1 << 20)) for _ in range(100))
        self.assertRaisesRegex(chorale.InvalidError, "16 MiB.*batched", _encode.encode_messages, feed)
        self.assertEqual(len(list(feed)), 100 - 32)

    def test_invalid_conditions(self):
        for wrong in -1, 1 << 64, 1.0, "1", True:
            for m in Message("a", expected_last_seq=wrong), Message("a", unchanged=Unchanged("a", wrong)):
                self.assertRaises(chorale.InvalidError, _encode.encode_messages, [m])


class PublisherTest(unittest.TestCase):
    ACK = stored(7)
    THROTTLED = error(429, "QUOTA_EXCEEDED", retry_after=0.001)

    def test_handler_finishes_the_interrupted_call(self):
        script = Script(self, [error(503, "UNAVAILABLE"), stored(1), stored(2)])
        publisher = script.client.publisher()

        def pause(_):  # a signal arrives between two attempts
            self.assertEqual(publisher.publish(Message("t/handler")).seq, 2)
            return iter(())

        with mock.patch("chorale._cluster.sleep", pause):
            self.assertEqual(publisher.publish(Message("t/a")).seq, 1)
        self.assertEqual(all_topics(script), [["a"], ["a"], ["handler"]])

    def test_retry_keeps_the_number(self):
        responses = b"", error(504, "X"), self.THROTTLED, self.ACK, error(403, "X"), self.ACK
        script = Script(self, responses)
        p = script.client.publisher()
        self.assertEqual(p.publish(Message("a")).seq, 7)
        self.assertRaises(chorale.DeniedError, p.publish, Message("b"))
        p.publish(Message("c"))
        self.assertEqual(script.sent("Number"), list("111122"))
        self.assertEqual(len(set(script.sent("Producer"))), 1)

    def test_uncertain_publish_is_fenced(self):
        opened = answer(dict(instance=1, last_number=1))
        script = Script(self, [b"", error(503, "X"), opened, self.ACK], give_up_after=0)
        p = script.client.publisher()
        self.assertRaises(chorale.UncertainError, p.publish, Message("a"))
        p.publish(Message("b"))
        self.assertRegex(script.requests[2], r"^POST /v1/producers/\w+\?instance=1 ")
        self.assertEqual((script.sent("Instance"), script.sent("Number")), (list("001"), list("112")))

    def test_canceled_publish_is_fenced_instead_of_repeated(self):
        held = Held(b"")
        script = Script(self, [held, answer(dict(instance=1, last_number=0)), self.ACK])

        async def publish(p):
            [task] = await behind(held, p.publish(Message("t/a")))
            task.cancel()
            await asyncio.wait([task])
            held.released.set()
            await p.publish(Message("t/b"))

        asyncio.run(publish(script.aio.publisher()))
        self.assertEqual((script.sent("Instance"), script.sent("Number")), (list("01"), list("11")))
        self.assertEqual(all_topics(script), [["a"], ["b"]])

    def test_uncertain_number_of_the_program(self):
        opened = answer(dict(instance=0, last_number=9))
        script = Script(self, [opened, opened, b"", b""], give_up_after=0)
        p = script.client.publisher(producer="named", first_number=4)
        self.assertEqual(p.open(), 9)
        self.assertRaises(chorale.UncertainError, p.publish, Message("a"))
        self.assertRaisesRegex(chorale.ClosedError, "first_number=4", p.publish, Message("b"))

    def test_throttling_is_no_outage(self):
        script = Script(self, [self.THROTTLED], give_up_after=0)
        with self.assertRaises(chorale.QuotaError) as caught:
            script.client.publisher().publish(Message("a"))
        self.assertNotIsInstance(caught.exception, chorale.UnavailableError)
        script = Script(self, [self.THROTTLED] * 3 + [self.ACK])
        script.client._cluster.give_up_after = 0
        script.client.publisher().publish(Message("a"))
        self.assertEqual(len(set(script.sent("Host"))), 1)

    def test_answer_with_too_few_outcomes(self):
        client = Script(self, [self.ACK]).client
        self.assertRaises(chorale.UncertainError, client.publish_many, [Message("a"), Message("b")])

    def test_forgotten_producer(self):
        script = Script(self, [self.ACK, error(409, "PRODUCER_UNKNOWN"), self.ACK])
        p = script.client.publisher()
        p.publish(Message("a"))
        p.publish(Message("b"))
        self.assertEqual(script.sent("Number"), list("121"))
        self.assertNotEqual(*script.sent("Producer")[1:])

    def test_lost_numbers(self):
        p = Script(self, [self.ACK, error(409, "NUMBER_GAP"), self.ACK]).client.publisher()
        p.publish(Message("a"))
        self.assertRaises(chorale.ProducerError, p.publish, Message("b"))

    def test_restore(self):
        def restored(request):
            return error(409, "OTHER_CLUSTER") if "Chorale-Cluster: c1\r" in request else self.ACK

        async def with_asyncio(client, call):
            async with client:
                await client.publish("a", "x")
                with self.assertRaises(chorale.OtherClusterError):
                    await call(client)

        first = self.ACK.replace(b"\r\n", b"\r\nChorale-Cluster: c1\r\n", 1)
        for call in (
            lambda c: c.publish("a", "x"),
            lambda c: c.publisher().publish(Message("a")),
            lambda c: c.append("a", 0, "x"),
            lambda c: c.load("a"),
            lambda c: c.get("a"),
        ):
            script = Script(self, [first, restored] * 2)
            script.client.publish("a", "x")
            self.assertRaises(chorale.OtherClusterError, call, script.client)
            asyncio.run(with_asyncio(script.aio, call))

    def test_forgotten_outcome(self):
        script = Script(self, [refused("OUTCOME_FORGOTTEN")])
        self.assertRaises(chorale.UncertainError, script.client.publisher().publish, Message("a"))

    def test_user_code_publishes(self):
        """A logging handler and a generator use the publisher that calls them."""
        script = Script(self, [self.ACK, b"", self.ACK, b"", self.ACK])
        p, log = script.client.publisher(), logging.getLogger("chorale")
        handler = logging.Handler()
        handler.emit = lambda record: p.publish(Message("log"))
        log.addHandler(handler)
        self.addCleanup(log.removeHandler, handler)
        log.setLevel("INFO")
        self.addCleanup(log.setLevel, "NOTSET")
        p.publish_many(Message("outer") for _ in "x" if p.publish(Message("inner")))
        topics = [re.search(r"(\w+)\0$", r)[1] for r in script.requests]
        self.assertEqual(topics, ["inner", "outer", "outer", "log", "log"])


class SharingTest(unittest.TestCase):
    def test_each_call_gets_its_outcomes(self):
        failed = dict(count=1, code="CONDITION_FAILED", message="of message 0 ", index=0, last_seq=1)
        runs = [dict(count=3, seq=10), failed, failed, dict(count=1, seq=20, duplicate=True)]
        held = Held(stored(1))
        script = Script(self, [held, answer(dict(outcomes=runs), status=207), stored(30)])
        c, m = script.aio, Message("t/m")

        async def main():
            calls = c.publish_atomic([m, m]), c.publish(m), c.publish_many([m, m]), c.publish(m), c.publish(m)
            tasks = await behind(held, c.publish(m), *calls)
            held.released.set()
            return await asyncio.gather(*tasks, return_exceptions=True), await c.publish(m)

        (first, atomic, single, many, conditional, last), _ = asyncio.run(main())
        self.assertEqual([first, atomic, single, last], [Ack(1), Ack(10), Ack(12), Ack(20, True)])
        self.assertEqual((many.outcomes[0], many.outcomes[1].index, conditional.index), (Ack(13), 1, 0))
        self.assertEqual(script.sent("Number"), list("128"))
        self.assertEqual(c.stats, chorale.Stats(published=7, received=0, retries=0))

    def test_only_the_guilty_call_fails(self):
        for status, code in (400, "INVALID"), (413, "TOO_LARGE"), (403, "DENIED"):
            refusal, accepted = error(status, code), []

            def respond(request, refusal=refusal, accepted=accepted):
                if "5" in topics(request):
                    return refusal
                accepted += topics(request)
                return stored(1, len(topics(request)))

            async def main():
                held = Held(stored(1))
                c = Script(self, itertools.chain([held], itertools.repeat(respond))).aio
                tasks = await behind(held, c.publish("a", ""), *(c.publish(f"t/{i}", "") for i in range(9)))
                held.released.set()
                return await asyncio.gather(*tasks[1:], return_exceptions=True)

            self.assertEqual([getattr(r, "code", "") for r in asyncio.run(main())], [""] * 5 + [code] + [""] * 3)
            self.assertEqual(accepted, list("01234678"))

    def test_threads_share_bounded_requests(self):
        held = Held(stored(1))
        script = Script(self, [held, stored(2, 2), stored(4, 2)])
        with mock.patch("chorale._queue._SHARED_BYTES", 40), ThreadPoolExecutor(5) as pool:
            calls = [pool.submit(script.client.publish, "t/a", "")]
            held.arrived.wait()
            calls += [pool.submit(script.client.publish, "t/b", "") for _ in range(4)]
            while len(script.client._publisher._core.queue.get()._calls) < 5:
                held.released.wait(0.001)
            held.released.set()
        self.assertEqual(sorted(c.result().seq for c in calls), [1, 2, 3, 4, 5])
        self.assertEqual(all_topics(script), [["a"], ["b", "b"], ["b", "b"]])

    def test_canceled_calls(self):
        """The next call reads the answer of one that was sent. One that wasn't sent never is."""
        held = Held(stored(1))
        script = Script(self, [held, stored(2)])

        async def main():
            sent, queued, last = await behind(held, *(script.aio.publish("t/" + t, "") for t in "abc"))
            sent.cancel()
            queued.cancel()
            await asyncio.wait([sent, queued])
            held.released.set()
            return await last

        self.assertEqual(asyncio.run(main()), Ack(2))
        self.assertEqual((all_topics(script), script.sent("Number")), ([["a"], ["c"]], list("12")))

    def test_named_producer_keeps_the_numbers_of_calls_that_have_left(self):
        opened, held = answer(dict(instance=0, last_number=0)), Held(stored(1))
        script = Script(self, [opened, opened, held, stored(2, 3)])

        async def main(p):
            await p.open()
            sent, queued = await behind(held, p.publish("t/a", ""), p.publish("t/b", ""))
            queued.cancel()
            with self.assertRaises(chorale.UncertainError):
                await p.publish("t/c", "", timeout=0)
            held.released.set()
            await asyncio.wait([sent, queued])
            return await p.publish("t/d", "")

        self.assertEqual(asyncio.run(main(script.aio.publisher(producer="p"))), Ack(4))
        self.assertEqual((all_topics(script), script.sent("Number")), ([["a"], ["b", "c", "d"]], list("12")))

    def test_named_producer_ends_if_it_cannot_keep_a_call(self):
        p = Script(self, []).client.publisher(producer="p")
        with mock.patch("chorale._queue._KEPT_BYTES", 0):
            self.assertRaises(chorale.UncertainError, p.publish, "t/a", "", timeout=0)
        self.assertRaisesRegex(chorale.ClosedError, "too many calls", p.publish, "t/b", "")

    def test_refusal_after_a_lost_answer(self):
        """It fails only the guilty call, if a fence shows that the first attempt isn't stored."""
        denied = error(403, "DENIED")
        for last, want in (1, [Ack, chorale.DeniedError]), (3, [chorale.UncertainError] * 2):

            async def main(last=last):
                held = Held(stored(1))
                script = Script(self, [held, b"", denied, answer(dict(last_number=last)), stored(2), denied])
                _, *tasks = await behind(held, *(script.aio.publish("t/" + t, "") for t in "abc"))
                held.released.set()
                return list(map(type, await asyncio.gather(*tasks, return_exceptions=True))), script.sent("Instance")

            self.assertEqual(asyncio.run(main()), (want, list("00011" if last == 1 else "000")))

    def test_call_that_gives_up_between_attempts(self):
        """It is left out of the next attempt, unless the last one may be stored."""
        for failure, count, want in (error(503, "UNAVAILABLE"), 1, ["c"]), (b"", 2, ["b", "c"]):

            async def main(failure=failure, count=count):
                first, second = Held(stored(1)), Held(failure)
                script = Script(self, [first, second, stored(2, count)])
                _, b, c = await behind(first, *(script.aio.publish("t/" + t, "") for t in "abc"))
                first.released.set()
                await asyncio.to_thread(second.arrived.wait)
                b.cancel()
                await asyncio.wait([b])
                second.released.set()
                return (await c).seq, all_topics(script)

            self.assertEqual(asyncio.run(main()), (1 + count, [["a"], ["b", "c"], want]))

    def test_short_lived_publishers_share_a_producer(self):
        script = Script(self, itertools.repeat(stored(1)))
        kept = script.client.publisher()
        kept.publish("a", "")
        for _ in range(3):
            script.client.publisher().publish("a", "")
            script.client.append("a", 0, "")
        own, *others = script.sent("Producer")
        self.assertEqual((len(set(others)), own in others), (1, False))

    def test_close_frees_the_sockets_of_paused_work(self):
        async def canceled_publish(client, held):
            [task] = await behind(held, client.publish("t/a", ""))
            task.cancel()
            await asyncio.wait([task])

        async def background_probe(client, _):
            cluster = client._cluster
            cluster._background.start(cluster.probe(cluster.nodes.all[0]), grace=0)
            while not cluster.scope.sockets():
                await _loop.run(cluster._background.advance())

        async def main(pause):
            held = Held(stored(1))
            self.addCleanup(held.released.set)
            client = Script(self, [held]).aio
            await pause(client, held)
            self.assertTrue(client._cluster.scope.sockets())
            await client.close()
            return client

        for pause in canceled_publish, background_probe:
            with self.subTest(pause.__name__):
                client = asyncio.run(main(pause))
                gc.collect()
                self.assertEqual(client._cluster.scope.sockets(), [])

    def test_dropped_client_needs_no_collection(self):
        self.addCleanup(gc.enable)
        gc.disable()
        script = Script(self, [stored(1), error(400, "INVALID")])
        client = chorale.dial(script.client._cluster.nodes.all[0].address, token="", tls_ca="", fixed=True)
        client.publish("a", "")
        self.assertRaises(chorale.InvalidError, client.publish, "a", "")
        cluster = weakref.ref(client._cluster)
        del client
        self.assertIsNone(cluster())


class ServiceTest(unittest.TestCase):
    def test_timeouts(self):
        for want, call in (
            (chorale.UncertainError, lambda c: c.publish("a", "", timeout=600)),
            (chorale.UncertainError, lambda c: c.append("a", 0, "", timeout=600)),
            (chorale.UncertainError, lambda c: c.delete_group("g", timeout=600)),
            (chorale.UncertainError, lambda c: c.create_group("g", "a", timeout=600)),
            (chorale.UnavailableError, lambda c: c.load("a", timeout=600)),
            (chorale.UnavailableError, lambda c: c.publisher(producer="p").open(timeout=600)),
            (chorale.UncertainError, lambda c: c.publisher(producer="p").publish("a", "", timeout=600)),
        ):
            for blocking in True, False:
                script = Script(self, [SILENCE], stall_timeout=1e6)
                now = time.monotonic
                with (
                    mock.patch("time.monotonic", lambda: now() + 3600 * len(script.requests)),  # noqa: B023
                    mock.patch("chorale._io.Wait.seconds", lambda *_: 0.001),
                    self.assertRaisesRegex(want, "timeout of 600 s"),
                ):
                    call(script.client) if blocking else asyncio.run(call(script.aio))

    def test_timeout_while_dns_hangs(self):
        def hang(*_, flags, **__):
            if not flags:
                released.wait(120)
                answered.append(True)
            raise socket.gaierror(socket.EAI_AGAIN, "no answer")

        released, answered = threading.Event(), []
        self.addCleanup(released.set)
        self.enterContext(mock.patch("socket.getaddrinfo", hang))
        for call in lambda c: c.publish("a", "", timeout=0.02), lambda c: c.get("a", timeout=0.02):
            self.assertRaises(chorale.UnavailableError, call, chorale.dial("localhost:1", **PATIENT))
            self.assertRaises(chorale.UnavailableError, asyncio.run, call(chorale.aio.dial("localhost:1", **PATIENT)))
        self.assertEqual(answered, [])

    def test_timeout_in_the_queue(self):
        held = Held(stored(1))
        script = Script(self, [held, stored(2)])
        with ThreadPoolExecutor(1) as pool:
            pool.submit(script.client.publish, "t/a", "")
            held.arrived.wait()
            self.assertRaises(chorale.UnavailableError, script.client.publish, "t/b", "", timeout=0.01)
            self.assertRaises(chorale.UnavailableError, asyncio.run, script.aio.publish("t/b", "", timeout=0))
            held.released.set()
        script.client.publish("t/c", "")
        self.assertEqual(all_topics(script), [["a"], ["c"]])
        self.assertRaises(chorale.InvalidError, script.client.get, "a", timeout="1")

    def test_close_fails_the_pending_calls(self):
        async def main():
            held = Held(b"")
            c = Script(self, [held], close_timeout=0).aio
            tasks = await behind(held, c.publish("a", ""), c.publish("b", ""))
            await c.close()
            results = await asyncio.gather(*tasks, return_exceptions=True)
            held.released.set()
            return list(map(type, results))

        self.assertEqual(asyncio.run(main()), [chorale.UncertainError, chorale.ClosedError])

    def test_state(self):
        self.enterContext(mock.patch("chorale._state._PAUSE_SECONDS", 0.001))
        script, changes = Script(self, itertools.repeat(lambda _: response)), queue.SimpleQueue()
        response = answer({})
        address = script.client._cluster.nodes.all[0].address
        client = chorale.dial(address, token="", tls_ca="", stall_timeout=600, on_state=changes.put)
        self.assertEqual(changes.get(), "connected")

        for response, want in (  # noqa: B007
            (answer(dict(not_ready="no leader")), "disconnected"),
            (error(403, "DENIED"), "connected"),
            (error(401, "UNAUTHENTICATED"), "disconnected"),
            (answer({}), "connected"),
            (b"", "disconnected"),
        ):
            self.assertEqual((changes.get(), client.state), (want, want))
        client.close()
        self.assertEqual((changes.get(), client.state, client.stats.retries), ("closed", "closed", 0))

    def test_first_read_of_the_state_after_a_call(self):
        client = Script(self, itertools.chain([stored(1)], itertools.repeat(SILENCE))).client
        client.publish("a", "")
        self.assertEqual(client.state, "connected")

    def test_state_asks_the_other_nodes_at_once(self):
        """The third answer must not wait for the second."""
        script, changes = Script(self, [b"", SILENCE, answer({})]), queue.SimpleQueue()
        addresses = [f"http://{script.client._cluster.nodes.all[0].address}/{prefix}" for prefix in "abc"]
        self.enterContext(mock.patch("chorale._state._PAUSE_SECONDS", 1e6))
        with chorale.dial(*addresses, **PATIENT | dict(stall_timeout=1e6, on_state=changes.put)):
            self.assertEqual(changes.get(timeout=120), "connected")

    def test_timeout_names_the_cause(self):
        waits, now = [], time.monotonic
        script = Script(self, [error(503, "NOT_READY")], on_wait=waits.append)
        with mock.patch("time.monotonic", lambda: now() + 3600 * len(waits)):
            self.assertRaisesRegex(chorale.UnavailableError, r"600 s \(node ", script.client.get, "a", timeout=600)

    def ready_node(self):
        return Script(self, itertools.repeat(answer({}))).client._cluster.nodes.all[0].address

    def test_on_state_may_wait_for_the_loop(self):
        async def main():
            def on_state(state):
                asyncio.run_coroutine_threadsafe(changes.put(state), loop).result(120)

            changes, loop = asyncio.Queue(), asyncio.get_running_loop()
            async with chorale.aio.dial(self.ready_node(), on_state=on_state, **PATIENT):
                self.assertEqual(await changes.get(), "connected")
            self.assertEqual(changes.get_nowait(), "closed")

        with mock.patch("chorale._state._REPORT_SECONDS", 120):
            asyncio.run(main())

    def test_on_state_after_a_fork(self):
        code = """if True:
            import os, queue, sys, chorale
            changes = queue.SimpleQueue()
            client = chorale.dial(sys.argv[1], token="", tls_ca="", stall_timeout=600, on_state=changes.put)
            changes.get()
            if os.fork():
                sys.exit(os.wait()[1] != 0)
            client.status()
            assert changes.get(timeout=120) == "connected"
        """
        subprocess.run([sys.executable, "-B", "-c", code, self.ready_node()], check=True)

    def test_loop_that_cannot_watch_sockets(self):
        """Such is the default loop of Windows."""

        class Loop(asyncio.SelectorEventLoop):
            def add_reader(self, *_):
                raise NotImplementedError

            add_writer = run_in_executor = add_reader

        async def main():
            c = Script(self, [(stream(), SILENCE)] * 20 + [stored(1)]).aio
            readers = [asyncio.create_task((await c.subscribe("a")).next()) for _ in range(20)]
            ack = await c.publish("a", "")
            self.assertFalse(any(r.done() for r in readers))
            return ack, sum(t.name == "chorale sockets" for t in threading.enumerate())

        with asyncio.Runner(loop_factory=Loop) as runner:
            self.assertEqual(runner.run(main()), (Ack(1), 1))

    def test_blocking_client_lacks_asyncio(self):
        code = "import sys, chorale; chorale.dial('a:1', token=''); sys.exit('asyncio' in sys.modules)"
        subprocess.run([sys.executable, "-B", "-c", code], check=True)
