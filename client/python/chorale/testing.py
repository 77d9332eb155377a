"""A real cluster for tests. It runs the chorale binary, on free ports of the loopback interface.

    with chorale.testing.Cluster(nodes=3) as cluster:
        run_my_worker(cluster.client())
        cluster.kill_leader()

With pytest, use the fixture `chorale_cluster` instead.
"""

import json
import os
import shutil
import socket
import ssl
import subprocess
import sys
import sysconfig
import tempfile
import time
from collections.abc import Sequence
from contextlib import ExitStack, closing, suppress
from http.client import HTTPConnection, HTTPException, HTTPSConnection
from pathlib import Path
from typing import IO, Any, Self, Unpack
from urllib.parse import urlencode

from . import _errors as errors
from . import aio
from ._nodes import chance
from ._settings import Options
from ._sync import Client, dial

__all__ = ["Cluster"]

_PATIENCE_SECONDS = 120  # long enough for a machine that runs many other tests
_POLL_SECONDS = 0.02
_PORTS = range(10_000, 20_000)  # operating systems don't assign ephemeral ports from this range
_LOG_CHARACTERS = 16 << 10
_LISTENERS = "api", "http", "raft", "gossip"

# Each script waits for the end of its input, which comes when this process ends, even by SIGKILL.
_RUN_UNTIL_ORPHANED = 'exec 3<&0; (read _ <&3; kill -KILL 0) & exec "$@" </dev/null 3<&-'
_REMOVE_ONCE_ORPHANED = 'read _; sleep 1; rm -rf "$1"'


