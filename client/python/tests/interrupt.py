"""Runs a function where Python could run a signal handler."""

import os
import socket
import ssl
import sys

import chorale

FILES = os.path.dirname(chorale.__file__), socket.__file__, ssl.__file__


class Alarm(TimeoutError):
    """What a signal handler raises. It is an OSError, like those of a socket."""


def alarm():
    raise Alarm


class Interruption:
    """Calls the handler at the nth point inside the client at which a signal can be handled.

    These are the start or resumption of a Python function, and the return of a C function. The
    modules socket and ssl count as part of the client.
    """

    def __init__(self, n, handler=alarm):
        self.left, self.handler, self.happened = n, handler, False

    def __enter__(self):
        sys.setprofile(self._profile)
        return self

    def __exit__(self, *_):
        sys.setprofile(None)

    def _profile(self, frame, event, _):
        inside = frame.f_code.co_filename.startswith(FILES)
        if inside and event in ("call", "c_return") and not self.happened:
            self.left -= 1
            if self.left < 0:
                self.happened = True
                self.handler()
