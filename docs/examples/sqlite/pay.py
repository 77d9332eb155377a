"""Publishes payments for worker.py until it is stopped:

python3 pay.py localhost:7071
"""

import random
import sys
import time

import chorale

with chorale.dial(*sys.argv[1:]) as client:
    publisher = client.publisher()
    while True:
        account, cents = random.randrange(20), random.randint(1, 1000)
        publisher.publish(chorale.Message(f"bank/payments/{account}", str(cents)))
        time.sleep(0.01)
