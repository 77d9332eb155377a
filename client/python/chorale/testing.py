"""A real cluster for tests. It runs the chorale binary, on free ports of the loopback interface.

    with chorale.testing.Cluster(nodes=3) as cluster:
        run_my_worker(cluster.client())
        cluster.kill_leader()

With pytest, use the fixture `chorale_cluster` instead.
"""

import os
import shutil
import socket
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack, suppress
from http.client import HTTPConnection, HTTPException
from pathlib import Path
from typing import Self

from . import _errors as errors
from ._nodes import chance
from ._settings import Options
from ._sync import Client, dial

__all__ = ["Cluster"]

_PATIENCE_SECONDS = 120  # long enough for a machine that runs many other tests
_POLL_SECONDS = 0.02
_PORTS = range(10_000, 20_000)  # operating systems don't assign ephemeral ports from this range
_LOG_CHARACTERS = 16 << 10
_LISTENERS = "api", "http", "raft", "gossip"
# The environment may have the credentials of a real cluster.
_PLAIN = Options(token="", tls_ca="", tls_cert="", tls_key="", connect_timeout=_PATIENCE_SECONDS)


class Cluster:
    """A running cluster without TLS, whose clients have all rights. Close it when you are done.

    Its nodes are numbered from 0, and keep their addresses when they restart. `addresses` has their
    HTTP addresses, and `grpc_addresses` those for Go programs and the chorale command.

    `binary` is the path of the chorale command. The default is $CHORALE_BINARY, or else the command
    in $PATH. A cluster needs 3 `nodes` to keep working without its leader.
    """

    def __init__(self, nodes: int = 1, *, binary: str | os.PathLike[str] | None = None) -> None:
        if not (isinstance(nodes, int) and 1 <= nodes <= 9):
            raise errors.InvalidError(f"nodes is {nodes!r}: pass 1 to 9")
        name = os.fspath(binary or os.environ.get("CHORALE_BINARY") or "chorale")
        if not (found := shutil.which(name)):
            raise errors.InvalidError(f"can't find the program {name}: build it with make, and set CHORALE_BINARY")
        self._binary = os.path.abspath(found)
        self._processes: dict[int, subprocess.Popen[bytes]] = {}
        self._cleanup = ExitStack()
        with self._cleanup:  # only if the start fails
            self._dir = Path(self._cleanup.enter_context(tempfile.TemporaryDirectory()))
            self._ports = [{name: self._reserve() for name in _LISTENERS} for _ in range(nodes)]
            self.addresses = [ports["http"] for ports in self._ports]
            self.grpc_addresses = [ports["api"] for ports in self._ports]
            for node in range(nodes):
                self._cleanup.callback(self.kill, node)
            self.restart()
            self._cleanup = self._cleanup.pop_all()

    def client(self) -> Client:
        """Return a new client for all nodes. It's closed with the cluster."""
        return self._cleanup.enter_context(dial(*self.addresses, **_PLAIN))

    def leader(self) -> int:
        """Wait until a running node leads, and return its number."""
        deadline = time.monotonic() + _PATIENCE_SECONDS
        while time.monotonic() < deadline:
            for node in self._processes:
                options = _PLAIN | Options(fixed=True, give_up_after=0)
                with dial(self.addresses[node], **options) as client, suppress(errors.Error):
                    if client.status()["leader_id"] == _node_id(node):
                        return node
            time.sleep(_POLL_SECONDS)
        raise TimeoutError("the cluster has no leader: a majority of the nodes must run")

    def kill_leader(self) -> int:
        """Kill the leader, and return its number. Don't wait for the next election."""
        self.kill(node := self.leader())
        return node

    def kill(self, node: int) -> None:
        """Kill a node, if it runs. It keeps its files."""
        if process := self._processes.pop(range(len(self.addresses))[node], None):
            process.kill()
            process.wait()

    def restart(self) -> None:
        """Start all nodes that were killed, and wait until they are ready."""
        starting = [node for node in range(len(self.addresses)) if node not in self._processes]
        for node in starting:
            self._start(node)
        deadline = time.monotonic() + _PATIENCE_SECONDS
        while not all(_is_ready(self.addresses[node]) for node in starting):
            ended = any(process.poll() is not None for process in self._processes.values())
            if ended or time.monotonic() > deadline:
                raise RuntimeError("the nodes didn't become ready:\n" + self.logs())
            time.sleep(_POLL_SECONDS)

    def logs(self) -> str:
        """Return the end of each node's log."""
        return "\n".join(
            f"{path.name}:\n{path.read_text(errors='replace')[-_LOG_CHARACTERS:]}"
            for path in sorted(self._dir.glob("*.log"))
        )

    def close(self) -> None:
        """Close the clients, kill the nodes, and delete their files."""
        self._cleanup.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _start(self, node: int) -> None:
        name, nodes = _node_id(node), len(self._ports)
        command = [self._binary, "serve", "--id", name, "--data", str(self._dir / name)]
        command += ["--bootstrap-expect", str(nodes), "--tip-size", "16MiB", "--allow-anonymous"]
        command += ["--election-timeout", "200ms" if nodes == 1 else "500ms"]
        command += [f"--{kind}-addr={address}" for kind, address in self._ports[node].items()]
        if nodes > 1:
            command += ["--join", ",".join(ports["gossip"] for ports in self._ports)]
        env = {key: value for key, value in os.environ.items() if not key.startswith("CHORALE_")}
        with open(self._dir / f"{name}.log", "ab") as log:
            self._processes[node] = subprocess.Popen(command, env=env, stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    def _reserve(self) -> str:
        """Return a free address. On Linux, it stays reserved while only a node can listen on it."""
        for port in chance.sample(_PORTS, 100):
            holder = self._cleanup.enter_context(socket.socket())
            with suppress(OSError):
                holder.bind(("127.0.0.1", port))
                holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)  # only after the bind
                if sys.platform != "linux":
                    holder.close()
                return f"127.0.0.1:{port}"
        raise RuntimeError(f"found no free port between {_PORTS[0]} and {_PORTS[-1]}")


def _node_id(node: int) -> str:
    return f"n{node + 1}"


def _is_ready(address: str) -> bool:
    connection = HTTPConnection(address, timeout=5)
    try:
        connection.request("GET", "/readyz")
        return connection.getresponse().status == 200
    except (OSError, HTTPException):
        return False
    finally:
        connection.close()
