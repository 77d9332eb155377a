"""Tests of how subscriptions spread over the nodes. They run in virtual time, on fake sockets."""

import errno
import re
import unittest
import weakref
from collections import Counter
from unittest import mock

import chorale
from chorale import _cluster, _handled, _io, _move, _nodes, _silence, _subscribe, _subscription

from .test_core import PLAIN, answer, error, frames, message, stream

TOKEN = "secret"
TICK = 5  # the seconds between two messages
EVENS_OUT = 220  # the seconds to learn of a node, and to move there


class World:
    """The clock, the members by port with their states, and the subscriptions of one client."""

    def __init__(self, test, ports, **options):
        self.test, self.now, self.seq = test, 0, 0
        self.members = dict.fromkeys(ports, "ready")
        self.streams, self.opened, self.subscriptions = weakref.WeakSet(), 0, []

        test.enterContext(mock.patch.object(_io._process, "scope", _io.Scope()))  # a fork closes its sockets
        test.enterContext(mock.patch.object(_io, "Socket", lambda _: self.socket()))
        test.enterContext(mock.patch.object(_io.Wait, "block", lambda wait, until: self.sleep(wait.seconds(until))))
        for module in _io, _cluster, _handled, _move, _nodes, _silence, _subscribe, _subscription:
            test.enterContext(mock.patch.object(module, "time", self))
        self.client = chorale.dial(*(f"127.0.0.1:{port}" for port in ports), **PLAIN | dict(token=TOKEN) | options)

    def socket(self):
        return FakeSocket(self)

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

    def authenticate(self, data):
        """Return the text of a request, which must have the token exactly once."""
        request = bytes(data).decode()
        self.world.test.assertEqual(re.findall(r"(?im)^authorization: (.*)\r$", request), ["Bearer " + TOKEN])
        return request

    def connect_ex(self, address):
        self.port = address[1]
        return dict(down=errno.ECONNREFUSED, silent=errno.EINPROGRESS).get(self.state, 0)

    def send(self, data):
        world, request = self.world, self.authenticate(data)
        if self.state == "denying":
            self.unread = error(401, "UNAUTHENTICATED")
        elif "/status" in request:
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

    def test_failed_probe_warns_unless_the_node_is_unavailable(self):
        for state in "down", "silent", "starting", "denying":
            with self.subTest(state), mock.patch.object(_cluster, "warn_in_background") as warn:
                world = World(self, [1])
                world.subscribe(20)
                world.members[2] = state
                world.run(EVENS_OUT)
                self.assertEqual(world.load(), {1: 20})
                self.assertEqual(any("UNAUTHENTICATED" in str(call) for call in warn.call_args_list), warn.called)
                self.assertEqual(warn.called, state == "denying")

    def test_new_client_soon_gives_up_on_a_member_out_of_reach(self):
        world = World(self, [1])
        world.members[2] = "silent"
        world.subscribe(20)
        self.assertLess(world.now, 0.3)


class Backlog(World):
    """A world with one subscription that is far behind. It starts on the busy node 1, and then node 2 joins."""

    MESSAGES = 200

    def __init__(self, test, **options):
        self.loads = {1: 10, 2: 0}  # without the subscription; None if the node doesn't name it
        self.seconds_per_message = {1: 0.2, 2: 0.02}  # None if the node sends only heartbeats
        self.first_events, self.first_heartbeats = [], 0  # before the first message of a stream, and of all
        self.mute = set()  # the nodes that don't answer a subscription
        self.thin = set()  # the nodes whose messages arrive in pieces, and hold up their status for good
        self.opened_fields, self.throttled = {}, False
        self.visited, self.asked = [], 0
        super().__init__(test, [1], **options)

    def socket(self):
        return BacklogSocket(self)

    def recover(self, handling=0, **options):
        """Check that each message arrives once, and return the nodes that have served the subscription."""
        subscription = self.client.subscribe("**", **options)
        self.members[2], self.asked = "ready", 0
        for seq in range(1, self.MESSAGES + 1):
            self.test.assertEqual(next(subscription).seq, seq)
            self.now += handling
        return self.visited


