"""Drives the Python client for process_test.go. Calls and events are lines of JSON, with an ID."""

import asyncio
import json
import os
import sys
import threading
from base64 import b64decode, b64encode
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import chorale
import chorale.aio

KINDS = {
    chorale.ChangedError: "changed",
    chorale.ClosedError: "closed",
    chorale.DeniedError: "denied",
    chorale.ExpiredError: "expired",
    chorale.FencedError: "fenced",
    chorale.InvalidError: "invalid",
    chorale.NoGroupError: "no group",
    chorale.NumberReusedError: "number reused",
    chorale.OtherClusterError: "other cluster",
    chorale.OutOfRangeError: "out of range",
    chorale.ProducerError: "number gap",
    chorale.QuotaError: "over quota",
    chorale.UnavailableError: "unavailable",
    chorale.UncertainError: "uncertain",
}

use_asyncio = sys.argv[1] == "asyncio"
addresses, options = sys.argv[3:], json.loads(sys.argv[2])
tuning = options.pop("tuning")
options["fixed"] = tuning["GivenOnly"]
if tuning["Deadline"]:
    options["give_up_after"] = tuning["Deadline"] / 1e9
if tuning["Patient"]:
    options["stall_timeout"] = 3600
if not tuning["NoCallbacks"]:
    options["on_wait"] = lambda wait: emit(Reason=wait.reason, **failure(wait.error))
changes = []  # of the state
if tuning["Watch"]:
    options["on_state"] = changes.append

dial = chorale.aio.dial if use_asyncio else chorale.dial
client, publishers, output = dial(*addresses, **options), {}, threading.Lock()
consumers, away = {}, set()  # by group; the database of a group's handler can be away


def emit(**fields):
    with output:
        print(json.dumps(fields), flush=True)


async def done(result):
    return await result if use_asyncio else result


def text(encoded):
    return b64decode(encoded or "").decode(errors="surrogateescape")


def failure(e):
    # Revoking the token or closing during a publish leaves its outcome unknown.
    cause = e.__cause__ if isinstance(e.__cause__, chorale.DeniedError | chorale.ClosedError) else e
    return {"Kind": KINDS.get(type(cause), "unexpected error"), "Text": repr(e)}


def delivery(m):
    payload, header = (b64encode(b).decode() for b in (m.payload, dict(m.headers).get("h", b"")))
    return dict(Kind="delivered", Seq=m.seq, Topic=m.topic, Payload=payload, Header=header)


async def publish(call):
    key, o = call["Publisher"], call["Publishing"]
    if key not in publishers:
        limit = o["GiveUpAfter"] / 1e9
        own = dial(*addresses, **options, give_up_after=limit) if limit else client
        publishers[key] = own.publisher(producer=o["Producer"] or None, first_number=o["FirstNumber"] or None)
    headers = {"h": b64decode(call["Header"])} if call["Header"] else {}
    unchanged = chorale.Unchanged(call["Unchanged"], call["Since"]) if call["Unchanged"] else None
    payload = b64decode(call["Payload"] or "")
    m = chorale.Message(text(call["Topic"]), payload, headers=headers, unchanged=unchanged)
    ack = await done(publishers[key].publish(m))
    return {"Kind": "duplicate" if ack.duplicate else "stored", "Seq": ack.seq}


async def publish_many(call):
    topic, prefix, o = text(call["Topic"]), b64decode(call["Payload"] or ""), call["Burst"]

    async def one(payload):
        send = partial(client.publish, topic, payload, timeout=o["Timeout"] / 1e9 or None)
        try:
            ack = await (send() if use_asyncio else asyncio.wrap_future(threads.submit(send)))
            outcome = {"Kind": "stored", "Seq": ack.seq}
        except chorale.Error as e:
            outcome = failure(e)
        emit(ID=call["ID"], More=True, Payload=b64encode(payload).decode(), **outcome)

    with ThreadPoolExecutor(o["Calls"]) as threads:
        await asyncio.gather(*(one(b"%b%d" % (prefix, i)) for i in range(o["Calls"])))
    return {"Kind": "end"}


async def subscribe(call):
    def on_expired(gap):
        kind = "replaced" if gap.cause == "replaced" else "gap"
        emit(ID=call["ID"], More=True, Kind=kind, Topic=gap.filter, Seq=gap.last)

    def handle(event, **fields):
        emit(ID=call["ID"], More=True, Position=str(subscription.position), Own=str(event.position), **fields)

    def on_deleted(deletion):
        handle(deletion, Kind="deleted", Topic=deletion.filter, Seq=deletion.seq)

    def on_warning(warning):
        emit(ID=call["ID"], More=True, Kind="warning", Text=warning)

    o = call["Reading"]
    subscription = await done(
        client.subscribe(
            *text(call["Topic"]).split(" OR "),
            start=chorale.resume(o["Position"]) if o["Position"] else chorale.first(),
            where=o["Where"],
            where_errors=o["WhereErrors"],
            on_warning=None if tuning["NoCallbacks"] else on_warning,
            until_tip=o["UntilTip"],
            on_expired=on_expired if o["AllowGaps"] else None,
            on_replaced=on_expired,
            on_deleted=on_deleted,
            stop_at_deleted=o["StopAtDeleted"],
        )
    )
    last = {"Kind": "end"}
    try:
        while m := await done(subscription.next()):
            handle(m, **delivery(m))
            if m.payload == b"hang":
                await asyncio.sleep(3600)
    except chorale.Error as e:
        last = failure(e)
    return last | {"Position": str(subscription.position)}


