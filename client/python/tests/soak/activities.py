"""What Python programs do to a client. Each activity is one short step, which a round repeats in its own thread."""

import asyncio
import itertools
import logging
import os
import pickle
import random
import signal
import sys
import time
import traceback
from contextlib import contextmanager, suppress

import chorale
import chorale.aio
from chorale import Message

from .model import WINDOW, Call, Log, Read, want

TOPICS = ["a/x", "a/y", "a/x/deep", "b/x", "b/y"]
FILTERS = ["**", "a/**", "*/x", "b/y", "a/*/deep", "none"]
PATIENT = {"connect_timeout": 3600, "give_up_after": 3600, "stall_timeout": 3}
HASTY = {"connect_timeout": 0.2, "give_up_after": 0.2, "stall_timeout": 0.2}
DEAD_NODE = "127.0.0.1:1"
CLIENT_FILES = os.path.dirname(chorale.__file__) + os.sep

# A run fails unless each of these has happened.
REQUIRED = [
    "publishes acknowledged",
    "publishes not stored",
    "publishes in doubt",
    "publishes in doubt that were stored",
    "deliveries checked",
    "UncertainError",
    "UnavailableError",
    "ConditionError",
    "FencedError",
    "NumberReusedError",
    "repeats by a named producer",
    "forks",
    "forks during a publish",
    "interrupted publishes",
    "interrupted reads",
    "publishes from a signal handler",
    "publishes from a logging handler",
    "cancelled publishes",
    "cancelled reads",
    "event loops",
    "breaks",
    "read timeouts",
    "resumes",
]


class Interrupt(Exception):
    """A signal handler raises it."""


class Soak:
    """The state that all activities share. Its clients and publishers last for the whole run."""

    def __init__(self, nodes):
        self.nodes, self.log = nodes, Log()
        self.process, self.child = "parent", None
        self.clock = itertools.count(1)
        self.start = self.acknowledged = 0  # the end of the stream before this round, and a recent seq
        self.publishing = set()  # the calls in progress
        self.on_alarm = self.raised = None
        signal.signal(signal.SIGALRM, self.alarm)
        self.client, self.hasty = chorale.dial(*nodes, **PATIENT), chorale.dial(*nodes, **HASTY)
        self.aio = chorale.aio.dial(*nodes, **PATIENT)
        self.publishers = {
            "shared": self.client.publisher(),
            "hasty": self.hasty.publisher(),
            "tasks": self.aio.publisher(),
            "loops": self.aio.publisher(),
            "opened": self.client.publisher(producer="opened"),
        }
        self.publishers["opened"].open()
        self.follower = Reader("the follower", ("**",), 0, self.client.subscribe("**"))
        self.aio_follower = Reader("the asyncio follower", ("a/**",), 0, asyncio.run(self.aio.subscribe("a/**")))

    def close(self):
        for reader in self.follower, self.aio_follower:  # closing a client only shuts their sockets down
            reader.subscription.close()
        for client in self.client, self.hasty:
            client.close()
        asyncio.run(self.aio.close())

    def alarm(self, _, frame):
        """Run on_alarm, but only inside the client: this test and module logging don't survive exceptions."""
        while frame and frame.f_code.co_filename not in (__file__, logging.__file__):
            if frame.f_code.co_filename.startswith(CLIENT_FILES) and self.on_alarm:
                return self.on_alarm()
            frame = frame.f_back

    def unraisable(self, error):
        """Python drops the exceptions of finalizers. That excuses only those of the signal handler."""
        if error is not self.raised:
            return False
        self.raised = None
        return True


class Reader:
    """A subscription and what it has delivered after a seq."""

    def __init__(self, name, filters, after, subscription):
        self.name, self.filters, self.after, self.subscription = name, filters, after, subscription
        self.got, self.last = [], None  # the last message of those that were recorded

    @property
    def position(self):
        """After all that was delivered. The subscription's own position can still be before the last message."""
        last = self.got[-1] if self.got else self.last
        own = self.subscription.position
        return last.position if last and last.seq > own.seq else own

    def record(self, log):
        to = self.position.seq
        self.last = self.got[-1] if self.got else self.last
        got = [(m.seq, m.topic, m.payload) for m in self.got]
        log.reads.append(Read(self.name, self.filters, self.after, to, got))
        self.after, self.got = to, []


class Publishing(logging.Handler):
    def __init__(self, actor):
        super().__init__()
        self.actor = actor

    def emit(self, record):
        self.actor.publish("shared")
        self.actor.count("publishes from a logging handler")


