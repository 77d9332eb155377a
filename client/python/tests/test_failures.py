"""Tests of what a consumer does about failures, pauses and cancellations, with scripted nodes."""

import asyncio
import itertools
import math
import re
import threading
import time
import unittest
from unittest import mock

import chorale
from chorale import PermanentError, TemporaryError
from chorale._consumer import _Background
from chorale._failures import Patience, Streak, is_permanent

from .test_core import POSITION, SILENCE, Script, answer, batch, frames, record, stream


def caused(*errors):
    for outer, inner in itertools.pairwise(errors):
        outer.__cause__ = inner
    return errors[0]


def given(attempt, topic="a", letter=0):
    return chorale.Input(1, 0, None, topic, (), b"", slot=0, lease=1, attempt=attempt, letter=letter)


class RulesTest(unittest.TestCase):
    def test_marks(self):
        cycle, while_handling = KeyError(), OSError()
        while_handling.__context__ = PermanentError()
        for want, error in (
            (None, caused(cycle, OSError(), cycle)),
            (None, while_handling),
            (True, caused(KeyError(), PermanentError(), TemporaryError())),
            (False, caused(TemporaryError(), PermanentError())),
            (True, ExceptionGroup("", [PermanentError(), caused(KeyError(), PermanentError())])),
            (False, ExceptionGroup("", [PermanentError(), TemporaryError()])),
            (None, ExceptionGroup("", [PermanentError(), OSError()])),
        ):
            self.assertIs(is_permanent(error), want, repr(error))

    def test_an_outage_of_the_cluster_is_temporary(self):
        for outage in chorale.UnavailableError(), chorale.TLSError(), chorale.UncertainError():
            while_handling = KeyError()
            while_handling.__context__ = outage
            for error in outage, caused(KeyError(), OSError(), outage), while_handling, ExceptionGroup("", [outage]):
                self.assertIs(is_permanent(error), False, repr(error))
            self.assertIs(is_permanent(caused(PermanentError(), outage)), True)
        for other in chorale.ForgottenError(), chorale.DeniedError(), chorale.InvalidError():
            self.assertIsNone(is_permanent(other))

    def test_when_to_give_up(self):
        default, plain = Patience("dead", 3, None), OSError()
        for want, patience, m, error, seconds in (
            (False, default, given(50), plain, 299),
            (False, default, given(2), plain, 301),
            (True, default, given(3), plain, 300),
            (True, Patience("dead", 2, None), given(2), plain, 0),
            (False, Patience("dead", 2, 5), given(2), plain, 4),
            (True, Patience("dead", 3, 0), given(3), plain, 0),
            (False, Patience("dead", None, 0), given(50), plain, 1000),
            (True, Patience("dead", None, None), given(1), PermanentError(), 0),
            (False, default, given(50), TemporaryError(), 1000),
            (False, Patience(None, 3, None), given(50), PermanentError(), 1000),
            (False, default, given(50, topic=""), PermanentError(), 1000),
            (True, default, given(3, letter=7), plain, 0),
            (False, default, given(3, letter=7), TemporaryError(), 0),
        ):
            self.assertEqual(patience.gives_up(m, error, seconds), want, (patience, m, error, seconds))

    def test_a_handler_that_is_always_slow_does_not_hang(self):
        def run(seconds):
            nonlocal now
            now += seconds
            background._check_hung()
            kept.append(member.only_slot)

        member, now, kept = mock.Mock(slots=lambda: [0, 1]), 0, []
        background = _Background(member)
        with mock.patch("asyncio.get_running_loop"), mock.patch("chorale._consumer.time", monotonic=lambda: now):
            for seconds in 29, 100, 100, 150, 400:
                background.take(mock.Mock(lease=mock.Mock(slot=1), run=run), seconds)
        self.assertEqual(kept, [None, 1, None, None, 1])

    def test_the_clock_begins_again_after_a_pause(self):
        streak = Streak()
        with mock.patch("time.monotonic", side_effect=[10, 30, 500, 510]):
            self.assertEqual([streak.add(OSError(), resumed_at) for resumed_at in (0, 0, 400, 400)], [0, 20, 0, 10])

    def test_the_clock_begins_again_after_a_temporary_error(self):
        for outage in TemporaryError(), chorale.UnavailableError():
            streak = Streak()
            with mock.patch("time.monotonic", side_effect=[10, 30, 500, 510]):
                self.assertEqual([streak.add(e, 0) for e in (OSError(), outage, OSError(), OSError())], [0, 20, 0, 10])


