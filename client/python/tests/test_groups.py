"""Tests of consumer groups on a real cluster. client/interop/groups_test.go adds faults."""

import asyncio
import functools
import itertools
import os
import queue
import string
import threading
import time
import unittest
from concurrent.futures import Future
from contextlib import suppress
from unittest import mock

import chorale
import chorale.aio
from chorale import Message, _groups
from chorale._cluster import Cluster
from chorale._io import Broken
from chorale._io import run as _run

from .interrupt import Alarm, Interruption
from .test_cluster import NODES, setUpModule

__all__ = ["setUpModule"]  # unittest calls it

PATIENCE = 300  # seconds
OPTIONS = dict(connect_timeout=PATIENCE, stall_timeout=PATIENCE)


def until(condition):
    deadline = time.monotonic() + PATIENCE
    while not condition():
        assert time.monotonic() < deadline, "timeout"
        time.sleep(0.02)


class Scenarios:
    """The tests for both clients. Each test has its own subtree."""

    def setUp(self):
        self.client = self.enterContext(chorale.dial(*NODES, **OPTIONS))
        self.own = self.module.dial(*NODES, **OPTIONS)  # the client under test
        self.addCleanup(self.call, self.own.close)
        self.root = f"groups/{os.urandom(8).hex()}"
        self.name, self.out = self.root + "/../ü ?%", self.root + "/out"

    def consumer(self, **options):
        return self.own.consumer(self.name, self.root + "/in/*", **dict(timeout=600) | options)

    def start(self, consumer, handler):
        """Run a consumer in a thread, and return a future."""

        def run():
            try:
                result.set_result(self.consume(consumer, handler))
            except BaseException as e:
                result.set_exception(e)

        result = Future()
        threading.Thread(target=run, daemon=True).start()
        self.addCleanup(consumer.stop)
        return result

    def publish(self, *payloads, key="a", headers=()):
        messages = [Message(f"{self.root}/in/{key}", str(p), headers=headers) for p in payloads]
        return [ack.seq for ack in self.client.publisher().publish_many(messages)]

    def echo(self, m):
        return Message(self.out, m.payload)

    def outputs(self):
        return [m.payload.decode() for m in self.client.subscribe(self.out, until_tip=True)]

    def drain(self, last, handler=None, **options):
        """Consume up to the message with this payload."""

        def handle(m):
            outputs = (handler or self.echo)(m)
            if m.payload == last:
                consumer.stop()
            return outputs

        consumer = self.consumer(**options)
        self.consume(consumer, handle)

    def blocked(self, seq=None):
        """Wait until a slot has a failure, and return that."""

        def failures():
            found[:] = [s.failure for g in self.client.groups(self.name) for s in g.slots]
            return [f for f in found if f and seq in (None, f.seq)]

        found = []
        until(failures)
        return next(f for f in found if f)

    def test_stop_and_continue(self):
        seqs = self.publish(*range(2000))
        self.drain(b"700")
        self.assertEqual(self.client.group(self.name).slots[0].position.seq, seqs[700])
        self.drain(b"1999", lambda m: [self.echo(m)] * (int(m.payload) % 3))
        rest = [str(i) for i in range(701, 2000) for _ in range(i % 3)]
        self.assertEqual(self.outputs(), [str(i) for i in range(701)] + rest)

    def test_nothing_waits_for_the_interval_of_positions(self):
        def handle(m):
            if m.payload == b"bad":
                raise KeyError("no")
            return self.echo(m) if m.payload == b"output" else None

        self.enterContext(mock.patch("chorale._lease._POSITION_SECONDS", 3600))
        self.enterContext(mock.patch("chorale._lease._AHEAD_MESSAGES", 10))
        seqs = self.publish(*range(35))
        self.drain(b"34", handle)
        self.assertEqual(self.client.group(self.name).slots[0].position.seq, seqs[-1])

        self.start(self.consumer(on_failure=lambda *_: None), handle)
        for count in 1, 2:
            self.publish("none")
            self.publish("output")
            until(lambda: len(self.outputs()) == count)
        self.blocked(self.publish("none", "bad")[1])

    def test_attempts_and_dead_letter(self):
        def handle(m):
            calls.append((m.payload, m.attempt))
            if m.payload == b"bad" or m.payload == b"flaky" and m.attempt == 1:
                raise KeyError("no")
            return Message(self.out + "//" * (m.payload == b"invalid output"), m.payload)

        calls, failures, dead = [], [], self.root + "/dead"
        headers = [("small", b"\xff"), ("large", b"x" * 65500)]
        _, bad, invalid, _ = self.publish("flaky", "bad", "invalid output", "end", headers=headers)
        options = dict(attempts=2, on_failure=lambda m, e: failures.append(type(e)))
        self.drain(b"end", handle, dead_letter=dead, **options)
        self.assertEqual(calls[:4], [(b"flaky", 1), (b"flaky", 2), (b"bad", 1), (b"bad", 2)])
        self.assertEqual(failures, [KeyError] * 3 + [chorale.InvalidError] * 2)
        self.assertEqual(self.outputs(), ["flaky", "end"])
        first, second = self.client.subscribe(f"{dead}/_dead/{self.root}/in/a", until_tip=True)
        want = {
            "chorale-error": b"KeyError: 'no'",
            "chorale-group": self.name.encode(),
            "chorale-topic": f"{self.root}/in/a".encode(),
            "chorale-seq": b"%d" % bad,
            "small": b"\xff",
        }
        self.assertEqual((first.payload, dict(first.headers)), (b"bad", want))
        self.assertEqual(dict(second.headers)["chorale-seq"], b"%d" % invalid)
        with self.assertRaisesRegex(chorale.InvalidError, "its own dead-letter topic"):
            self.drain(b"", dead_letter=self.root + "/in")

        own, call = self.own, self.call
        letters = call(own.dead_letters, self.name)
        self.assertEqual([letter.input.seq for letter in letters], [bad, invalid])
        self.assertEqual(call(own.drop_dead_letters, self.name, id=letters[1].id), 1)
        self.start(self.consumer(), self.echo)
        self.assertEqual(call(own.retry_dead_letters, self.name), 1)
        until(lambda: self.client.group(self.name).dead_letters == 0)
        self.publish("next")
        until(lambda: self.outputs() == ["flaky", "end", "bad", "next"])

    def test_a_moved_slot_is_no_bad_message(self):
        """A commit by hand under the consumer's lease ends the consumer, and blames no input."""

        def handle(m):
            query = dict(slot=m.slot, lease=m.lease, position=str(elsewhere))
            _run(_groups.commit(self.client._cluster, self.name, query, [], time.monotonic()))
            return self.echo(m)

        start = chorale.after_seq(self.client.publish(self.out, "other").seq)
        with self.client.subscribe(self.root + "/in/*", start=start) as subscription:
            elsewhere = subscription.position
        self.publish("end")

        blamed = []
        with self.assertRaises(chorale.RefusedError) as refusal:
            self.drain(b"end", handle, on_failure=lambda m, e: blamed.append(e))
        self.assertEqual((refusal.exception.code, blamed), ("POSITION_DIFFERS", []))

    def test_no_exception_of_a_handler_ends_the_consumer(self):
        def handle(m):
            if m.attempt == 1:
                raise failures[int(m.payload)]
            return self.echo(m)

        lost = chorale.RefusedError("another lease has ended")
        lost.code = "LEASE_LOST"
        failures = [asyncio.CancelledError(), BaseExceptionGroup("", [GeneratorExit()]), chorale.ClosedError(), lost]
        self.publish(*range(4))
        self.drain(b"3", handle, on_failure=lambda m, e: None)
        self.assertEqual(self.outputs(), list("0123"))

    def test_a_claimed_publisher_has_room(self):
        """A handler can pass on the headers of any message, including those about its publisher."""
        headers = [("k", b"x" * ((64 << 10) - 5)), ("claimed-publisher", b"root")]
        self.publish("end", headers=headers)
        self.drain(b"end", lambda m: Message(self.out, m.payload, headers=m.headers))
        self.assertEqual(self.outputs(), ["end"])

    def misbehave(self, m):
        """Only the node knows its limit for payloads."""
        if m.payload == b"error":
            raise KeyError("no")
        return Message(self.out, bytes(2 << 20) if m.payload == b"refused" else m.payload)

    def test_failure_blocks_only_its_slot(self):
        want = []
        self.start(self.consumer(slots=4, on_failure=lambda m, e: None), self.misbehave)
        for kind in "error", "refused":
            _, seq, _ = self.publish("before", kind, "after")
            self.blocked(seq)
            self.assertEqual([o for o in self.outputs() if o != "other"], want + ["before"])
            count = len(self.outputs())
            others = [Message(f"{self.root}/in/{key}", "other") for key in range(30)]
            self.client.publisher().publish_many(others)
            until(lambda: len(self.outputs()) > count)
            self.client.skip(self.name, seq)
            until(lambda: len(self.outputs()) == count + 31)
            want += "before", "after"

    def test_batches(self):
        def handle(inputs):
            sizes.append(len(inputs))
            return [self.misbehave(m) for m in inputs]

        sizes = []
        self.publish(*range(20), "error", *range(20, 40), "refused", *range(40, 60))
        options = dict(attempts=1, dead_letter=self.root + "/dead", on_failure=lambda m, e: None)
        consumer = self.consumer(**options)
        consumer.run = functools.partial(consumer.run_batches, max_batch=16)
        self.start(consumer, handle)
        until(lambda: self.outputs() == [str(i) for i in range(60)])
        letters = [letter.input.payload for letter in self.client.dead_letters(self.name)]
        self.assertEqual(letters, [b"error", b"refused"])
        self.assertIn(max(sizes), range(2, 17))

    def test_erasure_overtakes_a_handler(self):
        def handle(m):
            if m.payload == b"secret":
                self.client.delete(self.root + "/*/a", erase=True)
                self.publish("end")
            seen.append(m.payload)
            return self.echo(m)

        def forget(deletion):
            seen.append(deletion.erased)
            if len(seen) == 2:
                raise KeyError("no")

        self.out, seen = self.root + "/out/a", []
        self.publish("secret")
        self.drain(b"end", handle, on_deleted=forget, on_failure=lambda m, e: None)
        self.assertEqual((seen, self.outputs()), ([b"secret", True, True, b"end"], ["end"]))

    def test_rolling_deploy(self):
        old = self.start(self.consumer(slots=4), self.echo)
        self.publish("old")
        until(self.outputs)
        new = self.own.consumer(self.name, self.root + "/in/**", slots=2, timeout=600)
        run = self.start(new, lambda m: Message(self.out, b"new " + m.payload))
        until(lambda: len(self.client.group(self.name).slots) == 2)
        self.publish("deep", key="a/b")
        until(lambda: self.outputs() == ["old", "new deep"])
        new.stop()
        run.result(PATIENCE)
        self.publish("back")
        until(lambda: self.outputs() == ["old", "new deep", "back"])
        self.assertFalse(old.done())

    def test_slow_handler_keeps_its_lease(self):
        """Otherwise the standby would get the slot, and the message."""

        def handle(m):
            self.start(standby, lambda m: None)
            until(lambda: any(m.name == "standby" for m in self.client.group(self.name).members))
            time.sleep(3 * timeout)  # with asyncio, `consume` runs this in a thread
            return self.echo(m)

        for timeout in 1, 4, 16:  # an overloaded machine can't renew within a second
            self.setUp()
            standby = self.consumer(member="standby")
            self.publish("slow")
            self.drain(b"slow", handle, timeout=timeout)
            if self.outputs() == ["slow"]:
                return
        self.fail("the lease was lost")

    def test_release_while_another_slot_is_busy(self):
        """The timeout is so long that a slot can move only if its owner releases it."""

        def first(m):
            if m.slot == 0:  # a member keeps its lowest slots
                busy.set()
                proceed.wait()
            else:
                time.sleep(0.01)
            return self.echo(m)

        def publish(numbers):
            messages = [Message(f"{self.root}/in/{key}", f"{key}{i:02}") for key in keys for i in numbers]
            self.client.publisher().publish_many(messages)

        def owners():
            return {s.owner for s in self.client.group(self.name).slots if s.owner}

        busy, proceed, moved = threading.Event(), threading.Event(), queue.Queue()
        self.addCleanup(proceed.set)
        keys = string.ascii_letters  # the root is random, so a few keys could all have the same slot
        publish(range(15))

        consumers = [self.consumer(slots=2, member=name) for name in ("one", "two")]
        runs = [self.start(consumers[0], first)]
        self.assertTrue(busy.wait(PATIENCE))
        until(lambda: all(s.owner for s in self.client.group(self.name).slots))

        runs.append(self.start(consumers[1], lambda m: moved.put(m.slot) or self.echo(m)))
        until(lambda: len(owners()) == 2)
        publish([15])  # the first member may have left nothing in the slot
        self.assertEqual(moved.get(timeout=PATIENCE), 1)
        members = self.client.group(self.name).members
        self.assertEqual([(m.name, m.slots) for m in members], [("one", (0,)), ("two", (1,))])

        proceed.set()
        want = sorted(f"{key}{i:02}" for key in keys for i in range(16))
        until(lambda: len(self.outputs()) >= len(want))
        for consumer, run in zip(consumers, runs):
            consumer.stop()
            run.result(PATIENCE)
        self.assertEqual(sorted(self.outputs(), key=lambda text: text[0]), want)

    def test_manage(self):
        own, call, inputs = self.own, self.call, self.root + "/in/*"
        self.assertRaises(chorale.NoGroupError, call, own.group, self.name)
        self.assertRaises(chorale.NoGroupError, self.consume, own.consumer(self.name), self.echo)
        old, _ = self.publish("old", "skipped")
        g = call(own.create_group, self.name, inputs, slots=3, key_levels=3, start=chorale.tip())
        self.assertEqual((g.filters, len(g.slots), g.key_levels, g.members), ((inputs,), 3, 3, ()))
        self.assertEqual(call(own.groups, self.root + "/**"), [g])
        self.assertEqual(call(own.preview_seek, self.name, chorale.first()), chorale.SeekPreview(0, 2))
        self.assertRaises(chorale.RefusedError, call, own.preview_skip, self.name)
        (bad,) = self.publish("bad")
        self.assertEqual([call(own.skip, self.name, bad).duplicate for _ in "12"], [False, True])
        self.assertEqual(call(own.group, self.name).skips, (chorale.Skip(bad, 0, ""),))

        run = self.start(own.consumer(self.name), self.echo)
        self.publish("new")
        until(lambda: self.outputs() == ["new"])
        call(own.seek_group, self.name, chorale.after_seq(old))
        until(lambda: sorted(self.outputs()) == ["bad", "new", "new", "skipped"])
        call(own.set_group_filters, self.name, inputs, self.root + "/more")
        self.client.publisher().publish(Message(self.root + "/more", "more"))
        until(lambda: self.outputs()[4:] == ["more"])
        self.assertTrue(call(own.delete_group, self.name))
        self.assertRaises(chorale.NoGroupError, run.result, PATIENCE)
        self.assertFalse(call(own.delete_group, self.name))

    def test_answers_to_commits_are_lost(self):
        def lossy(cluster, node, request, *rest):
            response = yield from attempt(cluster, node, request, *rest)
            if request.target.startswith(("commit/", "seek/")) and request.unanswered == 1:
                raise Broken("the answer is lost")
            return response

        attempt = Cluster.attempt
        self.publish(*range(1000))
        with mock.patch.object(Cluster, "attempt", lossy):
            self.drain(b"999")
            with self.assertRaises(chorale.UncertainError):  # a second seek could repeat outputs
                self.call(self.own.seek_group, self.name, chorale.first())
        self.assertEqual(self.outputs(), [str(i) for i in range(1000)])

    def test_subscription_is_named_and_reports(self):
        def handled():
            listed = _run(self.client._cluster.ask("subscriptions?search=" + self.root))
            return [(s["name"], s.get("handled", 0) >= seq) for s in listed["subscriptions"]]

        self.start(self.consumer(), self.echo)
        [seq] = self.publish("a")
        until(lambda: handled() == [(self.name, True)])

    def test_lag(self):
        self.publish(*range(5))
        self.drain(b"1")
        self.assertIsNone(self.call(self.own.group, self.name).lag)
        [listed] = self.call(self.own.groups, self.name, lag=True)
        for lag in listed.lag, self.call(self.own.group, self.name, lag=True).slots[0].lag:
            self.assertEqual((lag.messages, lag.exact, lag.loss), (3, True, "none"))

    def test_close(self):
        run = self.start(self.consumer(), self.echo)
        self.publish("a")
        until(self.outputs)
        self.call(self.own.close)
        self.assertRaises(chorale.ClosedError, run.result, PATIENCE)

    def test_gap(self):
        topic, gaps = "brief/" + self.root, []
        self.client.create_group(self.name, topic, start=chorale.tip())
        ack = self.client.publisher().publish(Message(topic))
        until(lambda: not self.client.get(topic))
        consumer = self.own.consumer(self.name, on_failure=lambda m, e: None)
        self.start(consumer, print)
        self.assertTrue(self.blocked().gap)
        consumer.stop()
        run = self.start(consumer := self.own.consumer(self.name, on_expired=gaps.append), print)
        until(lambda: self.client.group(self.name).slots[0].position.seq >= ack.seq)
        consumer.stop()
        run.result(PATIENCE)
        self.assertEqual([(gap.filter, gap.last) for gap in gaps], [(topic, ack.seq)])

    def test_invalid_outputs(self):
        self.publish("a")
        for outputs in (
            "text",
            Message(self.out, expected_last_seq=0),
            Message(self.out, unchanged=chorale.Unchanged(self.out, since=0)),
            Message(self.out, headers={"": "no key"}),
        ):
            failures = []
            consumer = self.consumer(on_failure=lambda m, e: failures.append(e) or consumer.stop())
            self.consume(consumer, lambda m: outputs)
            self.assertEqual([type(e) for e in failures], [chorale.InvalidError])

    def test_invalid_options(self):
        for options in dict(attempts=0), dict(slot=1), dict(dead_letter="a/*"), dict(start=0):
            self.assertRaises(chorale.InvalidError, self.consumer, **options)
        for options in dict(timeout=0), dict(timeout=601), dict(slots=0), dict(slots=257):
            self.assertRaises(chorale.InvalidError, self.drain, b"", **options)


