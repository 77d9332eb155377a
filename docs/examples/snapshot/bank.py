"""Keeps each account's balance, and its turnover since Monday. It is safe to kill it at any moment."""

import json
import logging
import math
import os
import time
from datetime import UTC, datetime, timedelta

import chorale

PATH, TRADES, BALANCES = "bank.json", "bank/trades/*", "bank/balances/*"
SAVE_SECONDS = 1
FIRST_MONDAY = datetime(1970, 1, 5, tzinfo=UTC)


def main():
    with chorale.dial(connect_timeout=math.inf, give_up_after=math.inf) as client:  # wait if the cluster is down
        try:
            with open(PATH) as file:
                state = json.load(file)
            follow(client, state, chorale.resume(state["position"]))
        except (FileNotFoundError, chorale.ExpiredError) as e:
            logging.warning("rebuilding the state: %r", e)
        rebuild(client)  # a gap in this week's trades is final


def rebuild(client):
    """Read the current balances, and then follow the stream from Monday."""
    monday = FIRST_MONDAY + timedelta(weeks=week_of(datetime.now(UTC)))
    start = chorale.from_time(monday - timedelta(minutes=1))  # this machine's clock may be ahead
    state = {"week": 0, "turnover": {}, "balances": {}}
    with client.subscribe(BALANCES, start=chorale.latest(), until_tip=True) as subscription:
        for m in subscription:
            apply(state, m)
    follow(client, state, start)


def follow(client, state, start):
    """Apply the old messages, and then the new ones as they arrive."""
    live, save_at = False, 0

    def on_live():
        nonlocal live
        live = True

    with client.subscribe(TRADES, BALANCES, start=start, name="turnover", on_live=on_live) as subscription:
        while True:
            try:
                m = subscription.next(timeout=SAVE_SECONDS)
            except TimeoutError:
                m = None
            else:
                apply(state, m)

            if live and time.monotonic() >= save_at:
                # A position costs more than a message, so ask for it only here.
                position = m.position if m else subscription.position
                save(state | {"position": str(position)})
                report(state)
                save_at = time.monotonic() + SAVE_SECONDS


def apply(state, m):
    """It depends only on the message, and not on the clock, so a replay gives the same state."""
    try:
        amount = int(m.payload)
    except ValueError:  # stopping wouldn't help, because the next start would get the same message
        logging.warning("skipping message %d: it is not an amount", m.seq)
        return
    if m.topic.startswith("bank/balances/"):
        state["balances"][m.topic] = amount
        return

    week = week_of(m.time)
    if week != state["week"]:
        state["week"], state["turnover"] = week, {}
    state["turnover"][m.topic] = state["turnover"].get(m.topic, 0) + amount


def report(state):
    """It stands for whatever your service does with its state."""
    has_trades_this_week = state["week"] == week_of(datetime.now(UTC))
    line = {"balances": state["balances"], "turnover": state["turnover"] if has_trades_this_week else {}}
    print(json.dumps(line, sort_keys=True, separators=(",", ":")), flush=True)


def week_of(t):
    """Return the number of the week of t. Weeks begin on Monday at 00:00 UTC."""
    return (t - FIRST_MONDAY).days // 7


def save(state):
    """Replace the file atomically. A crash leaves either the old snapshot or the new one, and both are correct."""
    with open(PATH + ".new", "w") as file:
        json.dump(state, file)
        file.flush()
        os.fsync(file.fileno())
    os.replace(PATH + ".new", PATH)


if __name__ == "__main__":
    main()
