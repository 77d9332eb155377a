"""Tokens for end users; see docs/how-to/end-users.md."""

from collections.abc import Iterable
from dataclasses import dataclass, field
from datetime import datetime
from urllib.parse import urlencode

from ._cluster import Cluster
from ._errors import InvalidError
from ._io import Steps

Filters = str | Iterable[str]


@dataclass(frozen=True, slots=True)
class UserToken:
    """Experimental. A JWT, which an end user's client takes as its `token`."""

    token: str = field(repr=False)
    expires: datetime


def issue(cluster: Cluster, user: str, subscribe: Filters, ttl: float) -> Steps[UserToken]:
    filters = [subscribe] if isinstance(subscribe, str) else subscribe
    query = [("user", user)] + [("subscribe", f) for f in filters]
    if not all(isinstance(value, str) for _, value in query):  # None must not become the user "None"
        raise InvalidError("the user and each filter must be a str")
    if not isinstance(ttl, int | float):
        raise InvalidError(f"ttl has type {type(ttl).__name__}: pass a number of seconds")
    query.append(("ttl", f"{ttl:.3f}s"))

    issued = yield from cluster.ask("user-tokens?" + urlencode(query, errors="surrogatepass"), b"")
    return UserToken(issued["token"], datetime.fromisoformat(issued["expire_time"]))
