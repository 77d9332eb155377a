"""Checks the events of a subscription, and tracks its position across nodes."""

import heapq
import logging
from collections.abc import Callable
from typing import Any

from ._errors import ExpiredError, InvalidError, ViolationError
from ._types import Delivery, Expired, Position, Span, Start, decode_delivery, nanoseconds

OnExpired = Callable[[Expired], object]


class Verifier:
    """Requires each message's predecessor to be delivered, deleted, or before the start."""

    def __init__(
        self,
        filters: tuple[str, ...],
        start: Start,
        until_tip: bool,
        on_expired: OnExpired | None,
        allow_stale: bool = False,
    ) -> None:
        if not isinstance(start, Start):
            raise InvalidError(
                f"start is a {type(start).__name__}: pass chorale.resume(position), "
                "chorale.after_seq(seq) or another Start"
            )
        self.allow_stale, self.stale = allow_stale, False
        self.stale_end = False  # a node without a leader has chosen the end
        self.start, self.until_tip, self.on_expired = start, until_tip, on_expired
        self.cluster = start._position.cluster
        self.filters = filters or start._position.filters
        self.spans = list(start._position._spans)
        self.not_before, self.epoch = start._position._not_before, start._position._epoch
        self.opened = False
        self.after = self.seq = self.until = 0
        self.last: dict[str, int] = {}  # by topic: the last seq that was delivered or reported
        self.gaps: list[tuple[int, str]] = []  # a heap of gaps that the position hasn't reached

    @property
    def position(self) -> Position:
        spans = (s._replace(last=min(s.last, self.seq)) for s in self.spans if s.after < self.seq)
        return Position(
            self.cluster, self.seq, self.filters, tuple(spans), self.not_before, self.epoch
        )

    @property
    def finished(self) -> bool:
        return self.until_tip and self.opened and self.seq >= self.until

    def query(self) -> list[tuple[str, str]]:
        """Return the parameters that open or continue the subscription."""
        query = [("filter", f) for f in self.filters] + [("cluster", self.cluster)]
        query.append(("after", str(self.seq)) if self.opened else self.start._parameter)
        if self.until_tip:
            query.append(("until", str(self.until) if self.opened else "tip"))
        if version := max((s.version for s in self.spans), default=0):
            query.append(("trim_version", str(version)))
        if self.epoch:
            query.append(("epoch", str(self.epoch)))
        if self.allow_stale:
            query.append(("stale", "true"))
        return query

    def accept(self, event: dict[str, Any]) -> Delivery | None:
        """Check an event, and return its message if there is one to deliver."""
        if event["event"] in ("opened", "progress"):
            self.stale = self.stale_end or event.get("stale", False)
        self.epoch = event.get("epoch", self.epoch)
        match event["event"]:
            case "message":
                return self._message(decode_delivery(event))
            case "opened":
                self._open(event)
            case "trimmed":
                numbers = event["after"], event["after"], event["last"], event["until"]
                self._trimmed(Span(*numbers, event["filter"], event.get("version", 0)))
            case "expired" if event.get("forgotten"):
                begin = min([event["after"]] + [s.begin for s in self.spans])
                self._tell(Expired(event["topic"], begin, event["last"], forgotten=True))
            case "expired":
                heapq.heappush(self.gaps, (event["last"], event["topic"]))
            case "progress":
                if event["seq"] < self.seq:
                    raise ViolationError(f"the node went back from {self.seq} to {event['seq']}")
                self._report_gaps(event["seq"])
                self._move(event["seq"])
            case "end" if not self.finished:
                raise ViolationError(f"the node ended the subscription early, at seq {self.seq}")
        return None

    def _open(self, event: dict[str, Any]) -> None:
        if self.opened:
            if event["after_seq"] != self.seq:
                raise ViolationError(f"the node resumed at {event['after_seq']}, not at {self.seq}")
            # This node may still have messages that the previous one had already deleted.
            self.spans, self.gaps = list(self.position._spans), []
            return
        self.cluster, self.filters = event["cluster_id"], tuple(event["filters"])
        if self.start._position.filters not in ((), self.filters):
            raise InvalidError(
                f"the position belongs to the filters {self.start._position.filters}: "
                "to continue with other filters, start with after_seq(position.seq)"
            )
        self.after = self.seq = event["after_seq"]
        self.until, self.opened = event["until_seq"], True
        self.stale_end = self.stale and self.until_tip

    def _trimmed(self, new: Span) -> None:
        # The message that would reveal a gap in an older span may now be deleted, too.
        older = [s.begin for s in self.spans if s.covers(new.filter) or new.covers(s.filter)]
        for s in [s for s in self.spans if s.filter == new.filter]:
            if s.version and new.version:
                self.spans.remove(s)
                new = new._replace(after=min(s.after, new.after), until=max(s.until, new.until))
            elif (s.after, s.until, s.version) == (new.after, new.until, new.version):
                self.spans.remove(s)
        self.spans.append(new._replace(begin=min([new.after, *older])))
        self.until = max(self.until, new.until)

    def _deleted(self) -> list[Span]:
        """Return the spans in which all messages are deleted."""
        return [s for s in self.spans if not s.version]

    def _message(self, m: Delivery) -> Delivery | None:
        if m.seq <= self.seq:
            raise ViolationError(f"seq {m.seq} arrived after everything up to {self.seq}")
        self._report_gaps(m.seq)
        if any(s.after < m.prev <= s.last and s.covers(m.topic) for s in self._deleted()):
            self._report(m.topic, m.prev)  # after a resume, the node doesn't know about this gap
        if self.not_before:  # the node skips messages before the start time
            self.after = m.seq - 1
        last = self.last.get(m.topic, 0)
        if m.prev and not last <= m.prev <= max(last, self.after):  # a forgotten topic starts again
            raise ViolationError(
                f"the message before seq {m.seq} in topic {m.topic} is seq {m.prev}, "
                f"but the last one delivered was {last or 'none'}"
            )
        self.last[m.topic] = m.seq
        self._move(m.seq)
        if self.not_before and nanoseconds(m.time) < self.not_before // 1000 * 1000:
            return None
        self.not_before = 0
        return m

    def _move(self, seq: int) -> None:
        self.seq = seq
        self.spans = [s for s in self.spans if max(s.until, s.last) > seq]

    def _report_gaps(self, seq: int) -> None:
        while self.gaps and self.gaps[0][0] <= seq:
            last, topic = heapq.heappop(self.gaps)
            self._report(topic, last)

    def _report(self, topic: str, last: int) -> None:
        known = self.last.get(topic, 0)
        if last <= known:
            return
        after = known or min([self.after] + [s.begin for s in self.spans if s.covers(topic)])
        self._tell(Expired(topic, after, last))
        self.last[topic] = last

    def _tell(self, gap: Expired) -> None:
        verb = "may have" if gap.forgotten else "has"
        text = f"retention {verb} deleted messages of {gap.topic} after seq {gap.after}"
        text += f" up to {gap.last}"
        spans = self._deleted()
        if self.on_expired is not None:
            self.on_expired(gap)
        elif all(any(s.covers(f) and s.last >= gap.last for s in spans) for f in self.filters):
            raise ExpiredError(text + ": pass on_expired to continue anyway")
        else:
            logging.getLogger("chorale").warning("%s", text)
