"""Runs the client's steps in an event loop."""

import asyncio
import math
from collections.abc import Callable
from contextlib import suppress
from typing import TypeVar, cast

from . import _selector
from ._io import Lookup, Step, Steps

T = TypeVar("T")


def call_soon(loop: asyncio.AbstractEventLoop, callback: Callable[[], object]) -> None:
    """Have a loop call a function, unless it is closed. Threads and signal handlers may do this."""
    with suppress(RuntimeError):
        loop.call_soon_threadsafe(callback)


def wake(future: "asyncio.Future[None]") -> None:
    if not future.done():
        future.set_result(None)


async def sleep_until_woken(woken: "asyncio.Future[None]", seconds: float) -> None:
    timer = woken.get_loop().call_later(seconds, wake, woken)
    try:
        await woken
    finally:
        timer.cancel()


async def wait(step: Step, until: float = math.inf) -> None:
    loop = asyncio.get_running_loop()
    if isinstance(step, Lookup):
        return await loop.run_in_executor(None, step.run)
    seconds = step.seconds(until)
    if step.socket is None or (fd := step.socket.fileno()) < 0:
        return await asyncio.sleep(seconds if step.socket is None else 0)
    ready = loop.create_future()
    try:
        (loop.add_writer if step.writing else loop.add_reader)(fd, wake, ready)
    except NotImplementedError:  # the default loop of Windows
        with _selector.watching(step.socket, step.writing, lambda: call_soon(loop, lambda: wake(ready))):
            return await sleep_until_woken(ready, seconds)

    # A canceled task ends later, when another one may have replaced its callback in the loop.
    waiters, key = step.socket.waiters, (loop, step.writing)
    waiters[key] = ready
    try:
        await sleep_until_woken(ready, seconds)
    finally:
        if waiters.get(key) is ready:
            del waiters[key]
            (loop.remove_writer if step.writing else loop.remove_reader)(fd)


async def run(steps: Steps[T]) -> T:
    while True:
        try:
            step = next(steps)
        except StopIteration as stop:
            return cast(T, stop.value)
        await wait(step)
