"""Loading a topic, and appending to it; see node/recovery/DESIGN.md."""

from dataclasses import dataclass, replace

from . import _errors as errors
from ._cluster import Cluster, escape
from ._encode import to_seq
from ._io import Steps
from ._types import Delivery, Message, decode_delivery


@dataclass(frozen=True, slots=True)
class Entity:
    """The messages of one topic, oldest first.

    `version` is the seq of the topic's last message, or 0 if the topic doesn't exist. Pass it to
    `append`. If `stale` is set, the topic may have newer messages.

    If `partial` is set, retention has removed the oldest of the wanted messages. That happens if
    the topic keeps only its last messages, or with `allow_gaps`.
    """

    messages: list[Delivery]
    version: int
    stale: bool = False
    partial: bool = False


def load(cluster: Cluster, topic: str, after: int, allow_gaps: bool, allow_stale: bool) -> Steps[Entity]:
    after = _version("after", after)
    target = f"load/{escape(topic)}?allow_gaps={bool(allow_gaps):d}&stale={bool(allow_stale):d}"
    messages: list[Delivery] = []
    version = after
    partial = False

    while True:
        try:
            page = yield from cluster.ask(f"{target}&after={version}")
        except errors.ExpiredError as e:
            e.args = (f"messages of {topic} up to seq {e.gap.last} have expired: pass allow_gaps=True for the rest",)
            raise
        except errors.RefusedError as e:
            deleted_meanwhile = e.code == "NO_MESSAGE" and version != after
            if not deleted_meanwhile:
                raise
            messages, version, partial = [], after, False
            continue

        before = page["messages"][0]["prev"] if page["messages"] else page["version"]
        if before != version:
            messages = []  # retention has overtaken the earlier pages
        messages += map(decode_delivery, page["messages"])

        version = page["version"]
        partial = partial or page.get("partial", False)
        if not page["more"]:
            return Entity(messages, version, page.get("stale", False), partial)


def appended(topic: str, version: int, messages: tuple[Message | bytes | str, ...]) -> list[Message]:
    """Return the atomic batch of an append."""
    version = _version("version", version)
    if not messages:
        raise errors.InvalidError("nothing to append: pass at least one payload")

    batch = [m if isinstance(m, Message) else Message(topic, m) for m in messages]
    if any(m.topic != topic or m.expected_last_seq is not None for m in batch):
        raise errors.InvalidError("a message has another topic, or its own expected_last_seq: use publish_atomic")
    batch[0] = replace(batch[0], expected_last_seq=version)
    return batch


def _version(name: str, value: int) -> int:
    if (version := to_seq(value)) is None:
        raise errors.InvalidError(f"{name} is {value!r:.40}: pass the version from load or append, or 0")
    return version
