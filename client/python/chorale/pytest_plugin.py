"""The fixtures `chorale_cluster` and `chorale_session_cluster`. Only pytest imports this module.

pytest finds it if the package is installed. Otherwise, add `-p chorale.pytest_plugin`.
"""

from collections.abc import Iterator

import pytest

from .testing import Cluster


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", "chorale(nodes, binary, tls): the arguments of chorale_cluster")


@pytest.fixture
def chorale_cluster(request: pytest.FixtureRequest) -> Iterator[Cluster]:
    """A new cluster of one node. For three, mark the test with `pytest.mark.chorale(nodes=3)`."""
    marker = request.node.get_closest_marker("chorale")
    with Cluster(*marker.args, **marker.kwargs) if marker else Cluster() as cluster:
        yield cluster
        print(cluster.logs())  # pytest shows it if the test has failed


@pytest.fixture(scope="session")
def chorale_session_cluster() -> Iterator[Cluster]:
    """One node with TLS that all tests share, so give each test its own topics."""
    with Cluster(tls=True) as cluster:
        yield cluster
