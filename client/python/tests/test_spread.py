"""Tests of how subscriptions spread over the nodes. They run in virtual time, on fake sockets."""

import errno
import re
import unittest
import weakref
from collections import Counter
from unittest import mock

import chorale
from chorale import _cluster, _handled, _io, _nodes, _silence, _subscribe

from .test_core import PLAIN, answer, error, message, stream

TICK = 5  # the seconds between two messages
EVENS_OUT = 220  # the seconds to learn of a node, and to move there


class World:
    """The clock, the members by port with their states, and the subscriptions of one client."""

    def __init__(self, test, ports, **options):
        self.test, self.now, self.seq = test, 0, 0
        self.members = dict.fromkeys(ports, "ready")
        self.streams, self.opened, self.subscriptions = weakref.WeakSet(), 0, []

        test.enterContext(mock.patch.object(_io._process, "scope", _io.Scope()))  # a fork closes its sockets
        test.enterContext(mock.patch.object(_io, "Socket", lambda _: FakeSocket(self)))
        test.enterContext(mock.patch.object(_io.Wait, "block", lambda wait, until: self.sleep(wait.seconds(until))))
        for module in _io, _cluster, _handled, _nodes, _silence, _subscribe:
            test.enterContext(mock.patch.object(module, "time", self))
        self.client = chorale.dial(*(f"127.0.0.1:{port}" for port in ports), **PLAIN | options)

    def monotonic(self):
        return self.now

    def sleep(self, seconds):
        self.now += seconds + 1e-9

    def subscribe(self, count):
        self.subscriptions += [self.client.subscribe("**") for _ in range(count)]

    def run(self, seconds):
        """Check that each message arrives once, and return the longest wait for one."""
        longest = 0
        for _ in range(seconds // TICK):
            self.now += TICK
            self.seq += 1
            for s in self.subscriptions:
                began = self.now
                self.test.assertEqual(next(s).seq, self.seq)
                longest = max(longest, self.now - began)
        return longest

    def load(self):
        return Counter(s.port for s in self.streams)


class FakeSocket:
    def __init__(self, world):
        self.world, self.unread = world, b""

    def getsockopt(self, *_):
        return 0

    setsockopt = setblocking = getsockopt

    @property
    def state(self):
        return self.world.members.get(self.port, "down")

    def connect_ex(self, address):
        self.port = address[1]
        return dict(down=errno.ECONNREFUSED, silent=errno.EINPROGRESS).get(self.state, 0)

    def send(self, data):
        world, request = self.world, bytes(data).decode()
        if "/status" in request:
            members = [dict(node_id=p, http_address=f"127.0.0.1:{p}", gossip="alive") for p in world.members]
            not_ready = "starting" if self.state == "starting" else ""
            self.unread = answer(dict(node_id=self.port, members=members, not_ready=not_ready))
        elif self.state == "full":
            self.unread = error(429, "QUOTA_EXCEEDED")
        else:
            position = re.search(r"position=p(\d+)", request)
            self.seq = int(position[1]) if position else world.seq
            self.unread = stream(after=self.seq)
            world.streams.add(self)
            world.opened += 1
        return len(data)

    def recv(self, _):
        data, self.unread = self.unread, b""
        if data or self.state == "down":
            return data
        self.seq += 1
        return stream(message(self.seq)).removeprefix(stream())


class SpreadTest(unittest.TestCase):
    def test_subscriptions_return_after_a_rolling_restart(self):
        world = World(self, [1, 2, 3])
        world.subscribe(50)
        before = world.load()
        for port in 1, 2, 3:
            world.members[port] = "down"
            world.run(TICK)
            world.members[port] = "ready"
        self.assertNotEqual(world.load(), before)

        world.run(30)
        self.assertEqual(world.client._cluster.nodes.failed_at, {})
        world.run(EVENS_OUT)
        self.assertEqual(world.load(), before)

    def test_only_the_share_of_a_new_node_moves(self):
        for fixed in False, True:
            world = World(self, [1, 2], fixed=fixed)
            world.subscribe(50)
            world.members[3] = "ready"
            world.run(EVENS_OUT)
            self.assertIn(world.load()[3], [0] if fixed else range(1, 40))
            self.assertEqual(world.opened, 50 + world.load()[3])

    def test_all_nodes_are_replaced(self):
        world = World(self, [1])
        world.subscribe(1)
        for port in 2, 3:
            world.members[port] = "ready"
            world.run(20)
            del world.members[port - 1]
            world.run(TICK)
        self.assertEqual(world.load(), {3: 1})

    def test_useless_member_holds_nothing_up(self):
        for state in "down", "silent", "starting", "full":
            with self.subTest(state):
                world = World(self, [1])
                world.subscribe(20)
                world.members[2] = state
                self.assertLess(world.run(EVENS_OUT), 0.05)
                self.assertEqual(world.opened, 20)

    def test_new_client_soon_gives_up_on_a_member_out_of_reach(self):
        world = World(self, [1])
        world.members[2] = "silent"
        world.subscribe(20)
        self.assertLess(world.now, 0.3)
