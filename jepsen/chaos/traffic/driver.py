"""Makes the calls of the Python client that python.go asks for.

The argument is the module of the client: chorale or chorale.aio. Each line of the input is a JSON
array with the name and the argument of a method of Driver. Each line of the output is a reply.
Fields have the names of the Go types.
"""

import importlib
import json
import logging
import os
import select
import sys
import threading
from base64 import b64decode, b64encode
from dataclasses import asdict
from datetime import datetime

import chorale


class Driver:
    def __init__(self, module):
        self.module = importlib.import_module(module)
        self.finish = lambda result: result
        if module == "chorale.aio":
            import asyncio  # only here, because it is slow to load

            self.finish = asyncio.new_event_loop().run_until_complete

    def dial(self, options):
        seconds = options["GiveUpAfter"]
        self.client = self.module.dial(
            *options["Addresses"],
            tls_ca=options["CA"],
            token=options["Token"],
            connect_timeout=seconds,
            give_up_after=seconds,
            fixed=True,
        )

    def close(self, _):
        self.finish(self.client.close())

    def publisher(self, options):
        self.producer = self.client.publisher(producer=options["Name"], first_number=options["FirstNumber"])

    def publish(self, messages):
        try:
            ack = self.finish(self.producer.publish_atomic(map(decode_message, messages)))
        except chorale.ConditionError as e:
            return {"Refusal": {"Index": e.index, "LastSeq": e.last_seq}}
        return {"Ack": asdict(ack)}

    def get(self, topic):
        message = self.finish(self.client.get(topic))
        return message.seq if message else 0

    def subscribe(self, options):
        self.gaps = []
        self.subscription = self.finish(
            self.client.subscribe(
                *options["Filters"],
                start=decode_start(options["From"]),
                until_tip=options["UntilTip"],
                on_expired=self.gaps.append,
            )
        )
        return str(self.subscription.position)

    def next(self, _):
        self.gaps.clear()
        message = self.finish(self.subscription.next())
        return {
            "Expired": [asdict(gap) for gap in self.gaps],
            "Delivery": message and encode_delivery(message),
            "Position": str((message or self.subscription).position),
        }


def decode_start(start):
    if start["Tip"]:
        return chorale.tip()
    if start["Latest"]:
        return chorale.latest()
    if start["Last"]:
        return chorale.last(start["Last"])
    if start["After"] is not None:
        return chorale.after_seq(start["After"])
    if "Time" in start:
        return chorale.from_time(datetime.fromisoformat(start["Time"]))
    if start["Resume"]:
        return chorale.resume(start["Resume"])
    return chorale.first()


def decode_message(m):
    return chorale.Message(
        m["Topic"],
        b64decode(m["Payload"]),
        headers=[(h["Key"], b64decode(h["Value"])) for h in m["Headers"] or ()],
        expected_last_seq=m["ExpectedLastSeq"],
    )


def encode_delivery(m):
    return {
        "Seq": m.seq,
        "Prev": m.prev,
        "Time": m.time.isoformat(),
        "Topic": m.topic,
        "Headers": [{"Key": key, "Value": b64encode(value).decode()} for key, value in m.headers],
        "Payload": b64encode(m.payload).decode(),
    }


def exit_with_parent():
    """End the process when its input is closed, even during a call."""
    poll = select.poll()
    poll.register(sys.stdin, select.POLLHUP)
    poll.poll()
    os._exit(0)


def main():
    threading.Thread(target=exit_with_parent, daemon=True).start()
    logging.getLogger("chorale").setLevel(logging.ERROR)  # faults cause warnings
    driver = Driver(sys.argv[1])
    for line in sys.stdin:
        method, argument = json.loads(line)
        try:
            reply = {"Result": getattr(driver, method)(argument)}
        except Exception as e:
            reply = {"Exception": repr(e)}
        print(json.dumps(reply), flush=True)


main()
