"""Checks that the balances of worker.py are the sums of the payments from pay.py:

python3 check.py bank.db localhost:7071
"""

import sqlite3
import sys
from collections import Counter

import chorale

paid: Counter[str] = Counter()
with chorale.dial(*sys.argv[2:]) as client:
    for m in client.subscribe("bank/payments/*", until_tip=True):
        paid[m.topic.removeprefix("bank/payments/")] += int(m.payload)

db = sqlite3.connect(sys.argv[1], timeout=60)
booked = Counter(dict(db.execute("SELECT account, cents FROM balances")))
for account in sorted({*paid, *booked}):
    if booked[account] != paid[account]:
        sys.exit(f"account {account} has {booked[account]} cents, but was paid {paid[account]}")
print(f"all {len(paid)} balances are right")
