"""Drives the Python client for process_test.go. Calls and events are lines of JSON, with an ID."""

import asyncio
import json
import os
import sys
import threading
import time
from base64 import b64decode, b64encode
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from types import SimpleNamespace

import chorale
import chorale.aio

KINDS = {
    asyncio.CancelledError: "canceled",
    chorale.BatchError: "partial",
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
connect = chorale.aio.dial if use_asyncio else chorale.dial
drivers, publishers, subscriptions, output = {}, {}, {}, threading.Lock()


def emit(**fields):
    with output:
        print(json.dumps(fields), flush=True)


async def done(result):
    return await result if use_asyncio else result


def text(encoded):
    return b64decode(encoded or "").decode(errors="surrogateescape")


def failure(e):
    # Revoking the token or closing during a publish leaves its outcome unknown.
    has_cause = isinstance(e.__cause__, chorale.DeniedError | chorale.ClosedError)
    cause = e.__cause__ if isinstance(e, chorale.UncertainError) and has_cause else e
    return {"Kind": KINDS.get(type(cause), "unexpected error"), "Text": repr(e)}


def delivery(m):
    payload, header = (b64encode(b).decode() for b in (m.payload, dict(m.headers).get("h", b"")))
    return dict(Kind="delivered", Seq=m.seq, Topic=m.topic, Payload=payload, Header=header)


async def dial(_, call):
    o, tuning = call["Dialing"], call["Dialing"]["Tuning"]
    options = {"token_file": o["TokenFile"]} if o["TokenFile"] else {"token": o["Token"]}
    options |= dict(tls_ca=o["CA"], tls_cert=o["Cert"], tls_key=o["Key"], fixed=tuning["GivenOnly"])
    options["connect_timeout"] = o["ConnectTimeout"] / 1e9
    if tuning["Deadline"]:
        options["give_up_after"] = tuning["Deadline"] / 1e9
    if tuning["CloseTimeout"]:
        options["close_timeout"] = tuning["CloseTimeout"] / 1e9
    if tuning["Patient"]:
        options["stall_timeout"] = 3600
    if not tuning["NoCallbacks"]:
        options["on_wait"] = lambda wait: emit(Reason=wait.reason, **failure(wait.error))
    changes = []  # of the state
    if tuning["Watch"]:
        options["on_state"] = changes.append

    again = partial(connect, *o["Addresses"], **options)
    drivers[call["Client"]] = SimpleNamespace(
        client=again(), dial=again, tuning=tuning, changes=changes, consumers={}, away=False, blocked=False
    )
    return {"Kind": "end"}


def publisher_of(d, call):
    key, o = call["Publisher"], call["Publishing"]
    if key not in publishers:
        own = d.dial(give_up_after=o["GiveUpAfter"] / 1e9) if o["GiveUpAfter"] else d.client
        publishers[key] = own.publisher(producer=o["Producer"] or None, first_number=o["FirstNumber"] or None)
    return publishers[key]


def message(m):
    headers = {"h": b64decode(m["Header"])} if m["Header"] else {}
    unchanged = chorale.Unchanged(m["Unchanged"], m["Since"]) if m["Unchanged"] else None
    return chorale.Message(text(m["Topic"]), b64decode(m["Payload"] or ""), headers=headers, unchanged=unchanged)


def acknowledged(ack):
    return {"Kind": "duplicate" if ack.duplicate else "stored", "Seq": ack.seq}


async def publish(d, call):
    return acknowledged(await done(publisher_of(d, call).publish(message(call))))


async def open_feed(d, call):
    return {"Kind": "end", "Seq": await done(publisher_of(d, call).open())}


async def send(d, call):
    o, publisher = call["Sending"], publisher_of(d, call)
    messages, timeout = [message(m) for m in o["Messages"]], call["Publishing"]["Timeout"] / 1e9 or None
    if o["Cancel"] and not use_asyncio:  # only a timeout ends a blocking call
        timeout = 1e-6 if o["Cancel"] == "before" else 1e-3
    method = getattr(publisher, {"": "publish", "many": "publish_many", "atomic": "publish_atomic"}[o["Method"]])

    try:
        result = method(messages if o["Method"] else messages[0], timeout=timeout)
        if use_asyncio:
            # A task that is canceled before its start never calls the publisher.
            task = asyncio.Task(result, loop=loop, eager_start=True)
            emit(ID=call["ID"], More=True)
            if o["Cancel"] == "after":
                await asyncio.sleep(0.001)
            if o["Cancel"]:
                task.cancel()
            result = await task
    except (chorale.Error, asyncio.CancelledError) as e:
        return {"Kind": next((KINDS[t] for t in type(e).__mro__ if t in KINDS), "unexpected error"), "Text": repr(e)}
    return acknowledged(result[0] if o["Method"] == "many" else result)


async def publish_many(d, call):
    topic, prefix, o = text(call["Topic"]), b64decode(call["Payload"] or ""), call["Burst"]

    async def one(payload):
        send = partial(d.client.publish, topic, payload, timeout=o["Timeout"] / 1e9 or None)
        try:
            ack = await (send() if use_asyncio else asyncio.wrap_future(threads.submit(send)))
            outcome = {"Kind": "stored", "Seq": ack.seq}
        except chorale.Error as e:
            outcome = failure(e)
        emit(ID=call["ID"], More=True, Payload=b64encode(payload).decode(), **outcome)

    with ThreadPoolExecutor(o["Calls"]) as threads:
        await asyncio.gather(*(one(b"%b%d" % (prefix, i)) for i in range(o["Calls"])))
    return {"Kind": "end"}


async def subscribe(d, call):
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
        d.client.subscribe(
            *text(call["Topic"]).split(" OR "),
            start=chorale.resume(o["Position"]) if o["Position"] else chorale.first(),
            where=o["Where"],
            where_errors=o["WhereErrors"],
            on_warning=None if d.tuning["NoCallbacks"] else on_warning,
            until_tip=o["UntilTip"],
            on_expired=on_expired if o["AllowGaps"] else None,
            on_replaced=on_expired,
            on_deleted=on_deleted,
            stop_at_deleted=o["StopAtDeleted"],
        )
    )
    subscriptions[o["Name"]] = subscription
    last = {"Kind": "end"}
    try:
        while m := await done(subscription.next()):
            handle(m, **delivery(m))
            if m.payload == b"hang":
                await asyncio.sleep(3600)
    except chorale.Error as e:
        last = failure(e)
    return last | {"Position": str(subscription.position)}


