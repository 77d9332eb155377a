"""Runs examples/fastapi in uvicorn, against a real node. It needs the packages of requirements-dev.txt."""

import os
import socket
import subprocess
import sys
import time
import unittest
import urllib.error
import urllib.request
from concurrent.futures import ThreadPoolExecutor

from chorale.testing import Cluster


class RecipeTest(unittest.TestCase):
    def request(self, path, body=None):
        request = urllib.request.Request(self.url + path, body, method="GET" if body is None else "PUT")
        try:
            response = urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request, timeout=120)
        except urllib.error.HTTPError as e:
            response = e
        with response:
            return response.status, response.read().decode()

    def until(self, path, status, text):
        deadline = time.monotonic() + 120
        while (got := self.request(path))[0] != status or text not in got[1]:
            self.assertLess(time.monotonic(), deadline, got)
            time.sleep(0.05)

    def order(self, number, want=201):
        """Place an order as the recipe's callers must. A 409 after a 503 means that the earlier request was stored."""
        repeated = False
        while (status := self.request(f"/orders/{number}", b"%d" % number)[0]) == 503:
            repeated = True
        self.assertIn(status, (want, 409) if repeated else (want,))

    def test_service(self):
        cluster = self.enterContext(Cluster())
        listener = self.enterContext(socket.create_server(("127.0.0.1", 0)))
        self.url = f"http://127.0.0.1:{listener.getsockname()[1]}"
        host, port = cluster.addresses[0].split(":")
        env = os.environ | {"CHORALE_ADDR": f"{host}:{int(port) - 1}", "PYTHONPATH": os.getcwd()}
        command = [sys.executable, "-B", "-m", "uvicorn", "app:app", "--no-access-log", "--fd", str(listener.fileno())]
        server = subprocess.Popen(command, cwd="examples/fastapi", env=env, pass_fds=[listener.fileno()])
        self.addCleanup(server.wait)
        self.addCleanup(server.kill)

        self.until("/health", 200, "connected")
        with ThreadPoolExecutor(10) as pool:
            list(pool.map(self.order, range(20)))
        self.order(0, want=409)
        self.until("/metrics", 200, "chorale_handled_total 2")

        cluster.kill_leader()
        self.assertEqual(self.request("/orders/99", b"99")[0], 503)
        self.until("/health", 503, "disconnected")
        cluster.restart()
        self.until("/health", 200, "connected")
        self.order(20)

        with cluster.client().subscribe("shop/invoices/**") as invoices:
            self.assertEqual(sorted(int(invoices.next(timeout=120).payload) for _ in range(21)), list(range(21)))
        server.terminate()
        self.assertIn(server.wait(120), (0, -15))  # uvicorn raises the signal again after its shutdown
