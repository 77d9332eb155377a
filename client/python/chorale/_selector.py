"""Watches sockets for event loops that can't do so, such as the default loop of Windows."""

import selectors
import socket
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from typing import NamedTuple

from ._io import PerProcess

_SOCKETS_PER_THREAD = 500  # select takes at most 512 on Windows
_Selector = getattr(selectors, "PollSelector", selectors.SelectSelector)


class _Interest(NamedTuple):
    socket: socket.socket
    events: int
    notify: Callable[[], object]


class _Watcher(threading.Thread):
    """Waits for many sockets, and notifies each interest once."""

    def __init__(self) -> None:
        super().__init__(name="chorale sockets", daemon=True)
        self.interests: set[_Interest] = set()
        self._alarm, self._trigger = socket.socketpair()
        self._trigger.setblocking(False)

    def look_again(self) -> None:
        with suppress(BlockingIOError):  # it has many unread alarms
            self._trigger.send(b"\0")

    def run(self) -> None:
        while True:
            self._select()

    def _select(self) -> None:
        with _Selector() as selector:
            selector.register(self._alarm, selectors.EVENT_READ)
            for interest in self.interests.copy():
                with suppress(KeyError):  # a canceled wait has the same socket, and will be removed soon
                    selector.register(interest.socket, interest.events, interest)

            for key, _ in selector.select():
                if key.data is None:
                    self._alarm.recv(4096)
                else:
                    self.interests.discard(key.data)
                    key.data.notify()


_watchers: PerProcess[list[_Watcher]] = PerProcess(list)
_choosing = PerProcess(threading.Lock)


@contextmanager
def watching(s: socket.socket, writing: bool, notify: Callable[[], object]) -> Iterator[None]:
    """Call `notify` from another thread when the socket is ready."""
    interest = _Interest(s, selectors.EVENT_WRITE if writing else selectors.EVENT_READ, notify)
    with _choosing.get():
        watchers = _watchers.get()
        watcher = next((w for w in watchers if len(w.interests) < _SOCKETS_PER_THREAD), None)
        if watcher is None:
            watcher = _Watcher()
            watcher.start()
            watchers.append(watcher)
        watcher.interests.add(interest)

    try:
        watcher.look_again()
        yield
    finally:
        if interest in watcher.interests:
            watcher.interests.discard(interest)
            watcher.look_again()  # or it would keep the socket open
