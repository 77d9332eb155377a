"""The soak test of the client. TestPythonSoak in client/interop/soak_test.go runs it, with the arguments SEED SECONDS.

In each round, all activities run while the cluster has a fault. This program prints the name of the fault and later
"recover", and gets an empty line when each is done. It then compares all calls and reads with the stream. The seed
determines the choices of each activity, but not how the threads interleave.
"""

import faulthandler
import gc
import os
import random
import signal
import stat
import sys
import threading
import time
import traceback
from contextlib import suppress

from .activities import ACTIVITIES, REQUIRED, Actor, Soak
from .model import Log, Model, fetch, want

FAULTS = ["pause the leader", "kill all", "kill the leader", "kill two", "kill one", "pause one", "stop one"]
FIRST_FAULTS = FAULTS[:2]  # even the shortest run has them
EXTRA_ROUNDS = 30  # after the end of the time, while something in REQUIRED hasn't happened
HANG, REPORT = 300, 180  # in seconds during which this process ran
IDLE_SOCKETS = 40  # what the clients may keep between rounds
SPARE_OBJECTS = 50_000  # growth after the first round


def say(text):
    os.write(sys.stderr.fileno(), f"{text}\n".encode())


def command(text):
    os.write(sys.stdout.fileno(), f"{text}\n".encode())
    want(os.read(sys.stdin.fileno(), 1), "the test has ended")


def sockets():
    gc.collect()
    count = 0
    for fd in os.listdir("/dev/fd"):
        with suppress(OSError):
            count += stat.S_ISSOCK(os.fstat(int(fd)).st_mode)
    return count


class Run:
    def __init__(self, seed):
        self.seed, self.model, self.soak = seed, Model(), None
        self.rounds = self.ticks = self.round_began = 0

    def fail(self, text):
        say(f"FINDING in round {self.rounds} with seed {self.seed}: {text}")
        if child := self.soak and self.soak.child:
            with suppress(ProcessLookupError):
                os.kill(child, signal.SIGKILL)
        os._exit(1)

    def unraisable(self, event):
        if not self.soak.unraisable(event.exc_value):
            self.fail("".join(traceback.format_exception(event.exc_value)))

    def watch(self):
        while self.ticks - self.round_began < HANG:
            time.sleep(1)
            self.ticks += 1
        faulthandler.dump_traceback()
        if child := self.soak and self.soak.child:
            os.kill(child, signal.SIGUSR1)
            time.sleep(1)
        self.fail("the round hangs")

    def actor(self, name):
        return Actor(f"{self.seed} {self.rounds} {name}", self.soak)

    def round(self, fault):
        self.rounds, self.round_began = self.rounds + 1, self.ticks
        soak, recovered = self.soak, threading.Event()

        def repeat(name, activity, pause):
            actor = self.actor(name)
            activity(actor)
            while not recovered.wait(actor.uniform(0, pause)):
                activity(actor)

        def inject():
            actor, first = self.actor("fault"), self.rounds <= len(FIRST_FAULTS)
            time.sleep(actor.uniform(0.3, 0.6 if first else 1.5))
            command(fault)
            time.sleep(actor.uniform(0.5, 1.2 if first else 5))  # some faults outlast the stall timeout
            command("recover")
            soak.log.events.append(fault)
            recovered.set()

        threads = [threading.Thread(target=repeat, args=(i, *a)) for i, a in enumerate(ACTIVITIES)]
        threads.append(threading.Thread(target=inject))
        for thread in threads:
            thread.start()
        repeat("signals", Actor.get_signals, 0.2)
        for thread in threads:
            thread.join()
        self.check()

    def check(self):
        soak = self.soak
        self.actor("end").catch_up()
        log, soak.log = soak.log, Log()
        self.model.check(log, fetch(soak.nodes, self.model.end))
        soak.start = self.model.end
        want(sockets() <= IDLE_SOCKETS, f"{sockets()} sockets are open between rounds")

    def check_abandoned(self):
        """Subscriptions that are left with break, and event loops that have ended, must not keep sockets."""
        actor, before, steps = self.actor("leaks"), sockets(), 8
        for _ in range(steps):
            actor.leave_with_break()
            actor.share_between_loops()
        want(sockets() < before + steps, f"the sockets grew from {before} to {sockets()}")
        self.check()

    def missing(self):
        return [event for event in REQUIRED + FIRST_FAULTS if not self.model.counts[event]]

    def report(self):
        usage = f"{sockets()} sockets, {threading.active_count()} threads, {len(gc.get_objects())} objects"
        counts = "".join(f"\n{n:10,} {event}" for event, n in sorted(self.model.counts.items()))
        say(f"after {self.ticks} s and {self.rounds} rounds with seed {self.seed}: {usage}{counts}")

    def main(self, seconds):
        faulthandler.register(signal.SIGUSR1)
        threading.Thread(target=self.watch, daemon=True).start()
        inherited, faults = sockets(), random.Random(self.seed)
        self.soak = Soak(os.environ["TEST_NODES"].split())
        sys.unraisablehook = self.unraisable
        self.check()
        for fault in FIRST_FAULTS:
            self.round(fault)
        objects, threads, reported = len(gc.get_objects()), threading.active_count(), 0
        while self.ticks < seconds:
            self.round(faults.choice(FAULTS))
            want(len(gc.get_objects()) < objects + SPARE_OBJECTS, f"there are far more than {objects} objects now")
            want(threading.active_count() < threads + 10, f"there are far more than {threads} threads now")
            if self.ticks >= reported + REPORT:
                reported = self.ticks
                self.report()
        for fault in FIRST_FAULTS * (EXTRA_ROUNDS // len(FIRST_FAULTS)):
            if self.missing():
                self.round(fault)
        self.check_abandoned()
        self.report()
        want(not self.missing(), f"this never happened: {self.missing()}")
        self.soak.close()
        want(sockets() == inherited, f"{sockets() - inherited} sockets are open after all clients were closed")


run = Run(int(sys.argv[1]))
sys.excepthook = lambda _, error, __: run.fail("".join(traceback.format_exception(error)))
threading.excepthook = lambda event: sys.excepthook(None, event.exc_value, None)
run.main(float(sys.argv[2]))
