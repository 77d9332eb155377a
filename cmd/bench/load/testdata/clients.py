"""Runs the tasks of BenchmarkClients with the Python client. clients_test.go describes them."""

import sys
import uuid

import chorale

BATCH = 500
EVENTS = 5
SLOTS = 4
TOPICS = 100

TEXT = [b"%0128d" % i for i in range(251)]
BINARY = [bytes([0xFF, i]) * 64 for i in range(251)]


def publish(count: int) -> None:
    for i in range(count):
        client.publish(f"new/{i % TOPICS}", TEXT[i % len(TEXT)])


def publish_batches(count: int) -> None:
    for first in range(0, count, BATCH):
        batch = [chorale.Message(f"new/{i % TOPICS}", TEXT[i % len(TEXT)]) for i in range(first, first + BATCH)]
        publisher.publish_many(batch)


def publish_headers(count: int) -> None:
    for first in range(0, count, BATCH):
        batch = [
            chorale.Message(f"new/{i % TOPICS}", TEXT[i % len(TEXT)], headers={"type": "paid", "id": str(i)})
            for i in range(first, first + BATCH)
        ]
        publisher.publish_many(batch)


def recover(root: str, payloads: list[bytes], count: int) -> None:
    i = 0
    for m in client.subscribe(f"{root}/**", until_tip=True):
        if m.topic != f"{root}/{i % TOPICS}" or m.payload != payloads[i % len(payloads)]:
            raise ValueError(f"message {i} is wrong")
        if root == "headers" and m.headers["id"] != b"%d" % i:
            raise ValueError(f"the header of message {i} is wrong")
        i += 1
    if i != count:
        raise ValueError(f"got {i} of {count} messages")


def load(count: int) -> None:
    for order in range(count):
        got = [m.payload for m in client.load(f"orders/{order}").messages]
        if got != [TEXT[(order * EVENTS + event) % len(TEXT)] for event in range(EVENTS)]:
            raise ValueError(f"order {order} is wrong")


def consume(count: int, outputs: bool) -> None:
    consumer = client.consumer(f"groups/{uuid.uuid4()}", "text/**", slots=SLOTS, key_levels=2)

    def handle(m: chorale.Input) -> chorale.Message | None:
        nonlocal count
        count -= 1
        if count == 0:
            consumer.stop()
        return chorale.Message("new/outputs", m.payload) if outputs else None

    consumer.run(handle)


TASKS = {
    "publish": publish,
    "publish-batches": publish_batches,
    "publish-headers": publish_headers,
    "recover-text": lambda count: recover("text", TEXT, count),
    "recover-binary": lambda count: recover("binary", BINARY, count),
    "recover-headers": lambda count: recover("headers", TEXT, count),
    "load": load,
    "group": lambda count: consume(count, outputs=False),
    "group-outputs": lambda count: consume(count, outputs=True),
}

with chorale.dial(sys.argv[1], fixed=True) as client:
    publisher = client.publisher()
    print("ready", flush=True)
    for line in sys.stdin:
        task, count = line.split()
        TASKS[task](int(count))
        print("ready", flush=True)
