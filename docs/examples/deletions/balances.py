"""The code of "Programs with a state" in docs/how-to/deleting.md."""

import chorale


class UnknownDeletion(Exception):
    """The state may have deleted accounts, and the cluster no longer knows which ones. Rebuild it."""


def catch_up(client, balances, position, rebuilt_at):
    """Apply the messages and deletions after a position to the balances, and return the new position.

    The balances were last rebuilt at the seq `rebuilt_at`, so they have nothing that was deleted up to then.
    """

    def on_deleted(deletion):
        if deletion.exact:
            for topic in list(filter(deletion.matches, balances)):
                del balances[topic]
        elif deletion.seq > rebuilt_at:
            raise UnknownDeletion

    with client.subscribe(start=chorale.resume(position), until_tip=True, on_deleted=on_deleted) as subscription:
        for m in subscription:
            balances[m.topic] = m.payload.decode()
        return subscription.position
