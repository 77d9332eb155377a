"""The exceptions of the package."""

from typing import Any

from ._values import Ack, Gap, decode_gap


class Error(Exception):
    """The base of all errors. If a node sent the error, `code` is the code from the HTTP API."""

    code = ""


class InvalidError(Error, ValueError):
    """A name, filter, message or option is invalid. A retry gives the same error."""


class DeniedError(Error):
    """The credentials don't allow the call."""


class UnavailableError(Error):
    """No node could do what was asked in time. Nothing was stored."""


class TLSError(UnavailableError):
    """The TLS settings or certificates of the client and a node don't match."""


class QuotaError(Error):
    """A quota was still exceeded when the client stopped waiting. Nothing was stored."""

    retry_after = 0.0  # seconds, if the quota limits a rate


class UncertainError(Error):
    """Messages or a change were sent, but no answer came. They may or may not be stored."""


class ForgottenError(UncertainError):
    """The producer used the number so long ago that the cluster no longer knows the outcome."""


class ProducerError(Error):
    """The cluster expects another number from this producer, or has forgotten the producer.

    This error ends the publisher.
    """


class FencedError(ProducerError):
    """Another publisher has taken over the producer. This one can't store anything more."""


class NumberReusedError(ProducerError):
    """A message differs from the one that an earlier publisher sent under the same number."""


class OutOfRangeError(Error):
    """The start is after the end of the stream, or the cluster has lost messages before it."""


class OtherClusterError(Error):
    """The position or the client belongs to another cluster than the node, as after a restore."""


class ExpiredError(Error):
    """Retention has deleted messages before they could be delivered. See `on_expired`."""

    gap: Gap


class ViolationError(Error):
    """A node's events are out of order or end early. The subscription's position stays valid."""


class ClosedError(Error):
    """The client or publisher can't be used any more."""


class RefusedError(Error):
    """The cluster refused the request. The text says why."""


class ConditionError(RefusedError):
    """The condition of message number `index` failed, because its topic ends at `last_seq`."""

    index: int
    last_seq: int


class ChangedError(ConditionError):
    """The condition `unchanged` of message number `index` failed. Read on, and decide again.

    `last_seq` is the seq of a matching message, or 0 if `since` is after the end of the stream.
    """


class TooOldError(ChangedError):
    """The cluster can't tell whether a message has matched, because `since` is too old.

    `last_seq` is 0.
    """


class NoGroupError(RefusedError):
    """The consumer group doesn't exist, or was deleted."""


class BatchError(RefusedError):
    """Some messages of a batch were refused. `outcomes` has an Ack or an error for each message."""

    outcomes: "list[Ack | Error]"


_BY_CODE: dict[str, type[Error]] = {
    "CONDITION_FAILED": ConditionError,
    "CHANGED": ChangedError,
    "TOO_OLD": TooOldError,
    "FENCED": FencedError,
    "NUMBER_REUSED": NumberReusedError,
    "OUTCOME_FORGOTTEN": ForgottenError,
    "NUMBER_GAP": ProducerError,
    "PRODUCER_UNKNOWN": ProducerError,
    "NO_GROUP": NoGroupError,
    "OTHER_CLUSTER": OtherClusterError,
    "EXPIRED": ExpiredError,
    "BEYOND_END": OutOfRangeError,
    "POSITION_LOST": OutOfRangeError,
}
_BY_STATUS: dict[int, type[Error]] = {
    400: InvalidError,
    401: DeniedError,
    403: DeniedError,
    413: InvalidError,
    429: QuotaError,
}


def from_json(status: int, body: dict[str, Any]) -> Error:
    """Return the exception for an error of the HTTP API."""
    other = UnavailableError if status >= 500 else RefusedError
    error = _BY_CODE.get(body["code"], _BY_STATUS.get(status, other))(body["message"])
    error.code = body["code"]
    if isinstance(error, ConditionError):
        error.index, error.last_seq = body["index"], body.get("last_seq", 0)
    if isinstance(error, ExpiredError):
        error.gap = decode_gap({"after": 0} | body)
    if isinstance(error, QuotaError):
        error.retry_after = body.get("retry_after", 0.0)
    return error