class BacklogSocket(FakeSocket):
    PIECES = 10  # of a message on a thin link
    pieces = ()

    def send(self, data):
        world, request = self.world, self.authenticate(data)
        if "/status" in request and self.port in world.thin and world.visited[-1] == self.port:
            self.unread = None
        elif "/status" in request:
            members = [dict(node_id=str(p), http_address=f"127.0.0.1:{p}", gossip="alive") for p in world.members]
            status = dict(node_id=str(self.port), members=members)
            if (load := world.loads[self.port]) is not None:
                status["recovery_load"] = load + (world.visited[-1:] == [self.port])
            self.unread = answer(status)
            world.asked += 1
        elif self.port in world.mute:
            self.unread = None
        else:
            position = re.search(r"position=p(\d+)", request)
            self.seq = int(position[1]) if position else 0
            opened = dict(event="opened", cluster_id="c", node_id=str(self.port), filters=["**"], after_seq=self.seq)
            opened |= dict(until_seq=world.MESSAGES, position=f"p{self.seq}") | world.opened_fields
            self.unread = frames(opened, *world.first_events, self.progress())
            world.visited.append(self.port)
        return len(data)

    def progress(self, **fields):
        return dict(event="progress", seq=self.seq, tip_seq=self.world.MESSAGES, position=f"p{self.seq}", **fields)

    def recv(self, _):
        if self.unread is None:
            raise BlockingIOError
        if self.pieces:
            self.world.now += self.world.seconds_per_message[self.port] / self.PIECES
            return self.pieces.pop(0)
        data, self.unread = self.unread, b""
        if data:
            return data
        if self.port in self.world.thin:
            self.seq += 1
            data = frames(message(self.seq)).removeprefix(frames())
            self.pieces = [data[i : i + 1] for i in range(self.PIECES - 1)] + [data[self.PIECES - 1 :]]
            return self.recv(_)
        self.world.first_heartbeats -= 1
        if self.world.first_heartbeats >= 0 or self.world.seconds_per_message[self.port] is None:
            self.world.now += 2
            return frames(self.progress()).removeprefix(frames())

        self.world.now += self.world.seconds_per_message[self.port]
        self.seq += 1
        notices = [self.progress(throttled="quota")] if self.world.throttled and self.seq % 3 == 0 else []
        return frames(message(self.seq), *notices).removeprefix(frames())


class RecoveryTest(unittest.TestCase):
    def test_recovery_moves_to_an_idle_node(self):
        for options in {}, dict(until_tip=True):
            world = Backlog(self)
            self.assertEqual(world.recover(**options), [1, 2])
            self.assertLess(world.now, 30)  # it takes 40 s on the first node

    def test_recovery_does_not_return_to_a_slow_node(self):
        world = Backlog(self)
        world.seconds_per_message[2] = 2
        self.assertEqual(world.recover(), [1, 2, 1])

    def test_recovery_returns_from_a_thin_link_after_one_sample(self):
        for seconds in 4, 8:
            world = Backlog(self)
            world.loads[1], world.thin, world.seconds_per_message[2] = 0, {2}, seconds
            self.assertEqual(world.recover(), [1, 2, 1])
            self.assertLess(world.now, 40 + 2.5 * seconds)  # the sample begins and ends at a batch

    def test_recovery_leaves_a_node_that_sends_only_heartbeats(self):
        world = Backlog(self)
        world.seconds_per_message[2] = None
        self.assertEqual(world.recover(), [1, 2, 1])

    def test_recovery_does_not_wait_for_a_node_that_opens_no_stream(self):
        world = Backlog(self)
        world.mute = {2}
        self.assertEqual(world.recover(), [1])
        self.assertLess(world.now, 40 + 1.5 * _move.MOVE_SECONDS)

    def test_only_a_long_recovery_moves_after_a_stall(self):
        for seconds_per_message, nodes in (0.2, [1]), (1, [1, 2]):
            world = Backlog(self)
            world.seconds_per_message[1], world.first_heartbeats = seconds_per_message, 3
            self.assertEqual(world.recover(), nodes)

    def test_long_recovery_tries_one_idle_node(self):
        for seconds_per_message, nodes in (0.02, [1, 2]), (0.2, [1, 2]), (0.4, [1, 2, 1]):
            world = Backlog(self)
            world.loads[1], world.seconds_per_message[2] = 0, seconds_per_message
            self.assertEqual(world.recover(), nodes)

    def test_read_up_to_a_seq_stays_after_a_gap(self):
        gap = dict(event="expired", topic="a/**", after=0, last=9, cause="replaced", certain=False)
        for events, nodes in ([], [1, 2]), ([gap], [1]):
            world = Backlog(self)
            world.first_events = events
            self.assertEqual(world.recover(until=world.MESSAGES, on_expired=lambda _: None), nodes)

    def test_short_recovery_asks_nothing(self):
        world = Backlog(self)
        world.seconds_per_message[1] = 0.9 / world.MESSAGES
        self.assertEqual((world.recover(), world.asked), ([1], 0))

    def test_recovery_stays_if_the_program_is_the_limit(self):
        world = Backlog(self)
        world.seconds_per_message[1] = 0.05
        self.assertEqual(world.recover(handling=0.1), [1])

    def test_recovery_stays_with_fixed_nodes(self):
        self.assertEqual(Backlog(self, fixed=True).recover(), [1])

    def test_recovery_stays_if_a_move_cannot_help(self):
        for reason, fields in {
            "a quota is the limit": dict(throttled=True),
            "the other node is nearly as busy": dict(loads={1: 10, 2: 8}),
            "the busy node is too old": dict(loads={1: None, 2: 0}),
            "the idle node is too old, or lacks its history": dict(loads={1: 10, 2: None}),
            "a proxy sends each request to another node": dict(opened_fields=dict(node_id="3")),
            "the client has a user token": dict(opened_fields=dict(node_id="")),
        }.items():
            with self.subTest(reason):
                world = Backlog(self, on_wait=lambda _: None)
                vars(world).update(fields)
                self.assertEqual(world.recover(), [1])