class Unprintable(Exception):
    def __str__(self):
        return self.missing


def throw(error):
    raise error


FAULTS = {
    "error": lambda: throw(ValueError("\udcff")),
    "stack overflow": lambda: FAULTS["stack overflow"](),
    "end of an iterator": lambda: next(iter(())),
    "canceled": lambda: throw(asyncio.CancelledError()),
    "base exception": lambda: throw(BaseException()),
    "unprintable": lambda: throw(Unprintable()),
    "client's error": lambda: throw(chorale.ClosedError("no")),
    "wrong result": lambda: 7,
}


async def faults(_):
    return {"Text": ",".join(FAULTS)}


async def consume(call):
    def handle(m):
        kind = "retried dead letter" if m.letter else "delivered"
        emit(ID=call["ID"], More=True, **delivery(m) | {"Kind": kind})

        payload = m.payload.decode()
        if payload == "permanent" and not m.letter:
            raise RuntimeError("wrapped") from chorale.PermanentError("bad")
        if o["Group"] in away:
            raise RuntimeError("away") from (chorale.TemporaryError() if payload == "temporary" else None)
        if payload in FAULTS and not m.letter:
            return FAULTS[payload]()
        if payload == "none":
            return None
        return chorale.Message("foreign" if payload == "foreign" else o["Output"], payload)

    async def handle_async(m):
        return handle(m)

    o = call["Consuming"]
    failing = dict(dead_letter=o["DeadLetter"] or None, on_failure=lambda *_: None)
    if not o.get("Defaults"):
        failing["attempts"] = 2
    if o.get("After"):
        failing["dead_letter_after"] = o["After"] / 1e9
    consumer = consumers[o["Group"]] = client.consumer(o["Group"], o["Filter"], **failing)
    await done(consumer.run(handle_async if use_asyncio else handle))
    return {"Kind": "end"}


async def control(call):
    group, action = call["Control"]["Group"], call["Control"]["Action"]
    if action in ("pause", "resume", "stop"):
        getattr(consumers[group], action)()
    elif action == "away":
        away.add(group)
    elif action == "back":
        away.discard(group)
    elif action == "close":
        await done(client.close())
    return {"Kind": "end"}


async def inspect(call):
    stats = client.stats
    found = dict(State=client.state, Changes=changes.copy())
    found |= dict(Published=stats.published, Received=stats.received, Retries=stats.retries)
    if consumer := consumers.get(call["Control"]["Group"]):
        own = consumer.stats
        found |= dict(Slots=consumer.slots, Handled=own.handled, Failures=own.failures, DeadLetters=own.dead_letters)
        if call["Control"]["Action"] == "lag":
            found["Lag"] = (await done(consumer.lag())).messages
    return {"Kind": "end", "Text": json.dumps(found)}


async def create(call):
    return {"Kind": "stored", "Seq": await done(client.append(text(call["Topic"]), 0, text(call["Payload"])))}


async def close(call):
    publisher, copies = client.publisher(), call["Closing"]["Copies"]
    m = chorale.Message(text(call["Topic"]), text(call["Payload"]))
    if use_asyncio:
        pending = [asyncio.create_task(publisher.publish(m)) for _ in range(copies)]
    else:
        threads = ThreadPoolExecutor(copies)
        pending = [asyncio.wrap_future(threads.submit(publisher.publish, m)) for _ in range(copies)]
        # Only the client knows whether a thread has entered its call.
        while sum(p.done() for p in pending) + len(client._cluster.publishing) < copies:
            await asyncio.sleep(0.001)

    await done(client.close())
    for outcome in await asyncio.gather(*pending, return_exceptions=True):
        emit(ID=call["ID"], More=True, **failure(outcome) if isinstance(outcome, Exception) else {"Kind": "stored"})
    return {"Kind": "end"}


async def latest(call):
    m = await done(client.get(text(call["Topic"])))
    return delivery(m) if m else {"Kind": "no message"}


async def serve(call):
    try:
        last = await globals()[call["Name"]](call)
    except Exception as e:
        last = failure(e)
    emit(ID=call["ID"], **last)


# The asyncio client makes all calls in one event loop. The blocking client has a thread for each.
loop, running = asyncio.new_event_loop(), []
threading.Thread(target=loop.run_forever).start()
for line in sys.stdin:
    if use_asyncio:
        running.append(asyncio.run_coroutine_threadsafe(serve(json.loads(line)), loop))
    else:
        threading.Thread(target=asyncio.run, args=[serve(json.loads(line))]).start()
os._exit(0)
