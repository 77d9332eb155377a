"""Tests of busy nodes and wrong addresses. They run in virtual time, on fake sockets."""

import errno
import math
import unittest
from collections import Counter
from unittest import mock

import chorale
from chorale import _cluster, _io, _nodes, _silence

from .test_core import PLAIN, answer, error


class Network:
    """Nodes on the ports 1 to 3, and the clock.

    They drop connections until `full_until`, and answer `queue` seconds after they have accepted one.
    """

    def __init__(self, test, queue=0, full_until=0, down=(), down_until=math.inf):
        self.queue, self.full_until, self.down, self.down_until = queue, full_until, down, down_until
        self.now, self.dials = 0, 0
        self.cut_off = ()  # these ports say that they aren't ready
        self.frozen = ()  # these ports never answer
        self.work, self.elected_at = 0, 0  # a call takes `work` seconds, and needs a leader; a ping doesn't
        self.attempts = []  # the ports that have got a call
        test.enterContext(mock.patch.object(_io, "Socket", lambda _: FakeSocket(self)))
        for module in _io, _cluster, _nodes, _silence:
            test.enterContext(mock.patch.object(module, "time", self))

    def monotonic(self):
        return self.now

    def client(self, nodes=3, **options):
        options |= PLAIN | dict(fixed=True, on_wait=lambda _: None)
        return _cluster.Cluster(tuple(f"127.0.0.1:{i + 1}" for i in range(nodes)), options)

    def call(self, client, timeout=math.inf):
        """Make a call, and return the port that has answered. Cancel it after the timeout."""
        deadline = self.now + timeout
        steps = client.call(_cluster.Request("status"))
        try:
            while self.now < deadline and (wait := next(steps)):
                self.now = min(deadline, wait.until, wait.socket.ready if wait.socket else math.inf)
        except StopIteration as result:
            return result.value[0].port


class FakeSocket:
    def __init__(self, network):
        self.network, self.ready = network, math.inf
        network.dials += 1

    def getsockopt(self, *_):
        return 0

    setsockopt = setblocking = getsockopt

    def connect_ex(self, address):
        network = self.network
        if address[1] in network.down and network.now < network.down_until:
            return errno.ECONNREFUSED
        if network.now < network.full_until:
            return errno.EINPROGRESS
        self.port = address[1]
        self.ready = math.inf if self.port in network.frozen else network.now + network.queue
        return 0

    def send(self, data):
        self.is_call = b"members_only" not in bytes(data)
        if self.is_call:
            self.ready += self.network.work
            self.network.attempts.append(self.port)
        return len(data)

    def recv(self, _):
        if self.network.now < self.ready:
            raise BlockingIOError
        if self.is_call and self.network.now < self.network.elected_at:
            return error(503, "UNAVAILABLE")
        return answer(dict(not_ready="no leader" if self.port in self.network.cut_off else ""))


class BusyTest(unittest.TestCase):
    def setUp(self):
        self.enterContext(mock.patch.object(_io._process, "scope", _io.Scope()))  # a fork closes its sockets

    def test_client_waits(self):
        for nodes, trouble in (
            (1, dict(queue=35)),
            (3, dict(queue=35)),
            (3, dict(queue=35, down=[1])),
            (1, dict(full_until=25)),
        ) * 10:  # the probes come at random times
            with self.subTest(nodes=nodes, **trouble):
                network = Network(self, **trouble)
                network.call(network.client(nodes))

    def test_silent_node(self):
        for timeout, pause in (math.inf, 0), (3, 0), (0.5, 0.5), (0.1, 0):
            with self.subTest(timeout=timeout):
                network = Network(self)
                client = network.client()
                network.frozen = [network.call(client)]
                while not network.call(client, timeout) and network.now < 10:
                    network.now += pause
                self.assertLess(network.now, 3.5)

                for _ in range(10):  # the client stays away
                    network.now += 5
                    self.assertTrue(network.call(client, 0.1))

    def test_silent_node_after_an_outage(self):
        """The outage looks like a slow node, so each step of the rule takes 9 s longer."""
        for timeout in math.inf, 3:
            with self.subTest(timeout=timeout):
                network = Network(self, queue=7)
                client = network.client()
                network.frozen = [network.call(client)]

                healed_at, network.queue = network.now, 0
                while not network.call(client, timeout) and network.now < 100:
                    pass
                self.assertLess(network.now - healed_at, 31)

    def test_backlog_is_no_sign_of_life(self):
        network = Network(self)
        client = network.client()
        network.frozen = [network.call(client)]

        stream = _io.Connection((), math.inf)
        stream.socket = mock.Mock(recv=bytes)  # it always has as many bytes as the reader wants
        stream.watcher = _silence.Expectation(client.silence, client.nodes.ranked(client.nodes.key)[0], None)
        while not network.call(client, 0.5) and network.now < 10:
            list(stream.read())
        self.assertLess(network.now, 3.5)

    def test_busy_node_keeps_its_calls(self):
        network = Network(self)
        network.work = 30
        network.call(network.client())
        self.assertEqual(len(network.attempts), 1)
        self.assertLess(network.dials, 8, "the pings must become rarer")

    def test_deadlines_dont_count_against_a_node(self):
        network = Network(self)
        network.work, client = 1, network.client(give_up_after=0.1)
        for _ in range(50):
            network.call(client, 0.05)
            self.assertRaises(chorale.UnavailableError, network.call, client)
        self.assertEqual(len(set(network.attempts)), 1)

    def test_hasty_caller_leaves_a_node_that_is_cut_off(self):
        network = Network(self)
        client = network.client()
        network.cut_off, network.work = [network.call(client)], 1
        for _ in range(6):
            network.call(client, 0.5)
        self.assertNotIn(network.attempts[-1], network.cut_off)

    def test_no_failover_to_a_silent_leader(self):
        network = Network(self)
        client = network.client()
        leader = client.nodes.ranked(client.nodes.key)[1].port
        network.now, network.frozen, network.elected_at = 1, [leader], 2
        network.call(client)
        self.assertLess(network.now, 2.5)

        for _ in range(20):  # later calls don't go there either
            network.now += 1
            network.call(client)
        self.assertNotIn(leader, network.attempts)

    def test_client_gives_up(self):
        for text, within, trouble in (
            ("refused", 7, dict(down=[1, 2, 3])),
            ("doesn't answer", 34, dict(full_until=math.inf)),
            ("frozen", 162, dict(queue=math.inf)),
        ):
            with self.subTest(text):
                network = Network(self, **trouble)
                self.assertRaisesRegex(chorale.UnavailableError, text, network.call, network.client())
                self.assertLess(network.now, within)

    def test_clients_of_a_killed_node_spread(self):
        network = Network(self)
        clients = [c for c in (network.client() for _ in range(600)) if network.call(c) == 1]
        self.assertTrue(100 < len(clients) < 300, len(clients))

        network.down = [1]
        ports = Counter(map(network.call, clients))
        self.assertGreater(min(ports[2], ports[3]), len(clients) / 4)

    def test_backoff(self):
        for outage, delay, dials in [(1, 0.3, 25), (100, 2, 130)] * 10:
            network = Network(self, down=[1, 2, 3], down_until=outage)
            client = network.client()
            client.reached = True
            network.call(client)
            self.assertLess(network.now, outage + delay)
            self.assertLess(network.dials, dials)
