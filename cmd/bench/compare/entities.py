"""Loads random orders with one process per worker, and prints the loads per second. See entities.go."""

import multiprocessing
import random
import sys
import time

import chorale

orders, events, workers, milliseconds = map(int, sys.argv[2:])


def order_event(order: int, event: int) -> bytes:
    reference = (order * 31 + event + 1) * 0x9E3779B97F4A7C15 % 2**64
    return b'{"order":%d,"event":%d,"status":"accepted","reference":"%016x"}' % (order, event, reference)


def work(until: float) -> int:
    loads = 0
    with chorale.dial(sys.argv[1], fixed=True) as client:
        while time.monotonic() < until:
            order = random.randrange(orders)
            got = [m.payload for m in client.load(f"shop/orders/{order}").messages]
            if got != [order_event(order, event) for event in range(events)]:
                raise ValueError(f"order {order} has the events {got}")
            loads += 1
    return loads


with multiprocessing.get_context("fork").Pool(workers) as pool:
    began = time.monotonic()
    total = sum(pool.map(work, [began + milliseconds / 1000] * workers, chunksize=1))
    print(total / (time.monotonic() - began))
