"""Turns keys into levels of topic names."""

import re
import unicodedata

from ._errors import InvalidError

_ENCODED = re.compile(
    r"[\x00-\x1f\x7f-\x9f%/*\ufeff\ufffd]"
    r"|[\udc80-\udcff]"  # bytes that aren't UTF-8
    r"|\A_"  # the beginning of a reserved name
    r"|(?<![^.])[#+>]\Z"  # a wildcard of MQTT or NATS
)


def key_level(key: str | bytes | bytearray | memoryview | None) -> str:
    """Turn a key into one level of a topic's name, as the import from Kafka does for {key}.

    It percent-encodes what a level can't have, and the percent sign, so different keys get different levels. For
    example, "eu/7" becomes "eu%2F7". None becomes "%null", and an empty key "%empty". A str stands for its UTF-8.

    If the level wouldn't be in NFC, as a new name must, it encodes all but ASCII. It never shortens a key.
    """
    if key is None:
        return "%null"
    try:
        data = key.encode(errors="surrogateescape") if isinstance(key, str) else bytes(memoryview(key))
    except (TypeError, UnicodeEncodeError) as error:
        raise InvalidError(f"the key {key!r:.40} is invalid: pass bytes, valid text or None") from error
    level = _ENCODED.sub(_percent_encoded, data.decode(errors="surrogateescape")) or "%empty"
    return level if unicodedata.is_normalized("NFC", level) else re.sub(r"[^\x00-\x7f]", _percent_encoded, level)


def _percent_encoded(found: re.Match[str]) -> str:
    return "".join(f"%{byte:02X}" for byte in found[0].encode(errors="surrogateescape"))