class BlockingTest(Scenarios, unittest.TestCase):
    module = chorale

    def call(self, method, *args, **keywords):
        return method(*args, **keywords)

    def consume(self, consumer, handler):
        consumer.run(handler)

    def test_keyboard_interrupt(self):
        def handle(m):
            yield self.echo(m)
            if m.payload == b"2":
                raise KeyboardInterrupt

        self.publish(*range(4))
        self.assertRaises(KeyboardInterrupt, self.consumer().run, handle)
        self.assertEqual(self.outputs(), ["0", "1"])

    def test_signal_at_every_point(self):
        """After the exception, the member has left, and another call continues."""
        threads = threading.active_count()
        self.enterContext(mock.patch("sys.unraisablehook"))  # a point can be in a finalizer
        for point in itertools.count(0, 3):
            self.publish(point)
            with suppress(Alarm), Interruption(point) as interruption:
                self.drain(b"%d" % point, attempts=1, on_failure=lambda m, e: None)
            until(lambda: threading.active_count() <= threads)
            self.publish(end := f"{point} end")
            self.drain(end.encode())
            if not interruption.happened:
                break
        want = [f"{i}{suffix}" for i in range(0, point + 1, 3) for suffix in ("", " end")]
        self.assertEqual(self.outputs(), want)

    def test_fork_in_handler(self):
        """The child can't continue the parent's call, and doesn't disturb it."""

        def handle(m):
            if m.payload == b"fork" and (pid := os.fork()):
                statuses.append(os.waitpid(pid, 0)[1])
            return self.echo(m)

        parent, statuses, status = os.getpid(), [], 1
        self.publish("fork", "end")
        try:
            self.drain(b"end", handle)
        except chorale.ClosedError:
            status = 0
        finally:
            if os.getpid() != parent:
                os._exit(status)
        self.assertEqual((statuses, self.outputs()), ([0], ["fork", "end"]))

    def test_skip_interrupts_a_handler(self):
        def handle(m):
            if m.payload == b"hang":
                self.client.skip(self.name, m.seq)
                time.sleep(PATIENCE)
                raise KeyboardInterrupt
            return self.echo(m)

        self.publish("before", "hang", "after")
        with mock.patch("chorale._consumer._GRACE_SECONDS", 0.1):
            self.drain(b"after", handle)
        self.assertEqual(self.outputs(), ["before", "after"])

    def test_hung_handler_holds_only_its_slot(self):
        def handle(m):
            if m.payload == b"hang":
                hanging.put(m.slot)
                proceed.wait()
            return self.echo(m)

        def shares():
            return sorted((m.slots for g in self.client.groups(self.name) for m in g.members), key=len)

        hanging, proceed = queue.Queue(), threading.Event()
        self.addCleanup(proceed.set)
        self.enterContext(mock.patch("chorale._consumer._HUNG_SECONDS", 0.5))
        for _ in "ab":
            self.start(self.consumer(slots=4), handle)
        until(lambda: list(map(len, shares())) == [2, 2])

        self.publish("hang")
        slot = hanging.get(timeout=PATIENCE)
        until(lambda: shares() == [(slot,), tuple(s for s in range(4) if s != slot)])
        proceed.set()
        until(lambda: list(map(len, shares())) == [2, 2] and self.outputs() == ["hang"])
        self.assertTrue(hanging.empty())

    def test_hung_batch_is_narrowed(self):
        def operate():
            for part in "batch", "":
                self.blocked(bad if not part else None)
                preview = self.client.preview_skip(self.name)
                parts.append(preview.skip.part)
                self.client.skip(self.name, preview.skip)

        def handle(inputs):
            sizes.append(len(inputs))
            if any(m.seq == bad for m in inputs):
                time.sleep(PATIENCE)
                raise KeyboardInterrupt
            if inputs[-1].payload == b"39":
                consumer.stop()
            return [self.echo(m) for m in inputs]

        parts, sizes, consumer = [], [], self.consumer()
        bad = self.publish(*range(5), "hang", *range(5, 40))[5]
        threading.Thread(target=operate, daemon=True).start()
        with mock.patch("chorale._consumer._GRACE_SECONDS", 0.1):
            consumer.run_batches(handle, max_batch=10)
        self.assertEqual((parts, self.outputs()), (["batch", ""], [str(i) for i in range(40)]))
        self.assertGreater(max(sizes[-3:]), 1)

    def test_async_handler(self):
        self.assertRaises(chorale.InvalidError, self.consumer().run, asyncio.sleep)