class Cluster:
    """A running cluster, whose clients have all rights. Close it when you are done. It never outlives the process.

    Its nodes are numbered from 0, and keep their addresses when they restart. `addresses` has their
    HTTP addresses, and `grpc_addresses` those for Go programs and the chorale command.

    `binary` is the path of the chorale command. The default is $CHORALE_BINARY, or else the command
    of the package chorale-server, or that in $PATH. A cluster needs 3 `nodes` to keep working
    without its leader.

    With `tls`, the nodes require TLS and a token. `tls_ca` is then the file of the CA, and `token`
    the secret of a token with all rights. Otherwise both are empty.
    """

    def __init__(self, nodes: int = 1, *, binary: str | os.PathLike[str] | None = None, tls: bool = False) -> None:
        if not (isinstance(nodes, int) and 1 <= nodes <= 9):
            raise errors.InvalidError(f"nodes is {nodes!r}: pass 1 to 9")
        self._binary = _find_program(os.fspath(binary or os.environ.get("CHORALE_BINARY") or "chorale"))
        self._processes: dict[int, subprocess.Popen[bytes]] = {}
        self.tls_ca = self.token = ""
        self._cleanup = ExitStack()
        with self._cleanup:  # only if the start fails
            self._dir = Path(self._cleanup.enter_context(tempfile.TemporaryDirectory()))
            self._cleanup.callback(_kill, _start_shell(_REMOVE_ONCE_ORPHANED, [str(self._dir)], subprocess.DEVNULL))
            self._ports = [{name: self._reserve() for name in _LISTENERS} for _ in range(nodes)]
            self.addresses = [ports["http"] for ports in self._ports]
            self.grpc_addresses = [ports["api"] for ports in self._ports]
            for node in range(nodes):
                self._cleanup.callback(self.kill, node)

            if tls:
                self._create_certificates()
            self.restart()
            if tls:
                self.token = self.create_token("test-cluster", admin="**", operate=True)
            self._cleanup = self._cleanup.pop_all()

    def client(self, **options: Unpack[Options]) -> Client:
        """Return a new client for all nodes. It has all rights, unless you pass a token. It closes with the cluster."""
        return self._cleanup.enter_context(dial(*self.addresses, **self._options() | options))

    def aio_client(self, **options: Unpack[Options]) -> aio.Client:
        """Like `client`, but for asyncio. Close it yourself, for example with `async with`."""
        return aio.dial(*self.addresses, **self._options() | options)

    def create_token(
        self,
        name: str,
        *,
        publish: str | Sequence[str] = (),
        subscribe: str | Sequence[str] = (),
        admin: str | Sequence[str] = (),
        operate: bool = False,
    ) -> str:
        """Create a token with rights for these filters, and return its secret."""
        rights = {"publish": publish, "subscribe": subscribe, "admin": admin, "operate": str(operate).lower()}
        answer = self._ask(self.leader(), "POST", "tokens/?" + urlencode({"name": name} | rights, doseq=True))
        if "secret" not in answer:
            raise errors.InvalidError(f"can't create the token {name}: {answer.get('message')}")
        return str(answer["secret"])

    def leader(self) -> int:
        """Wait until a running node leads, and return its number."""
        deadline = time.monotonic() + _PATIENCE_SECONDS
        while time.monotonic() < deadline:
            for node in self._processes:
                if self._status(node).get("leader_id") == _node_id(node):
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
            _kill(process)

    def restart(self) -> None:
        """Start all nodes that were killed, and wait until they are ready."""
        starting = [node for node in range(len(self.addresses)) if node not in self._processes]
        for node in starting:
            self._start(node)
        deadline = time.monotonic() + _PATIENCE_SECONDS
        while not all(self._is_ready(node) for node in starting):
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

    def _options(self) -> Options:
        # Empty texts keep out the credentials of a real cluster, which the environment may have.
        return Options(token=self.token, tls_ca=self.tls_ca, tls_cert="", tls_key="", connect_timeout=_PATIENCE_SECONDS)

    def _create_certificates(self) -> None:
        for what in [["ca"], *(["node", _node_id(node)] for node in range(len(self.addresses)))]:
            command = [self._binary, "certs", *what, "--dir", str(self._dir)]
            subprocess.run(command, env=_environment(), check=True, capture_output=True)
        self.tls_ca = str(self._dir / "ca.crt")

    def _start(self, node: int) -> None:
        name, nodes = _node_id(node), len(self._ports)
        command = [self._binary, "serve", "--id", name, "--data", str(self._dir / name)]
        command += ["--bootstrap-expect", str(nodes), "--tip-size", "16MiB"]
        command += ["--election-timeout", "200ms" if nodes == 1 else "500ms"]
        command += [f"--{kind}-addr={address}" for kind, address in self._ports[node].items()]
        if nodes > 1:
            command += ["--join", ",".join(ports["gossip"] for ports in self._ports)]
        if self.tls_ca:
            command += ["--tls-ca", self.tls_ca, "--gossip-key-file", str(self._dir / "gossip.key")]
            command += ["--tls-cert", str(self._dir / f"{name}.crt"), "--tls-key", str(self._dir / f"{name}.key")]
        else:
            command += ["--allow-anonymous"]  # or the node would refuse to create tokens
        with open(self._dir / f"{name}.log", "ab") as log:
            self._processes[node] = _start_shell(_RUN_UNTIL_ORPHANED, command, log)

    def _is_ready(self, node: int) -> bool:
        status = self._status(node)
        return "node_id" in status and not status.get("not_ready")

    def _status(self, node: int) -> dict[str, Any]:
        """Return a node's status, which is empty if it doesn't answer."""
        try:
            return self._ask(node, "GET", "status", timeout=5)
        except OSError, HTTPException:
            return {}

    def _ask(self, node: int, method: str, target: str, timeout: float = _PATIENCE_SECONDS) -> dict[str, Any]:
        """Send one request. With TLS, it uses the node's own certificate, which has all rights."""
        connection = HTTPConnection(self.addresses[node], timeout=timeout)
        if self.tls_ca:
            context = ssl.create_default_context(cafile=self.tls_ca)
            context.load_cert_chain(self._dir / f"{_node_id(node)}.crt", self._dir / f"{_node_id(node)}.key")
            connection = HTTPSConnection(self.addresses[node], timeout=timeout, context=context)
        with closing(connection):
            connection.request(method, "/v1/" + target)
            return dict(json.load(connection.getresponse()))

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


def _find_program(name: str) -> str:
    # pip installs the program of chorale-server here, and $PATH lacks that if the environment isn't activated.
    if found := shutil.which(name, path=sysconfig.get_path("scripts")) or shutil.which(name):
        return os.path.abspath(found)
    raise errors.InvalidError(f"can't find the program {name}: install chorale-server's wheel, or set CHORALE_BINARY")


def _environment() -> dict[str, str]:
    """Return the environment without the settings for a real cluster."""
    return {key: value for key, value in os.environ.items() if not key.startswith("CHORALE_")}


def _start_shell(script: str, arguments: list[str], output: IO[bytes] | int) -> subprocess.Popen[bytes]:
    """Start a script in a process group of its own. Its input is a pipe from this process."""
    command = ["/bin/sh", "-c", script, "sh", *arguments]
    return subprocess.Popen(
        command, env=_environment(), stdin=subprocess.PIPE, stdout=output, stderr=output, start_new_session=True
    )


def _kill(process: subprocess.Popen[bytes]) -> None:
    with process:  # closes its input, and waits
        process.kill()
