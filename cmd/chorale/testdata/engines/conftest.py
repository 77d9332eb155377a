"""Each test module gets a cluster of its own, and a way to run the chorale command against it."""

import os
import subprocess
from collections.abc import Callable, Iterator

import pytest

from chorale.testing import Cluster


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    with Cluster(tls=True) as cluster:  # only a caller with a token is recorded as a publisher
        yield cluster


@pytest.fixture(scope="module")
def command(cluster: Cluster) -> Callable[..., str]:
    """Return a function that runs chorale with its arguments, checks whether it fails, and returns stderr."""
    environment = {name: value for name, value in os.environ.items() if not name.startswith("CHORALE_")}
    environment.update(
        CHORALE_ADDR=cluster.grpc_addresses[0], CHORALE_TOKEN=cluster.token, CHORALE_TLS_CA=cluster.tls_ca
    )

    def run(*arguments: str | os.PathLike[str], fails: bool = False) -> str:
        done = subprocess.run(
            [os.environ["CHORALE_BINARY"], *arguments], env=environment, capture_output=True, text=True
        )
        assert bool(done.returncode) == fails, done.stderr
        return done.stderr

    return run
