"""The Python reader of the scenario large, which large.go describes.

Usage: large.py chorale|postgres loop|batches ADDRESS MESSAGES

It checks each message of the first desk, and prints the seconds and the CPU seconds that it has needed.
"""

import asyncio
import hashlib
import itertools
import sys
import time
from collections.abc import Iterator

import asyncpg
import chorale

DESKS = 4
ACCOUNTS_PER_DESK = 2500
DISTINCT_PAYLOADS = 65_521
PAYLOAD_SIZE = 32

ROWS_PER_FETCH = 10_000
QUERY = "select seq, topic, payload from desk0 order by seq"

# The desk's topics and payloads, in the order in which they repeat. The desk has every fourth message.
TOPICS = [f"bank/desks/0/{account}" for account in range(ACCOUNTS_PER_DESK)]
PAYLOADS = [
    hashlib.sha256(b"%d" % (i * DESKS % DISTINCT_PAYLOADS)).hexdigest()[:PAYLOAD_SIZE] for i in range(DISTINCT_PAYLOADS)
]


def beside_expected(received, payloads: list, total: int):
    """Yield each received message with the seq, topic and payload that it must have. Fail if the counts differ."""
    seqs = range(1, total + 1, DESKS)
    topics = itertools.islice(itertools.cycle(TOPICS), len(seqs))
    payloads = itertools.islice(itertools.cycle(payloads), len(seqs))
    return zip(received, seqs, topics, payloads, strict=True)


def read_chorale(address: str, total: int) -> None:
    payloads = [text.encode() for text in PAYLOADS]
    with chorale.dial(address) as client, client.subscribe("bank/desks/0/**", until_tip=True) as subscription:
        for m, seq, topic, payload in beside_expected(subscription, payloads, total):
            if m.seq != seq or m.topic != topic or m.payload != payload:
                raise ValueError(f"got {m}, want {seq} {topic} {payload}")


def postgres_batches(address: str) -> Iterator[list[object]]:
    """Yield the rows from a server-side cursor. Without one, the client would keep the whole result in memory."""
    run = asyncio.new_event_loop().run_until_complete
    connection = run(asyncpg.connect(address))
    run(connection.transaction().start())
    cursor = run(connection.cursor(QUERY))
    while batch := run(cursor.fetch(ROWS_PER_FETCH)):
        yield batch
    run(connection.close())


def read_postgres(address: str, total: int) -> None:
    rows = itertools.chain.from_iterable(postgres_batches(address))
    for row, seq, topic, payload in beside_expected(rows, PAYLOADS, total):
        if row[0] != seq or row[1] != topic or row[2] != payload:
            raise ValueError(f"got {row}, want {seq} {topic} {payload}")


def expect(got: list[object], wanted: Iterator[object]) -> None:
    """Fail unless a list has the next values of an iterator. No Python code runs for a single value."""
    if got != list(itertools.islice(wanted, len(got))):
        raise ValueError(f"the batch that begins with {got[0]} is wrong")


def expect_end(wanted: Iterator[object]) -> None:
    if (missing := next(wanted, None)) is not None:
        raise ValueError(f"{missing} is missing")


def read_chorale_batches(address: str, total: int) -> None:
    seqs, topics = iter(range(1, total + 1, DESKS)), itertools.cycle(TOPICS)
    payloads = itertools.cycle([text.encode() for text in PAYLOADS])
    with chorale.dial(address) as client, client.subscribe("bank/desks/0/**", until_tip=True) as subscription:
        for batch in subscription.batches():
            expect(batch.seqs, seqs)
            expect(batch.topics, topics)
            expect(batch.payloads, payloads)
    expect_end(seqs)


def read_postgres_batches(address: str, total: int) -> None:
    rows = zip(range(1, total + 1, DESKS), itertools.cycle(TOPICS), itertools.cycle(PAYLOADS))
    for batch in postgres_batches(address):
        expect(batch, rows)
    expect_end(rows)


READERS = {
    ("chorale", "loop"): read_chorale,
    ("chorale", "batches"): read_chorale_batches,
    ("postgres", "loop"): read_postgres,
    ("postgres", "batches"): read_postgres_batches,
}


def main() -> None:
    system, style, address, total = sys.argv[1:]
    read = READERS[system, style]

    begun, cpu_before = time.perf_counter(), time.process_time()
    read(address, int(total))
    print(time.perf_counter() - begun, time.process_time() - cpu_before)


if __name__ == "__main__":
    main()
