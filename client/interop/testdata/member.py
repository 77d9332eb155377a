"""A member for groups_test.go. The arguments are a name, "blocking" or "asyncio", and nodes."""

import asyncio
import signal
import sys
import time

import chorale
import chorale.aio

name, mode, *nodes = sys.argv[1:]
module = chorale.aio if mode == "asyncio" else chorale
client = module.dial(*nodes, connect_timeout=300, stall_timeout=60, fixed=True)
client._cluster.nodes.preferred = {client._cluster.nodes.all[0]}
consumer = client.consumer("group", member=name, timeout=2)
signal.signal(signal.SIGTERM, lambda *_: consumer.stop())


def output(m):
    headers = {"by": name, "slot": str(m.slot), "lease": str(m.lease)}
    return chorale.Message("out", m.payload, headers=headers)


def handle(m):
    time.sleep(0.005)  # so that faults often hit a running handler
    return output(m)


async def handle_async(m):
    await asyncio.sleep(0.005)
    return output(m)


if mode == "asyncio":
    asyncio.run(consumer.run(handle_async))
else:
    consumer.run(handle)
