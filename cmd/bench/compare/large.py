"""The Python reader of the scenario large, which large.go describes.

Usage: large.py loop|batches < TASK

The task is a pythonTask of large.go, as JSON. The reader checks each message of the first desk, and prints the seconds
and the CPU seconds that it has needed.
"""

import asyncio
import itertools
import json
import sys
import time
from collections.abc import Iterator

import asyncpg
import chorale

ROWS_PER_FETCH = 10_000

TASK = json.load(sys.stdin)
SEQS = range(1, TASK["last"] + 1, TASK["step"])
TOPICS = TASK["topics"]
PAYLOADS = TASK["payloads"]


def beside_expected(received, payloads: list):
    """Yield each received message with the seq, topic and payload that it must have. Fail if the counts differ."""
    topics = itertools.islice(itertools.cycle(TOPICS), len(SEQS))
    payloads = itertools.islice(itertools.cycle(payloads), len(SEQS))
    return zip(received, SEQS, topics, payloads, strict=True)


def dial() -> chorale.Client:
    return chorale.dial(TASK["address"], **TASK["options"])


def read_chorale() -> None:
    payloads = [text.encode() for text in PAYLOADS]
    with dial() as client, client.subscribe(TASK["filter"], until_tip=True) as subscription:
        for m, seq, topic, payload in beside_expected(subscription, payloads):
            if m.seq != seq or m.topic != topic or m.payload != payload:
                raise ValueError(f"got {m}, want {seq} {topic} {payload}")


def postgres_batches() -> Iterator[list[object]]:
    """Yield the rows from a server-side cursor. Without one, the client would keep the whole result in memory."""
    run = asyncio.new_event_loop().run_until_complete
    connection = run(asyncpg.connect(TASK["address"]))
    run(connection.transaction().start())
    cursor = run(connection.cursor(TASK["options"]["query"]))
    while batch := run(cursor.fetch(ROWS_PER_FETCH)):
        yield batch
    run(connection.close())


def read_postgres() -> None:
    rows = itertools.chain.from_iterable(postgres_batches())
    for row, seq, topic, payload in beside_expected(rows, PAYLOADS):
        if row[0] != seq or row[1] != topic or row[2] != payload:
            raise ValueError(f"got {row}, want {seq} {topic} {payload}")


def expect(got: list[object], wanted: Iterator[object]) -> None:
    """Fail unless a list has the next values of an iterator. No Python code runs for a single value."""
    if got != list(itertools.islice(wanted, len(got))):
        raise ValueError(f"the batch that begins with {got[0]} is wrong")


def expect_end(wanted: Iterator[object]) -> None:
    if (missing := next(wanted, None)) is not None:
        raise ValueError(f"{missing} is missing")


def read_chorale_batches() -> None:
    seqs, topics = iter(SEQS), itertools.cycle(TOPICS)
    payloads = itertools.cycle([text.encode() for text in PAYLOADS])
    with dial() as client, client.subscribe(TASK["filter"], until_tip=True) as subscription:
        for batch in subscription.batches():
            expect(batch.seqs, seqs)
            expect(batch.topics, topics)
            expect(batch.payloads, payloads)
    expect_end(seqs)


def read_postgres_batches() -> None:
    rows = zip(SEQS, itertools.cycle(TOPICS), itertools.cycle(PAYLOADS))
    for batch in postgres_batches():
        expect(batch, rows)
    expect_end(rows)


READERS = {
    ("chorale", "loop"): read_chorale,
    ("chorale", "batches"): read_chorale_batches,
    ("postgres", "loop"): read_postgres,
    ("postgres", "batches"): read_postgres_batches,
}


def main() -> None:
    read = READERS[TASK["system"], sys.argv[1]]

    begun, cpu_before = time.perf_counter(), time.process_time()
    read()
    print(time.perf_counter() - begun, time.process_time() - cpu_before)


if __name__ == "__main__":
    main()
