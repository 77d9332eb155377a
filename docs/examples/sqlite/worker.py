"""Keeps the balance of each account in SQLite, and counts each payment exactly once.

A payment is a message in bank/payments/ACCOUNT with an amount in cents. Start one or more workers:

    python3 worker.py bank.db localhost:7071
"""

import re
import signal
import sqlite3
import sys

import chorale

db = sqlite3.connect(sys.argv[1], timeout=60, isolation_level=None)
db.executescript(
    """
    CREATE TABLE IF NOT EXISTS balances (account TEXT PRIMARY KEY, cents INTEGER);
    CREATE TABLE IF NOT EXISTS handled (topic TEXT PRIMARY KEY, lease INTEGER, seq INTEGER);
"""
)


def handle(m: chorale.Input) -> chorale.Message | None:
    if not re.fullmatch(rb"-?\d{1,12}", m.payload):
        return chorale.Message("bank/rejected", m.payload, headers={"topic": m.topic})
    with db:  # commits the transaction, or rolls it back
        db.execute("BEGIN IMMEDIATE")
        row = db.execute("SELECT lease, seq FROM handled WHERE topic = ?", [m.topic]).fetchone()
        lease, seq = row or (0, 0)
        if m.lease < lease:
            raise RuntimeError(f"another worker has taken over {m.topic}")
        if m.seq > seq:  # otherwise a worker has stored it, and has died before its commit
            db.execute(
                "INSERT INTO balances VALUES (?, ?) ON CONFLICT (account) DO UPDATE SET cents = cents + excluded.cents",
                [m.topic.removeprefix("bank/payments/"), int(m.payload)],
            )
        db.execute("REPLACE INTO handled VALUES (?, ?, ?)", [m.topic, m.lease, max(m.seq, seq)])
    return None


with chorale.dial(*sys.argv[2:]) as client:
    # No payment may be skipped, so the worker never gives up on one.
    consumer = client.consumer("bank/balances", "bank/payments/*", slots=4, attempts=None)
    signal.signal(signal.SIGTERM, lambda *_: consumer.stop())
    consumer.run(handle)
