"""Tests under gevent and of what free-threaded Python needs. Each has a process, because it can't undo its setup."""

import importlib.util
import itertools
import subprocess
import sys
import unittest

from .test_core import SILENCE, Script, answer, message, stored, stream
from .test_publish import topics

PATCH = "from gevent import monkey; monkey.patch_all()\n"
DIAL = """
import sys, chorale
client = chorale.dial(sys.argv[1], token="", tls_ca="", fixed=True, stall_timeout=600, connect_timeout=600)
"""
UNDER_GEVENT = """
import os, gevent, unittest
case = unittest.TestCase()
chorale._state._PAUSE_SECONDS = 3600  # a pause that blocks the other greenlets never ends

while client.state != "connected" or not client._connectivity._watch.get()._good:
    gevent.sleep(0.001)
gevent.joinall([gevent.spawn(client.publish, "t/a", "") for _ in range(20)], raise_error=True)
case.assertEqual(client.stats.published, 20)

subscription = client.subscribe("**")
case.assertEqual(next(subscription).seq, 1)
case.assertRaisesRegex(chorale.InvalidError, "gevent", client.consumer("g", "**").run, print)

if not os.fork():
    client.publish("t/a", "")
    os._exit(0)
case.assertEqual(os.waitpid(-1, 0)[1], 0)

reader = gevent.spawn(list, subscription)
gevent.sleep(0.001)
client.close()
case.assertEqual((reader.get(), client.state), ([], "closed"))
"""

CHANGES_OF_CLASS = """
import sys
from chorale._groups import as_input
from chorale._types import Delivery, Draft
from tests.test_batches import decode
from tests.test_core import batch, record

def alone():
    m = Draft()
    m.__class__ = Delivery

sys._is_gil_enabled = lambda: False
references = []
sys.addaudithook(lambda _, args: args[1:2] == ("__class__",) and references.append(sys.getrefcount(args[0])))
alone()
for headers in (), [(b"k", b"v")]:
    messages = decode(batch(record(1, headers=headers), record(2))).messages()
    assert [(type(m), as_input(m, 0, 1, 1).seq) for m in messages] == [(Delivery, 1), (Delivery, 2)]
assert references == references[:1] * 9, references
"""


def respond(request):
    if request.startswith("POST"):
        return stored(1, len(topics(request)))
    return (stream(message(1)), SILENCE) if "/messages" in request else answer({})


class RuntimesTest(unittest.TestCase):
    def python(self, code, *arguments):
        subprocess.run([sys.executable, "-B", "-c", code, *arguments], check=True, timeout=300)

    @unittest.skipUnless(importlib.util.find_spec("gevent"), "needs requirements-dev.txt")
    def test_gevent(self):
        address = Script(self, itertools.repeat(respond)).client._cluster.nodes.all[0].address
        for setup in PATCH + DIAL, DIAL + PATCH:  # gunicorn --preload patches last
            with self.subTest(setup):
                self.python(setup + UNDER_GEVENT, address)

    def test_a_draft_has_one_reference_when_it_changes_its_class(self):
        """Otherwise free-threaded Python stops all threads for it."""
        self.python(CHANGES_OF_CLASS)
