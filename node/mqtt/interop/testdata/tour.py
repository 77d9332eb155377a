"""The tour of clients_test.go, with Paho for Python."""

import contextlib
import queue
import threading
from os import environ as env

import paho.mqtt.client as mqtt
from paho.mqtt.packettypes import PacketTypes
from paho.mqtt.properties import Properties

ROOT = env["ROOT"]


@contextlib.contextmanager
def visit(node, session="", messages=0):
    """Connects to a node. When the block ends, prints this many messages and disconnects."""
    options = {"protocol": mqtt.MQTTv5} if env["FIVE"] else {"clean_session": not session}
    client = mqtt.Client(session, transport="websockets" if env["WS"] else "tcp", **options)
    client.tls_set(env["CA"], env["CERT"] or None, env["KEY"] or None)
    if env["TOKEN"]:
        client.username_pw_set("any", env["TOKEN"])
    connected, lines = queue.Queue(), queue.Queue()
    client.on_connect = lambda _client, _data, _flags, result, *_: connected.put(result)
    client.on_message = lambda _client, _data, m: lines.put(f"{m.topic} {m.qos} {m.retain:d} {m.payload.decode()}")
    options = {}
    if env["FIVE"]:
        options = {"clean_start": not session, "properties": Properties(PacketTypes.CONNECT)}
        options["properties"].SessionExpiryInterval = 600 if session else 0
    client.connect("127.0.0.1", int(env[f"PORT{node}"]), **options)
    client.loop_start()
    assert connected.get() == 0
    yield client
    got = [lines.get() for _ in range(messages)]
    for line in sorted(got) if session else got:  # Paho passes on a message with QoS 2 only at its PUBREL
        print(line, flush=True)
    client.disconnect()
    client.loop_stop()


def subscribe(client, topic_filter, qos):
    done = threading.Event()
    client.on_subscribe = lambda *_: done.set()
    client.subscribe(topic_filter, qos)
    done.wait()


with visit(1, env["NAME"]) as c:
    subscribe(c, ROOT + "/#", 2)
with visit(2) as c:
    c.publish(ROOT + "/a", "one", 1).wait_for_publish()
    c.publish(ROOT + "/a", "two", 2).wait_for_publish()
    c.publish(ROOT + "/r", "kept", 1, retain=True).wait_for_publish()
with visit(3, env["NAME"], messages=3):
    pass
with visit(1, messages=1) as c:
    subscribe(c, ROOT + "/#", 2)
with visit(2, messages=4) as c:
    subscribe(c, f"$from/first/{ROOT}/#", 1)
