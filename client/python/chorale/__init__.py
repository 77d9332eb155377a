"""Publish and subscribe to messages in a Chorale cluster.

    with chorale.dial("n1:7071", "n2:7071", "n3:7071") as client:
        client.publish("app/orders/created", b"order 1")
        with client.subscribe("app/**", until_tip=True) as subscription:
            for message in subscription:
                print(message.seq, message.topic, message.payload)
            saved = str(subscription.position)

Store the position, also while no message arrives. After a restart, continue from it on any node:

        for message in client.subscribe(start=chorale.resume(saved)):
            ...

Or let a consumer group keep the position, and divide the work; see `Client.consumer`.

For a secured cluster, pass tls_ca="ca.crt" and token=secret to `dial`.
For asyncio, import chorale.aio.
"""

from ._batches import Batch
lazy from ._consumer import Consumer  # it needs asyncio, which takes long to import
from ._consuming import ConsumerOptions, ConsumerStats
from ._deletion import DeleteResult, DeletionPreview, ErasureBatch, ErasureGroup, Impact
from ._entities import Entity
from ._errors import (
    BatchError,
    ChangedError,
    ClosedError,
    ConditionError,
    DeniedError,
    Error,
    ExpiredError,
    FencedError,
    ForgottenError,
    InvalidError,
    NoGroupError,
    NumberReusedError,
    OtherClusterError,
    OutOfRangeError,
    ProducerError,
    QuotaError,
    RefusedError,
    TLSError,
    TooOldError,
    UnavailableError,
    UncertainError,
    ViolationError,
)
from ._failures import PermanentError, TemporaryError
from ._groups import Failure, Group, GroupMember, GroupSlot, Input, Lag, SeekPreview, Skip, Skipped
from ._keys import key_level
from ._letters import DeadLetter
from ._outputs import Outputs
from ._publisher import Publisher
from ._settings import Options, State
from ._state import Stats
from ._subscribe import BackwardOptions, DiffOptions, SubscribeOptions
from ._sync import Client, Subscription, dial
from ._types import (
    Deletion,
    Delivery,
    Header,
    Headers,
    Message,
    Moment,
    Position,
    Start,
    TopicStats,
    Unchanged,
    after_seq,
    first,
    from_time,
    last,
    latest,
    resume,
    tip,
)
from ._users import UserToken
from ._values import Ack, Gap
from ._waits import Wait

__version__ = "0.1.0"

__all__ = [
    "Ack",
    "BackwardOptions",
    "Batch",
    "BatchError",
    "ChangedError",
    "Client",
    "ClosedError",
    "ConditionError",
    "Consumer",
    "ConsumerOptions",
    "ConsumerStats",
    "DeadLetter",
    "DeleteResult",
    "Deletion",
    "DeletionPreview",
    "Delivery",
    "DeniedError",
    "DiffOptions",
    "Entity",
    "ErasureBatch",
    "ErasureGroup",
    "Error",
    "ExpiredError",
    "Failure",
    "FencedError",
    "ForgottenError",
    "Gap",
    "Group",
    "GroupMember",
    "GroupSlot",
    "Header",
    "Headers",
    "Impact",
    "Input",
    "InvalidError",
    "Lag",
    "Message",
    "Moment",
    "NoGroupError",
    "NumberReusedError",
    "Options",
    "OtherClusterError",
    "OutOfRangeError",
    "Outputs",
    "PermanentError",
    "Position",
    "ProducerError",
    "Publisher",
    "QuotaError",
    "RefusedError",
    "SeekPreview",
    "Skip",
    "Skipped",
    "Start",
    "State",
    "Stats",
    "SubscribeOptions",
    "Subscription",
    "TLSError",
    "TemporaryError",
    "TooOldError",
    "TopicStats",
    "UnavailableError",
    "UncertainError",
    "UserToken",
    "Unchanged",
    "ViolationError",
    "Wait",
    "after_seq",
    "dial",
    "first",
    "from_time",
    "key_level",
    "last",
    "latest",
    "resume",
    "tip",
]
