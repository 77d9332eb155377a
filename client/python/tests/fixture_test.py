"""Tests that use the fixture. client/interop/python_test.go runs them with pytest."""

import asyncio
import json
import os
import socket
import subprocess
import sys
import time
import urllib.request
from contextlib import suppress

import pytest

import chorale
import chorale.aio
from chorale import Message
from chorale.testing import Cluster


def publish(client, *topics):
    return client.publisher().publish_many(Message(topic) for topic in topics)[-1].seq


def topics(subscription):
    return [m.topic for m in subscription]


def call(cluster, path, data=None):
    with urllib.request.urlopen(f"http://{cluster.addresses[0]}/v1/{path}", data) as response:
        return json.loads(response.read() or "null")


def polls():
    deadline = time.monotonic() + 120
    while time.monotonic() < deadline:
        yield
        time.sleep(0.05)
    raise AssertionError("gave up waiting")


def test_pytest_is_optional():
    code = "import sys, chorale.aio, chorale.testing; sys.exit('pytest' in sys.modules)"
    subprocess.run([sys.executable, "-B", "-c", code], check=True)


def test_cleanup():
    with Cluster() as cluster:
        publish(cluster.client(), "a")
    with pytest.raises(ConnectionRefusedError):
        socket.create_connection(cluster.addresses[0].split(":"))
    assert not cluster._dir.exists()
    with pytest.raises(chorale.InvalidError, match="CHORALE_BINARY"):
        Cluster(binary="/missing")
    with pytest.raises(RuntimeError, match="didn't become ready"):
        Cluster(binary="false")


def test_tls(chorale_session_cluster):
    cluster = chorale_session_cluster
    publish(cluster.client(), "mine/a", "other")
    limited = cluster.client(token=cluster.create_token("limited", subscribe="mine/**"))
    assert topics(limited.subscribe("mine/**", until_tip=True)) == ["mine/a"]
    for client in limited, cluster.client(token=""):
        with pytest.raises(chorale.DeniedError):
            client.get("other")
    with pytest.raises(chorale.InvalidError, match="can't create the token"):
        cluster.create_token("wrong", publish="a//b")

    async def issue():
        async with cluster.aio_client() as client:
            return await client.issue_user_token("alice", subscribe=["mine/a"])

    assert cluster.client(token=asyncio.run(issue()).token).get("mine/a")


def test_cluster_ends_with_a_killed_process():
    code = "import chorale.testing as t; c = t.Cluster(); print(c.addresses[0], c._dir, flush=True); input()"
    with subprocess.Popen([sys.executable, "-B", "-c", code], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        address, files = process.stdout.readline().decode().split()
        process.kill()
    for _ in polls():
        if not os.path.exists(files):
            break
    for _ in polls():
        with socket.socket() as probe:
            if probe.connect_ex(("127.0.0.1", int(address.split(":")[1]))):
                break


@pytest.mark.chorale(nodes=3)
def test_one_address(chorale_cluster):
    leader = chorale_cluster.leader()
    address = chorale_cluster.addresses[leader].replace("127.0.0.1", "localhost")

    def used(**options):
        return {chorale.dial(address, **options).status()["node_id"] for _ in range(60)}

    for _ in polls():  # a node may not have heard of the others yet
        if len(used()) == 3:
            break
    assert len(used(fixed=True)) == 1
    client = chorale.dial(address)
    publish(client, "a")
    assert chorale_cluster.kill_leader() == leader
    publish(client, "b")
    chorale_cluster.restart()
    assert topics(chorale_cluster.client().subscribe("**", until_tip=True)) == ["a", "b"]


def test_on_live(chorale_cluster):
    client, seen = chorale_cluster.client(), []

    def on_live():
        seen.append("live")
        publish(client, "a/after")

    publish(client, "a/before", "other")
    s = client.subscribe("a/**", on_live=on_live)
    for _ in range(2):
        seen.append(s.next(timeout=120).topic)
    chorale_cluster.kill_leader()
    chorale_cluster.restart()
    publish(client, "a/last")
    seen.append(s.next(timeout=120).topic)
    assert seen == ["a/before", "live", "a/after", "a/last"]

    async def nothing_matches():
        client = chorale.aio.dial(*chorale_cluster.addresses)
        s = await client.subscribe("none", until_tip=True, on_live=lambda: seen.append("again"))
        assert await s.next(timeout=120) is None

    asyncio.run(nothing_matches())
    assert seen[4:] == ["again"]


def test_add_filters(chorale_cluster):
    client = chorale_cluster.client()
    publish(client, "b", "a")
    s = client.subscribe("a", until_tip=True)
    assert topics(s) == ["a"]
    for _ in range(2):  # the second position already has the filter
        publish(client, "b", "a", "c")
        s = client.subscribe(start=chorale.resume(str(s.position)), add_filters=["b"], until_tip=True)
        assert topics(s) == ["b", "a"]
        assert s.position.filters == ("a", "b")


def test_on_replaced(chorale_cluster):
    client, gaps = chorale_cluster.client(), []
    call(chorale_cluster, "retention?filter=a/**&keep_last=1", b"")
    start = chorale.after_seq(publish(client, "other"))
    last = publish(client, "a/x", "a/x")
    for _ in polls():
        list(client.subscribe("a/**", start=start, until_tip=True, on_replaced=gaps.append))
        if gaps:
            break
    assert [(g.filter, g.last, g.cause) for g in gaps] == [("a/x", last - 1, "replaced")]


def test_lag(chorale_cluster):
    client = chorale_cluster.client()
    last = publish(client, *["a"] * 10)
    s = client.subscribe("a", name="wörker")
    s.next(timeout=120)

    def status():
        [only] = call(chorale_cluster, "subscriptions")["subscriptions"]
        return only

    for _ in polls():
        if status()["lag"]:
            break
    assert (status()["name"], status()["lag"]) == ("wörker", 10)
    for _ in polls():
        with suppress(TimeoutError):
            s.next(timeout=0)
        if status()["handled"] == last:
            break
    assert status()["lag"] == 0
