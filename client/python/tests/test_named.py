"""A named publisher ends when a message takes no number, so that no later message takes it."""

import asyncio
import itertools
import unittest
from contextlib import suppress

import chorale
from chorale import Ack, Message

from .interrupt import Alarm, Interruption
from .test_core import Script, answer, error, refused, stored
from .test_publish import Held, all_topics, behind, topics

OPENED = [answer({"instance": 0, "last_number": 0})] * 2
DOWN = [error(503, "UNAVAILABLE")] * 2  # one for each node


def accept(request):
    return stored(1, len(topics(request)))


def broken_feed():
    yield Message("t/bad")
    raise KeyError


class NamedPublisherTest(unittest.TestCase):
    def publishers(self, responses):
        """Yield a script, a named publisher and a function that finishes its calls, for both clients."""
        for kind, finish in ("client", lambda result: result), ("aio", asyncio.run):
            script = Script(self, itertools.chain(responses, itertools.repeat(accept)), give_up_after=0)
            yield script, getattr(script, kind).publisher(producer="p"), finish

    def assert_ended(self, script, publisher, finish, cause):
        for call in lambda: publisher.publish("t/later", ""), publisher.open:
            with self.assertRaisesRegex(chorale.ClosedError, "create a new publisher") as caught:
                finish(call())
            self.assertIsInstance(caught.exception.__cause__, cause)
        self.assertNotIn(["later"], all_topics(script))

    def test_the_client_refuses_a_message(self):
        for want, call in (
            (chorale.InvalidError, lambda p: p.publish("t/bad", 1.5)),
            (chorale.InvalidError, lambda p: p.publish("t/bad")),
            (chorale.InvalidError, lambda p: p.publish("t/bad", "", timeout="1")),
            (chorale.InvalidError, lambda p: p.publish_atomic([])),
            (chorale.InvalidError, lambda p: p.publish_many([Message("t/good"), "bad"])),
            (KeyError, lambda p: p.publish_many(broken_feed())),
        ):
            for script, publisher, finish in self.publishers(OPENED):
                with self.assertRaises(want):
                    finish(call(publisher))
                self.assert_ended(script, publisher, finish, want)

    def test_a_node_refuses_a_message_or_the_client_gives_up(self):
        for want, cause, responses in (
            (chorale.InvalidError, chorale.InvalidError, [*OPENED, error(400, "INVALID")]),
            (chorale.DeniedError, chorale.DeniedError, [*OPENED, error(403, "DENIED")]),
            (chorale.QuotaError, chorale.QuotaError, [*OPENED, error(429, "QUOTA_EXCEEDED")]),
            (chorale.UnavailableError, chorale.UnavailableError, OPENED + DOWN),
            (chorale.UnavailableError, chorale.UnavailableError, DOWN + OPENED),
            (chorale.UncertainError, chorale.UnavailableError, [*OPENED, b"", b"", *OPENED]),
        ):
            for script, publisher, finish in self.publishers(responses):
                with self.assertRaises(want):
                    finish(publisher.publish("t/bad", ""))
                self.assert_ended(script, publisher, finish, cause)

    def test_failures_that_leave_no_number_unused(self):
        responses = [*DOWN, *OPENED, refused("CONDITION_FAILED", index=0)]
        for script, publisher, finish in self.publishers(responses):
            with self.assertRaises(chorale.UnavailableError):
                finish(publisher.open())
            with self.assertRaises(chorale.ConditionError):
                finish(publisher.publish("t/a", ""))
            self.assertEqual(finish(publisher.publish_many([])), [])
            finish(publisher.publish("t/b", ""))
            self.assertEqual(script.sent("Number"), ["1", "2"])

    def test_fencing_is_reported_after_an_uncertain_message(self):
        for _, publisher, finish in self.publishers([*OPENED, b"", error(409, "FENCED")]):
            for want in chorale.UncertainError, chorale.FencedError:
                with self.assertRaises(want):
                    finish(publisher.publish("t/a", ""))

    def test_only_the_calls_before_the_failed_one_go_on(self):
        def cancel_at_once(call):
            task = asyncio.create_task(call)
            task.cancel()
            return task

        def respond(request):
            if "bad" in topics(request):
                return error(400, "INVALID")
            accepted.extend(topics(request))
            return accept(request)

        async def main(fail):
            held = Held(stored(1))
            script = Script(self, itertools.chain(OPENED, [held], itertools.repeat(respond)))
            p = script.aio.publisher(producer="p")
            tasks = await behind(held, p.publish("t/a", ""), p.publish("t/b", ""), p.publish("t/c", ""))
            tasks += fail(p), asyncio.create_task(p.publish("t/d", ""))
            await asyncio.sleep(0)
            held.released.set()
            return list(map(type, await asyncio.gather(*tasks, return_exceptions=True)))

        for want, fail in (
            (chorale.InvalidError, lambda p: asyncio.create_task(p.publish("t/bad", ""))),
            (chorale.InvalidError, lambda p: asyncio.create_task(p.publish("t/x", 1.5))),
            (asyncio.CancelledError, lambda p: cancel_at_once(p.publish("t/x", ""))),
            (asyncio.CancelledError, lambda p: cancel_at_once(p.publish_atomic([Message("t/x")]))),
            (asyncio.CancelledError, lambda p: cancel_at_once(p.publish_many([Message("t/x")]))),
        ):
            accepted = []
            self.assertEqual(asyncio.run(main(fail)), [Ack, Ack, Ack, want, chorale.ClosedError])
            self.assertEqual(accepted, ["b", "c"])

    def test_a_call_that_is_closed_before_it_begins(self):
        """A TaskGroup does that once one of its tasks has failed."""
        script = Script(self, [*OPENED, accept])
        publisher = script.aio.publisher(producer="p")
        publisher.publish("t/a", "").close()
        self.assert_ended(script, publisher, asyncio.run, asyncio.CancelledError)

    def test_a_signal_lets_no_later_message_pass_a_refused_one(self):
        def respond(request):
            if "/producers/" in request:
                return OPENED[0]
            return error(400, "INVALID") if "bad" in topics(request) else accept(request)

        client = Script(self, itertools.repeat(respond)).client
        for point in itertools.count(2):  # the first two points are before the call has any code of its own
            publisher = client.publisher(producer="p")
            publisher.open()
            with suppress(Alarm, chorale.InvalidError), Interruption(point) as interruption:
                publisher.publish("t/bad", "")
            with self.assertRaises((chorale.ClosedError, chorale.UncertainError), msg=point):
                publisher.publish("t/later", "")
            if not interruption.happened:
                break