class AsyncioTest(Scenarios, unittest.TestCase):
    module = chorale.aio

    def call(self, method, *args, **keywords):
        return asyncio.run(method(*args, **keywords))

    def consume(self, consumer, handler):
        asyncio.run(consumer.run(lambda m: asyncio.to_thread(handler, m)))

    def test_cancellation(self):
        """A seek cancels the handler. So does a cancellation of the call, which still commits."""

        async def handle(m):
            if m.payload == b"hang":
                try:
                    await hanging.put(m.lease)
                    await asyncio.Event().wait()
                except asyncio.CancelledError:
                    raise OSError("a library hides the cancellation") from None
            return self.echo(m)

        async def main():
            consumer = self.consumer(attempts=1, dead_letter=self.out)
            task = asyncio.create_task(consumer.run(handle))
            lease = await hanging.get()
            await self.own.seek_group(self.name, chorale.after_seq(hang))
            self.assertGreater(await hanging.get(), lease)
            task.cancel()
            with self.assertRaises(asyncio.CancelledError):
                await task

        hanging = asyncio.Queue()
        hang, _, _ = self.publish("hang", "handled", "hang")
        asyncio.run(main())
        self.assertEqual(self.outputs(), ["handled"])

    def test_a_handler_cannot_cancel_the_consumer(self):
        """Whatever a call does to its task affects neither the consumer nor a later call."""

        async def throw(error):
            raise error

        async def task_group():
            async with asyncio.TaskGroup() as group:
                group.create_task(throw(OSError()))

        async def timeout():
            async with asyncio.timeout(0):
                await asyncio.Event().wait()

        async def cancel_and_wait():
            asyncio.current_task().cancel()
            await asyncio.Event().wait()

        async def cancel_and_raise():
            asyncio.current_task().cancel()
            raise KeyError

        async def cancel_and_return():
            asyncio.current_task().cancel()

        async def cancel_later():
            asyncio.get_running_loop().call_soon(asyncio.current_task().cancel)

        cases = [
            (task_group, ExceptionGroup),
            (timeout, TimeoutError),
            (lambda: throw(asyncio.CancelledError()), asyncio.CancelledError),
            (lambda: throw(GeneratorExit()), GeneratorExit),
            (cancel_and_wait, asyncio.CancelledError),
            (cancel_and_raise, KeyError),
            (cancel_and_return, None),
            (cancel_later, None),
        ]

        async def handle(m):
            if m.payload == b"end":
                consumer.stop()
            elif m.attempt == 1:
                await cases[int(m.payload)][0]()
            return self.echo(m)

        failures, payloads = [], [*map(str, range(len(cases))), "end"]
        self.publish(*payloads)
        consumer = self.consumer(on_failure=lambda m, e: failures.append(type(e)))
        asyncio.run(consumer.run(handle))
        self.assertEqual((failures, self.outputs()), ([kind for _, kind in cases if kind], payloads))

    def test_plain_handler(self):
        self.publish("a")
        run = self.consumer(dead_letter=self.out).run(self.echo)
        self.assertRaises(chorale.InvalidError, asyncio.run, run)
        self.assertEqual(self.outputs(), [])
