"""The Python publishers of the scenario publishers, which publishers.go describes.

Usage: publishers.py < TASK

The task is an eventsTask of publishers_python.go, as JSON. All publishers are tasks of one event loop, and each has its
own client. The program prints a line when it has warmed up, and then its result, both as JSON.
"""

import asyncio
import contextlib
import json
import logging
import ssl
import sys
import time
from collections.abc import Awaitable, Callable
from dataclasses import dataclass

import nats

import chorale.aio

type Publish = Callable[[str, bytes], Awaitable[object]]

TASK = json.load(sys.stdin)
TOPICS: list[str] = TASK["topics"]
TRADES: list[str] = TASK["trades"]


async def connect_to_chorale(clients: contextlib.AsyncExitStack) -> Publish:
    options = TASK["options"]
    client = chorale.aio.dial(TASK["address"], tls_ca=options["tls_ca"], token=options["token"], fixed=True)
    await clients.enter_async_context(client)
    return client.publish


async def connect_to_nats(clients: contextlib.AsyncExitStack) -> Publish:
    logging.getLogger("asyncio").setLevel(logging.ERROR)  # closing a client of nats-py causes a harmless warning
    options = TASK["options"]
    tls = ssl.create_default_context(cafile=options["tls_ca"])
    client = await nats.connect(TASK["address"], tls=tls, token=options["token"])
    clients.push_async_callback(client.close)
    return client.jetstream().publish


@dataclass
class Service:
    id: int
    publish: Publish
    acknowledged: int = 0

    async def send_until(self, end: float) -> list[float]:
        """Publish one message after the other, and return the seconds that each has taken."""
        delays = []
        while (sent := time.perf_counter()) < end:
            n = (self.acknowledged * TASK["services"] + self.id) % len(TOPICS)
            payload = TASK["format"] % (self.id, self.acknowledged) + TRADES[n] + "}"
            await self.publish(TOPICS[n], payload.encode())
            self.acknowledged += 1
            delays.append(time.perf_counter() - sent)
        return delays


async def send_for(services: list[Service], seconds: float) -> list[float]:
    end = time.perf_counter() + seconds
    results = await asyncio.gather(*(s.send_until(end) for s in services))
    return [delay for delays in results for delay in delays]


async def main() -> None:
    connect = {"chorale": connect_to_chorale, "nats": connect_to_nats}[TASK["system"]]
    async with contextlib.AsyncExitStack() as clients:
        services = [Service(TASK["first"] + i, await connect(clients)) for i in range(TASK["services"])]
        await send_for(services, TASK["warmUp"])
        print("{}", flush=True)

        begun, cpu_before = time.perf_counter(), time.process_time()
        delays = await send_for(services, TASK["seconds"])
        result = {
            "seconds": time.perf_counter() - begun,
            "cpu": time.process_time() - cpu_before,
            "delays": delays,
            "acknowledged": [s.acknowledged for s in services],
        }
        print(json.dumps(result), flush=True)


if __name__ == "__main__":
    asyncio.run(main())