async def catch_up(_, call):
    subscription = subscriptions[call["Reading"]["Name"]]
    await done(subscription.catch_up(call["Timeout"] / 1e9))
    return {"Kind": "end", "Seq": subscription.position.seq}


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


async def faults(*_):
    return {"Text": ",".join(FAULTS)}


async def consume(d, call):
    def begin(m):
        """Report the call, and return whether it makes a lookup."""
        kind = "retried dead letter" if m.letter else "delivered"
        emit(ID=call["ID"], More=True, **delivery(m) | {"Kind": kind})
        return m.payload.startswith(b"lookup")

    def look_up(m):
        return d.client.get(m.topic, timeout=0.05 * m.attempt**2)

    def finish(m):
        payload = m.payload.decode()
        if payload == "permanent" and not m.letter:
            raise RuntimeError("wrapped") from chorale.PermanentError("bad")
        if d.away:
            raise RuntimeError("away") from (chorale.TemporaryError() if payload == "temporary" else None)
        if payload in FAULTS and not m.letter:
            return FAULTS[payload]()
        if payload == "none":
            return None
        return chorale.Message("foreign" if payload == "foreign" else o["Output"], payload)

    def handle(m):
        if begin(m):
            while d.blocked:
                time.sleep(0.05)
            look_up(m)
        return finish(m)

    async def handle_async(m):
        if begin(m):
            while d.blocked:
                await asyncio.sleep(0.05)
            await look_up(m)
        return finish(m)

    o = call["Consuming"]
    failing = dict(dead_letter=o["DeadLetter"] or None, on_failure=lambda *_: None)
    if not o.get("Defaults"):
        failing["attempts"] = 2
    if o.get("After"):
        failing["dead_letter_after"] = o["After"] / 1e9
    sharing = dict(slots=o["Slots"], timeout=o["Timeout"] / 1e9) if o["Slots"] else {}
    consumer = d.consumers[o["Group"]] = d.client.consumer(o["Group"], o["Filter"], **failing, **sharing)
    await done(consumer.run(handle_async if use_asyncio else handle))
    return {"Kind": "end"}


async def control(d, call):
    group, action = call["Control"]["Group"], call["Control"]["Action"]
    if action in ("pause", "resume", "stop"):
        getattr(d.consumers[group], action)()
    elif action in ("away", "back"):
        d.away = action == "away"
    elif action in ("block", "unblock"):
        d.blocked = action == "block"
    elif action == "close":
        await done(d.client.close())
    return {"Kind": "end"}


async def inspect(d, call):
    stats = d.client.stats
    found = dict(State=d.client.state, Changes=d.changes.copy())
    found |= dict(Published=stats.published, Received=stats.received, Retries=stats.retries)
    if consumer := d.consumers.get(call["Control"]["Group"]):
        own = consumer.stats
        found |= dict(Slots=consumer.slots, Handled=own.handled, Failures=own.failures, DeadLetters=own.dead_letters)
        if call["Control"]["Action"] == "lag":
            found["Lag"] = (await done(consumer.lag())).messages
    return {"Kind": "end", "Text": json.dumps(found)}


async def create(d, call):
    return {"Kind": "stored", "Seq": await done(d.client.append(text(call["Topic"]), 0, text(call["Payload"])))}


async def close(d, call):
    publisher, copies = d.client.publisher(), call["Closing"]["Copies"]
    m = chorale.Message(text(call["Topic"]), text(call["Payload"]))
    if use_asyncio:
        pending = [asyncio.create_task(publisher.publish(m)) for _ in range(copies)]
    else:
        threads = ThreadPoolExecutor(copies)
        pending = [asyncio.wrap_future(threads.submit(publisher.publish, m)) for _ in range(copies)]
        # Only the client knows whether a thread has entered its call.
        while sum(p.done() for p in pending) + len(d.client._cluster.publishing) < copies:
            await asyncio.sleep(0.001)

    await done(d.client.close())
    for outcome in await asyncio.gather(*pending, return_exceptions=True):
        emit(ID=call["ID"], More=True, **failure(outcome) if isinstance(outcome, Exception) else {"Kind": "stored"})
    return {"Kind": "end"}


async def latest(d, call):
    m = await done(d.client.get(text(call["Topic"])))
    return delivery(m) if m else {"Kind": "no message"}


async def serve(call):
    try:
        last = await globals()[call["Name"]](drivers.get(call["Client"]), call)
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