class ConsumerTest(unittest.TestCase):
    def start(self, use_asyncio, messages, commit=lambda _: answer({}), **options):
        """Return a consumer whose only slot has the seqs from 1 to `messages`."""
        leased = {
            "event": "leased",
            "slot": 0,
            "slots": 1,
            "key_levels": 0,
            "lease": 1,
            "filters": ["**"],
            "seq": 0,
            "position": POSITION,
        }

        def respond(request):
            if "/join/" in request:
                return frames({"event": "joined", "cluster_id": "c"}, leased), SILENCE
            if "/messages" in request:
                return stream(batch(*map(record, range(1, messages + 1)), position=POSITION)), SILENCE
            return commit(request)

        self.script = Script(self, itertools.repeat(respond))
        return (self.script.aio if use_asyncio else self.script.client).consumer("g", "**", **options)

    def run_until_stopped(self, consumer, handle):
        async def handle_async(m):
            return handle(m)

        if isinstance(consumer, chorale.Consumer):
            consumer.run(handle)
        else:
            asyncio.run(consumer.run(handle_async))

    def committed(self):
        return [int(seq) for r in self.script.requests for seq in re.findall(r"/commit/.*seq%3D(\d+)", r)]

    def test_each_message_has_its_own_time(self):
        """Each attempt takes 100 s. The first and the third message fail for 200 s, and the second one for good."""

        def handle(m):
            nonlocal passed
            calls.append(m.seq)
            passed += 100
            if m.seq == 4:
                consumer.stop()
            elif m.seq == 2 or m.attempt <= 3:
                raise OSError

        self.enterContext(mock.patch("chorale._lease._FIRST_PAUSE", 1e-6))
        self.enterContext(mock.patch("chorale._failures.time", mock.Mock(monotonic=lambda: passed)))
        for use_asyncio in False, True:
            calls, passed = [], 0
            consumer = self.start(use_asyncio, 4, dead_letter="dead", on_failure=lambda *_: None)
            self.run_until_stopped(consumer, handle)
            self.assertEqual(calls, [1] * 4 + [2] * 4 + [3] * 4 + [4])
            self.assertEqual((consumer.stats, consumer.slots), (chorale.ConsumerStats(3, 10, 1), ()))

    def test_a_paused_consumer_commits_and_calls_nothing(self):
        def handle(m):
            calls.append((m.seq, consumer.paused, consumer.slots))
            consumer.pause()

        def commit(_):
            consumer.resume() if len(calls) < 3 else consumer.stop()
            return answer({})

        self.enterContext(mock.patch("chorale._lease._POSITION_SECONDS", 0))
        for use_asyncio in False, True:
            calls, consumer = [], self.start(use_asyncio, 5, commit)
            self.run_until_stopped(consumer, handle)
            self.assertEqual((calls, self.committed()), ([(seq, False, (0,)) for seq in (1, 2, 3)], [1, 2, 3]))

    def test_repeated_cancellation_still_commits(self):
        """anyio cancels a task in every round of the event loop, until the task ends."""

        async def handle(m):
            if m.seq == 4:
                hangs.set()
                await asyncio.Event().wait()

        async def main():
            task = asyncio.create_task(self.start(True, 4).run(handle))
            await hangs.wait()
            while task.cancel():  # noqa: ASYNC110 (anyio cancels in each turn of the loop)
                await asyncio.sleep(0)
            self.assertTrue(task.cancelled())

        hangs = asyncio.Event()
        asyncio.run(main())
        self.assertEqual(self.committed()[-1:], [3])

    def test_stop_interrupts_a_handler_that_hangs(self):
        def hangs(m):
            if m.seq == 3:
                consumer.stop()
            return m.seq == 3

        async def handle_async(m):
            await (asyncio.Event().wait() if hangs(m) else asyncio.sleep(0))

        def handle(m):
            if hangs(m):
                threading.Event().wait()

        for use_asyncio in False, True:
            consumer = self.start(use_asyncio, 4, timeout=0.01)
            with self.assertRaisesRegex(chorale.UncertainError, "hasn't returned"):
                asyncio.run(consumer.run(handle_async)) if use_asyncio else consumer.run(handle)
            self.assertEqual((self.committed()[-1], consumer.stats.failures), (2, 0))

    def test_lag_has_a_limit(self):
        script, now = (
            Script(self, itertools.repeat(b""), give_up_after=math.inf, connect_timeout=math.inf),
            time.monotonic,
        )
        self.enterContext(mock.patch("time.monotonic", lambda: now() + 3600 * len(script.requests)))
        self.assertRaisesRegex(chorale.UnavailableError, "timeout of 10 s", script.client.consumer("g").lag)
        lag = script.aio.consumer("g").lag(timeout=600)
        self.assertRaisesRegex(chorale.UnavailableError, "timeout of 600 s", asyncio.run, lag)

    def test_stop_ends_without_an_answer(self):
        for use_asyncio in False, True:
            consumer = self.start(use_asyncio, 1, lambda _: SILENCE)
            consumer._settings.cluster.silence.dead = 0.05
            self.assertRaises(chorale.UncertainError, self.run_until_stopped, consumer, lambda _, c=consumer: c.stop())
