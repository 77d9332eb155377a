"""The Python clients of make long. Usage: clients.py ADDRESS,... publish | read | consume GROUP SLOTS BAD_TOPIC

The publisher prints the number of its last acknowledged message, and the reader prints each payload.
SIGTERM stops them.
"""

import os
import signal
import sys
import threading
import zlib

import chorale

LIVE = "long/live/"
PER_TICK = 4


def message(number: int) -> chorale.Message:
    body = f"python {number} {os.urandom(40).hex()}".encode()
    payload = b"%08x %s" % (zlib.crc32(body), body)
    return chorale.Message(f"{LIVE}python/{number % 20}", payload, headers={"mqtt-qos": "2"})


def publish(client: chorale.Client) -> None:
    stop = threading.Event()
    signal.signal(signal.SIGTERM, lambda *_: threading.Thread(target=stop.set).start())
    publisher, last = client.publisher(), 0
    while not stop.wait(0.2):
        publisher.publish_many(message(last + 1 + i) for i in range(PER_TICK))
        last += PER_TICK
        print(last, flush=True)


def read(client: chorale.Client) -> None:
    for m in client.subscribe(LIVE + "**"):
        print(m.payload.decode(errors="replace"), flush=True)


def consume(client: chorale.Client, group: str, slots: str, bad: str) -> None:
    def copy(m):
        if m.topic == bad:
            raise ValueError("the message is bad")
        return chorale.Message("long/out/python/" + m.topic.removeprefix(LIVE), m.payload)

    consumer = client.consumer(group, LIVE + "**", bad, slots=int(slots), key_levels=3)
    signal.signal(signal.SIGTERM, lambda *_: consumer.stop())
    consumer.run(copy)


if __name__ == "__main__":
    with chorale.dial(*sys.argv[1].split(","), connect_timeout=180) as connected:
        {"publish": publish, "read": read, "consume": consume}[sys.argv[2]](connected, *sys.argv[3:])
