"""The Python worker of TestMonth. Usage: worker.py ADDRESSES NAME SLOTS FILTER..."""

import signal
import sys

import chorale

addresses, name, slots, *filters = sys.argv[1:]


def handle(m):
    if m.payload == f"bad for {name}".encode():
        raise ValueError("can't parse it")
    return chorale.Message(f"{m.topic}/{name}", m.payload)


with chorale.dial(*addresses.split(",")) as client:
    consumer = client.consumer(f"shop/{name}", *filters, slots=int(slots))
    signal.signal(signal.SIGTERM, lambda *_: consumer.stop())
    consumer.run(handle)
