"""Formats a failed attempt's error for the sidecar, using the same rules as the Go and Node
libraries.
"""
import re
from typing import TypedDict

# The size limit for an error's type and message combined.
MAX_BYTES = 200
MAX_TYPE_BYTES = 100
ELLIPSIS = '...'


class Failure(TypedDict, total=False):
    lease_id: str
    message_id: str
    type: str
    message: str
    retried: bool


def failure_of(type_name: str, error: object) -> Failure:
    """Returns an error's type name and the first line of its message, truncated to MAX_BYTES. The
    message is empty if the error's `__str__` raises.
    """
    try:
        message = str(error)
    except Exception:
        message = ''
    type_name = _first_line(type_name, MAX_TYPE_BYTES)
    budget = MAX_BYTES - len(f'{type_name}: '.encode())
    return Failure(type=type_name, message=_first_line(message, budget))


def _first_line(text: str, limit: int) -> str:
    """Returns the first non-blank line of `text`, with control characters replaced by spaces,
    truncated to `limit` bytes.
    """
    line = text.lstrip()[:limit + 1].partition('\n')[0]
    encoded = re.sub(r'[\x00-\x1f\x7f-\x9f]', ' ', line).encode(errors='replace')
    if len(encoded) <= limit:
        return encoded.decode().strip()
    return encoded[:limit - len(ELLIPSIS)].decode(errors='ignore') + ELLIPSIS
