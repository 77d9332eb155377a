"""A web service that takes orders, and bills them in the background.

Install fastapi, uvicorn, prometheus_client and the Chorale client, and run: uvicorn app:app
"""

import asyncio
import math
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager

from fastapi import FastAPI, HTTPException, Request, Response
from fastapi.responses import JSONResponse
from prometheus_client import CONTENT_TYPE_LATEST, REGISTRY, generate_latest
from prometheus_client.core import CounterMetricFamily
from prometheus_client.registry import Collector

import chorale
import chorale.aio

# One client serves the whole process. It waits for a cluster that is down, and each request sets its own timeout.
client = chorale.aio.dial(connect_timeout=math.inf, give_up_after=math.inf)
billing = client.consumer("shop/billing", "shop/orders/**", slots=8)


async def bill(order: chorale.Input) -> chorale.Message:
    return chorale.Message(order.topic.replace("orders", "invoices", 1), order.payload)


@asynccontextmanager
async def lifespan(app: FastAPI) -> AsyncIterator[None]:
    async with client:
        app.state.billing = asyncio.create_task(billing.run(bill))
        yield
        billing.stop()
        await app.state.billing


app = FastAPI(lifespan=lifespan)


@app.put("/orders/{number}", status_code=201)
async def place_order(number: int, request: Request) -> dict[str, int]:
    """The condition makes it safe to repeat the request after status 503."""
    order = chorale.Message(f"shop/orders/{number}", await request.body(), expected_last_seq=0)
    try:
        return {"seq": (await client.publish(order, timeout=2)).seq}
    except chorale.ConditionError:
        raise HTTPException(409, "the order exists") from None


@app.exception_handler(chorale.UnavailableError)
@app.exception_handler(chorale.UncertainError)
async def try_again(request: Request, error: Exception) -> Response:
    return JSONResponse({"detail": "try again later"}, 503)


@app.get("/health")
async def health() -> Response:
    healthy = client.state == "connected" and not app.state.billing.done()
    return JSONResponse({"chorale": client.state}, 200 if healthy else 503)


class Counters(Collector):
    def collect(self) -> Iterator[CounterMetricFamily]:
        yield CounterMetricFamily("chorale_published", "Acknowledged messages", client.stats.published)
        yield CounterMetricFamily("chorale_retries", "Failed attempts on a node", client.stats.retries)
        yield CounterMetricFamily("chorale_handled", "Billed orders", billing.stats.handled)


REGISTRY.register(Counters())


@app.get("/metrics")
async def metrics() -> Response:
    return Response(generate_latest(), media_type=CONTENT_TYPE_LATEST)