class Actor(random.Random):
    """Runs activities with its own random numbers."""

    def __init__(self, seed, soak):
        super().__init__(seed)
        self.soak = soak

    def count(self, event):
        self.soak.log.events.append(event)

    def moment(self):
        """Return a time between 30 microseconds and 30 milliseconds."""
        return 10 ** self.uniform(-4.5, -1.5)

    # Publishing

    def draw(self, name, size=1, atomic=True):
        begin = next(self.soak.clock)
        messages = [
            (self.choice(TOPICS), f"{self.soak.process} {begin}.{i} ".encode() + self.randbytes(self.randrange(600)))
            for i in range(size)
        ]
        call = Call(f"{name} in {self.soak.process}", messages, atomic, begin)
        self.soak.log.calls.append(call)
        return call

    @contextmanager
    def recording(self, call, *expected):
        """Record the outcome of a call. The body adds its Acks to the list. Other errors than `expected` pass."""
        acks = []
        self.soak.publishing.add(call.begin)
        try:
            yield acks
        except expected as error:
            self.count(type(error).__name__)
            if not isinstance(error, chorale.UncertainError):
                call.outcome = "not stored"
        else:
            call.outcome, call.seqs = "acknowledged", [ack.seq for ack in acks]
            if call.atomic:
                call.seqs = [acks[0].seq + i for i in range(len(call.messages))]
            self.soak.acknowledged = call.seqs[-1]
        finally:
            call.end = min(call.end, next(self.soak.clock))
            self.soak.publishing.discard(call.begin)

    def send(self, publisher, call):
        """Return what the publisher returns for a call: an Ack, a list of them, or a coroutine."""
        messages = [Message(*m) for m in call.messages]
        if not call.atomic:
            return publisher.publish_many(iter(messages))
        return publisher.publish_atomic(messages) if len(messages) > 1 else publisher.publish(messages[0])

    def draw_any(self, name):
        return self.draw(name, self.choice([1, 1, 2, 5]), atomic=self.random() < 0.7)

    def publish(self, name, *expected, publisher=None):
        call = self.draw_any(name)
        with self.recording(call, *expected) as acks:
            result = self.send(publisher or self.soak.publishers[name], call)
            acks += [result] if call.atomic else result
        return call

    def be_refused(self, name, error, publisher=None):
        """If a node fails, the client can't know the outcome. Even then, nothing may be stored."""
        call = self.publish(name, error, chorale.UncertainError, publisher=publisher)
        want(call.outcome != "acknowledged", f"{call} should have raised {error.__name__}")
        call.outcome = "not stored"

    async def publish_async(self, name, publisher=None):
        call = self.draw_any(name)
        if name == "tasks":  # only one event loop uses it at a time, so even calls that overlap have an order
            call.end = call.begin
        try:
            with self.recording(call) as acks:
                result = await self.send(publisher or self.soak.publishers[name], call)
                acks += [result] if call.atomic else result
        except asyncio.CancelledError:
            self.count("cancelled publishes")
            raise

    def share_a_publisher(self):
        self.publish("shared")
        if self.random() < 0.1:
            call = self.draw("shared")
            with self.recording(call, chorale.ConditionError):
                self.soak.publishers["shared"].publish(Message(*call.messages[0], expected_last_seq=1 << 40))
                want(False, "a false condition passed")

    def give_up_early(self):
        self.publish("hasty", chorale.UncertainError, chorale.UnavailableError)

    def restart_a_producer(self):
        """An instance ends in doubt, a second one takes over, and a third one repeats the last number."""
        client, name = self.soak.client, "named"
        old, new = self.soak.aio.publisher(producer=name), client.publisher(producer=name)

        async def end_in_doubt():
            await old.open()
            await self.cancel_soon(self.publish_async(name, old))

        self.run_loop(end_in_doubt())
        number, call = new.open() + 1, self.draw(name)
        with self.recording(call) as acks:
            acks.append(self.send(new, call))
        want(client.last_number(name) == number, f"the last number isn't {number}")
        again = client.publisher(producer=name, first_number=number)
        ack = self.send(again, call)
        want(ack.duplicate and ack.seq == call.seqs[0], f"got {ack} for a repeat of seq {call.seqs}")
        self.count("repeats by a named producer")
        self.be_refused(name, chorale.FencedError, publisher=new)
        again = client.publisher(producer=name, first_number=number)
        self.be_refused(name, chorale.NumberReusedError, publisher=again)

    def publish_from_logging(self):
        """The client logs a failover, and a handler publishes that with the same publisher as other threads."""
        logger, handler = logging.getLogger("chorale"), Publishing(self)
        logger.setLevel(logging.INFO)
        logger.addHandler(handler)
        try:
            with chorale.dial(DEAD_NODE, *self.soak.nodes, **PATIENT) as client:
                self.publish(f"brief {next(self.soak.clock)}", publisher=client.publisher())
            time.sleep(0.2)
        finally:
            logger.removeHandler(handler)
        time.sleep(0.2)  # an outage blocks all threads that log, so leave them time without the handler

    # Reading

    def somewhere(self):
        """Return random filters, and a seq to start after."""
        return tuple(self.sample(FILTERS, 2)), max(0, self.soak.start - self.randrange(1, WINDOW))

    def open(self, name):
        filters, after = self.somewhere()
        options = {"start": chorale.after_seq(after), "until_tip": True, "compress": self.random() < 0.3}
        return Reader(name, filters, after, self.soak.client.subscribe(*filters, **options))

    def resume(self, reader, **options):
        saved = str(reader.position)
        if self.random() < 0.5:
            reader.subscription.close()
        reader.subscription = self.soak.client.subscribe(start=chorale.resume(saved), **options)
        self.count("resumes")

    def finish(self, reader, seq):
        reader.record(self.soak.log)
        want(reader.after >= seq, f"{reader.name} ended at seq {reader.after}, but {seq} was acknowledged before")

    def read_and_resume(self):
        seq, reader = self.soak.acknowledged, self.open("a reader that resumes")
        while part := list(itertools.islice(reader.subscription, self.randrange(1, 400))):
            reader.got += part
            if len(part) < 100:
                break
            self.resume(reader, until_tip=True)
        reader.got += reader.subscription
        self.finish(reader, seq)

    def leave_with_break(self):
        """Nothing closes the subscription."""
        (filters, after), got = self.somewhere(), []
        for m in self.soak.client.subscribe("**", *filters, start=chorale.after_seq(after)):
            got.append((m.seq, m.topic, m.payload))
            if self.random() < 0.3 or m.seq >= self.soak.start:
                break
        self.soak.log.reads.append(Read("a reader that breaks", ("**",), after, got[-1][0], got))
        self.count("breaks")

    def follow(self):
        reader = self.soak.follower
        try:
            for _ in range(500):
                reader.got.append(reader.subscription.next(timeout=self.choice([0, self.moment()])))
        except TimeoutError:
            self.count("read timeouts")
        if self.random() < 0.02:
            self.resume(reader)

    # Signals. These activities need the main thread.

    @contextmanager
    def alarm(self, action):
        self.soak.on_alarm = action
        signal.setitimer(signal.ITIMER_REAL, self.moment())
        try:
            yield
        finally:
            self.soak.on_alarm = None
            signal.setitimer(signal.ITIMER_REAL, 0)

    @contextmanager
    def interrupted(self, event):
        """A signal handler may raise an exception in the body. The client must pass that exception on."""
        soak, kind = self.soak, self.choice([Interrupt, KeyboardInterrupt, TimeoutError])

        def interrupt():
            soak.raised = kind("from a signal handler")
            raise soak.raised

        try:
            with self.alarm(interrupt):
                yield
        except kind as error:
            if error is not soak.raised:
                raise
            self.count(event)
        else:
            want(soak.raised is None, f"the client has swallowed {soak.raised!r}")
        soak.raised = None

    def publish_from_handler(self):
        self.publish("shared")
        self.count("publishes from a signal handler")

    def get_signals(self):
        for _ in range(3):
            with self.interrupted("interrupted publishes"):
                self.publish("shared")
        with self.alarm(self.publish_from_handler):
            self.publish("shared")
        seq, reader, ended = self.soak.acknowledged, None, False
        for _ in range(10):
            with self.interrupted("interrupted reads"):
                reader = reader or self.open("an interrupted reader")
                for m in reader.subscription:
                    reader.got.append(m)
                ended = True
            if ended:
                break
            if reader and self.random() < 0.1:
                self.resume(reader, until_tip=True)
        reader = reader or self.open("an interrupted reader")
        with self.alarm(self.publish_from_handler):
            reader.got += reader.subscription
        self.finish(reader, seq)

    # Forks

    def fork(self):
        """Both processes continue with the same client, publishers and subscription."""
        soak = self.soak
        seq, reader = soak.acknowledged, self.open("a reader that forks")
        reader.got += itertools.islice(reader.subscription, self.randrange(20))
        name, (results, child_end) = f"child {next(soak.clock)}", os.pipe()
        soak.child = os.fork()
        if soak.child == 0:
            try:
                self.be_child(name, reader, seq)
                with open(child_end, "wb") as pipe:
                    pickle.dump(soak.log, pipe)
                os._exit(0)
            except BaseException:
                os.write(sys.stderr.fileno(), f"in {name}: {traceback.format_exc()}".encode())
                os._exit(1)
        os.close(child_end)
        self.publish("opened")
        reader.got += reader.subscription
        self.finish(reader, seq)
        with open(results, "rb") as pipe:
            log = pipe.read()
        _, status = os.waitpid(soak.child, 0)
        soak.child = None
        want(status == 0, f"{name} has failed with status {status}")
        soak.log.add(pickle.loads(log))

    def be_child(self, name, reader, seq):
        soak = self.soak
        soak.process, soak.log, soak.on_alarm, soak.raised = name, Log(), None, None
        self.count("forks")
        if soak.publishing:
            self.count("forks during a publish")
        self.publish("shared")
        reader.got += reader.subscription
        self.finish(reader, seq)
        self.be_refused("opened", chorale.FencedError)
        self.run_loop(self.publish_async("loops"))
        self.get_signals()  # without other threads, signals also arrive between system calls
        if self.random() < 0.5:
            soak.close()

    # asyncio. Each step has a new event loop, and the loops of several threads share one client.

    def run_loop(self, coroutine):
        asyncio.run(coroutine)
        self.count("event loops")

    async def cancel_soon(self, coroutine):
        task = asyncio.create_task(coroutine)
        await asyncio.wait([task], timeout=self.choice([0, self.moment(), self.moment()]))
        task.cancel()
        with suppress(asyncio.CancelledError):
            await task
        return task.cancelled()

    def cancel_publishes(self):
        async def step():
            for _ in range(3):
                await self.cancel_soon(self.publish_async("tasks"))
                if self.random() < 0.7:
                    await self.publish_async("tasks")
            calls = [self.publish_async("tasks") for _ in range(4)]
            await asyncio.gather(*(self.cancel_soon(c) if self.random() < 0.5 else c for c in calls))

        self.run_loop(step())

    def share_between_loops(self):
        async def step():
            await self.publish_async("loops")
            (filters, after), got = self.somewhere(), []
            async for m in await self.soak.aio.subscribe("**", *filters, start=chorale.after_seq(after)):
                got.append((m.seq, m.topic, m.payload))
                break
            self.soak.log.reads.append(Read("a task that breaks", ("**",), after, got[0][0], got))
            self.count("breaks")
            await self.cancel_soon(self.publish_async("loops"))

        self.run_loop(step())

    def follow_async(self):
        reader = self.soak.aio_follower

        async def iterate():
            async for m in reader.subscription:
                reader.got.append(m)

        async def step():
            for _ in range(10):
                await self.cancel_soon(iterate())
                self.count("cancelled reads")
            try:
                for _ in range(500):
                    reader.got.append(await reader.subscription.next(timeout=self.moment()))
            except TimeoutError:
                self.count("read timeouts")

        self.run_loop(step())

    def catch_up(self):
        """Let both followers read up to a new message, and record what they have delivered in this round."""
        soak, call = self.soak, self.draw("shared")
        call.messages = [("a/x", call.messages[0][1])]
        with self.recording(call) as acks:
            acks.append(self.send(soak.publishers["shared"], call))

        async def follow(reader):
            while reader.position.seq < call.seqs[0]:
                reader.got.append(await anext(reader.subscription))

        self.run_loop(follow(soak.aio_follower))
        while soak.follower.position.seq < call.seqs[0]:
            soak.follower.got.append(next(soak.follower.subscription))
        soak.follower.record(soak.log)
        soak.aio_follower.record(soak.log)


# Each entry gets a thread, and has the longest pause between two steps, in seconds.
ACTIVITIES = [
    (Actor.share_a_publisher, 0.05),
    (Actor.share_a_publisher, 0.05),
    (Actor.give_up_early, 0.05),
    (Actor.restart_a_producer, 0.3),
    (Actor.publish_from_logging, 0.3),
    (Actor.read_and_resume, 0.5),
    (Actor.leave_with_break, 0.3),
    (Actor.follow, 0.05),
    (Actor.fork, 0.3),
    (Actor.cancel_publishes, 0.1),
    (Actor.share_between_loops, 0.3),
    (Actor.share_between_loops, 0.3),
    (Actor.follow_async, 0.2),
]
