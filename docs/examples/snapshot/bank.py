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


class UnknownDeletion(Exception):
    """The state may have deleted accounts, and the cluster no longer knows which ones."""


def main():
    with chorale.dial(connect_timeout=math.inf, give_up_after=math.inf) as client:  # wait if the cluster is down
        try:
            with open(PATH) as file:
                state = json.load(file)
            follow(client, state, chorale.resume(state["position"]), 0)
        except (FileNotFoundError, chorale.ExpiredError, UnknownDeletion) as e:
            logging.warning("rebuilding the state: %r", e)

        while True:
            try:
                rebuild(client)  # a gap in this week's trades is final
            except UnknownDeletion as e:
                logging.warning("rebuilding the state: %r", e)


def rebuild(client):
    """Read the current balances, and then follow the stream from Monday."""
    start = chorale.from_time(monday(datetime.now(UTC)) - timedelta(minutes=1))  # this machine's clock may be ahead
    state = {"week": "", "turnover": {}, "balances": {}}
    with client.subscribe(BALANCES, start=chorale.latest(), until_tip=True) as subscription:
        for m in subscription:
            apply(state, m)
    follow(client, state, start, subscription.position.seq)


def follow(client, state, start, rebuilt_at):
    """Apply the old messages, and then the new ones as they arrive.

    A state that was just rebuilt has nothing that was deleted up to the seq `rebuilt_at`.
    """
    live, save_at = False, 0

    def on_live():
        nonlocal live
        live = True

    def on_deleted(deletion):
        if deletion.exact:
            for key in "turnover", "balances":
                state[key] = {topic: n for topic, n in state[key].items() if not deletion.matches(topic)}
        elif deletion.seq > rebuilt_at:
            raise UnknownDeletion

    options = dict(start=start, name="turnover", on_live=on_live, on_deleted=on_deleted)
    with client.subscribe(TRADES, BALANCES, **options) as subscription:
        while True:
            try:
                m = subscription.next(timeout=SAVE_SECONDS)
            except TimeoutError:
                position = subscription.position  # it has moved past the messages of other topics
            else:
                apply(state, m)
                position = m.position

            if live and time.monotonic() >= save_at:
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

    week = str(monday(m.time).date())
    if week != state["week"]:
        state["week"], state["turnover"] = week, {}
    state["turnover"][m.topic] = state["turnover"].get(m.topic, 0) + amount


def report(state):
    """It stands for whatever your service does with its state."""
    has_trades_this_week = state["week"] == str(monday(datetime.now(UTC)).date())
    line = {"balances": state["balances"], "turnover": state["turnover"] if has_trades_this_week else {}}
    print(json.dumps(line, sort_keys=True, separators=(",", ":")), flush=True)


def monday(t):
    """Return the beginning of the week of t, in UTC."""
    t = t.astimezone(UTC)
    return datetime(t.year, t.month, t.day, tzinfo=UTC) - timedelta(days=t.weekday())


def save(state):
    """Replace the file atomically. A crash leaves either the old snapshot or the new one, and both are correct."""
    with open(PATH + ".new", "w") as file:
        json.dump(state, file)
        file.flush()
        os.fsync(file.fileno())
    os.replace(PATH + ".new", PATH)


if __name__ == "__main__":
    main()
