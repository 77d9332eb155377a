"""What the activities of the soak test did, and the checks against the stream. It doesn't use the client."""

import http.client
import json
import os
import re
import ssl
import time
from base64 import b64decode
from collections import Counter
from dataclasses import dataclass, field
from math import inf

# The model remembers this many messages from before a round. Readers start among them.
WINDOW = 300
# A publish that ended in doubt can be stored this many rounds later.
DOUBT_ROUNDS = 20


def want(condition, text):
    if not condition:
        raise AssertionError(text)


@dataclass
class Call:
    """A call that publishes. Calls of one publisher must be stored in order, unless they overlap."""

    publisher: str
    messages: list  # of (topic, payload); payloads are unique
    atomic: bool
    begin: int
    end: float = inf
    outcome: str = "in doubt"  # or "acknowledged", or "not stored"
    seqs: list = field(default_factory=list)  # as acknowledged
    stored: list = field(default_factory=list)  # the seqs in the stream
    rounds: int = 0

    def __str__(self):
        return f"the call {self.messages[0][1][:20]} of {self.publisher} ({self.outcome}, stored at {self.stored})"


@dataclass
class Read:
    """What a subscription, and those that resumed it, delivered in the range (after, to]."""

    reader: str
    filters: tuple
    after: int
    to: int
    got: list  # of (seq, topic, payload)


@dataclass
class Log:
    """What a process did in one round. It has only lists, so threads, signal handlers and forks need no lock."""

    calls: list = field(default_factory=list)
    reads: list = field(default_factory=list)
    events: list = field(default_factory=list)

    def add(self, other):
        self.calls.extend(other.calls)
        self.reads.extend(other.reads)
        self.events.extend(other.events)


def fetch(nodes, after):
    """Return the messages from a seq to the end of the stream."""
    tls = ssl.create_default_context(cafile=os.environ["CHORALE_TLS_CA"])
    headers = {"Authorization": "Bearer " + os.environ["CHORALE_TOKEN"]}
    while True:
        for node in nodes:
            connection = http.client.HTTPSConnection(node, context=tls, timeout=30)
            try:
                query = f"filter=**&filter=_audit&until=tip&after={after}"
                connection.request("GET", f"/v1/messages?{query}", headers=headers)
                events = [json.loads(line) for line in connection.getresponse().read().splitlines()]
            except OSError, http.client.HTTPException:
                continue
            finally:
                connection.close()
            if events[-1].get("event") == "end":
                return [(e["seq"], e["topic"], payload_of(e)) for e in events if e["event"] == "message"]
            want(events[-1].get("retry"), f"can't read the stream after seq {after}: {events[-1]}")
        time.sleep(0.1)


def payload_of(event):
    return event["payload"].encode() if "payload" in event else b64decode(event["payload_base64"])


class Model:
    """The end of the stream, and the calls that can still add to it."""

    def __init__(self):
        self.stream, self.end = [], 0
        self.doubtful = []
        self.newest = {}  # by publisher: of its stored calls, the one that began last
        self.counts = Counter()

    def check(self, log, messages):
        """Check a round. `messages` are those that the stream has gained."""
        calls = self.doubtful + log.calls
        self.place(calls, messages)
        for call in calls:
            self.check_call(call)
        self.doubtful = [c for c in calls if c.outcome == "in doubt" and c.rounds < DOUBT_ROUNDS]
        self.newest = {name: c for name, c in self.newest.items() if any(d.publisher == name for d in self.doubtful)}
        self.stream += messages
        for read in log.reads:
            self.check_read(read)
        del self.stream[:-WINDOW]
        self.counts.update(log.events)
        self.counts.update(f"publishes {call.outcome}" for call in log.calls)
        self.counts["publishes in doubt that were stored"] += sum(
            bool(c.stored) for c in log.calls if c.outcome == "in doubt"
        )

    def place(self, calls, messages):
        origins = {m: (call, i) for call in calls for i, m in enumerate(call.messages)}
        for seq, topic, payload in messages:
            self.end += 1
            want(seq == self.end, f"the stream has seq {seq} instead of {self.end}")
            if not topic.startswith(("a/", "b/")):  # the audit log
                continue
            want((topic, payload) in origins, f"seq {seq}, {payload[:20]}, isn't from a call that can still store it")
            call, i = origins[topic, payload]
            want(i == len(call.stored), f"seq {seq} repeats or reorders message {i} of {call}")
            call.stored.append(seq)
            newest = self.newest.setdefault(call.publisher, call)
            want(newest.begin <= call.end, f"{call} is stored after a later one, {newest}")
            if call.begin > newest.begin:
                self.newest[call.publisher] = call
        self.counts["messages"] += len(messages)

    def check_call(self, call):
        call.rounds += 1
        if call.outcome != "in doubt":
            want(call.stored == call.seqs, f"{call} should have the seqs {call.seqs}")
        if call.atomic and call.stored:
            first = call.stored[0]
            want(call.stored == list(range(first, first + len(call.messages))), f"{call} isn't atomic")

    def check_read(self, read):
        name = f"{read.reader} {read.filters} in ({read.after}, {read.to}]"
        want(self.end - len(self.stream) <= read.after <= read.to <= self.end, f"{name} is outside of the stream")
        pattern = re.compile("(?!_)(" + "|".join(read.filters).replace("**", ".+").replace("*", "[^/]+") + ")")
        matching = [m for m in self.stream if read.after < m[0] <= read.to and pattern.fullmatch(m[1])]
        if read.got != matching:
            missed, extra = (
                [m[0] for m in (Counter(a) - Counter(b))] for a, b in ((matching, read.got), (read.got, matching))
            )
            want(False, f"{name} got wrong messages or a wrong order: missed {missed[:9]}, unwanted {extra[:9]}")
        self.counts["deliveries checked"] += len(matching)
