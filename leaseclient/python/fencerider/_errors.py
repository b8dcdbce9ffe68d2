"""Describes the error of a run for the sidecar. The libraries for Go and Node follow the same rules."""
import re
from typing import TypedDict

MAX_BYTES = 200  # of the type and the message together
MAX_TYPE_BYTES = 100
ELLIPSIS = '...'


class Failure(TypedDict, total=False):
    lease_id: str
    message_id: str
    type: str
    message: str


def failure_of(type_name: str, error: object) -> Failure:
    """Returns the type and the first line of an error. A `__str__` that raises leaves the line empty."""
    try:
        message = str(error)
    except Exception:
        message = ''
    type_name = _first_line(type_name, MAX_TYPE_BYTES)
    budget = MAX_BYTES - len(f'{type_name}: '.encode())
    return Failure(type=type_name, message=_first_line(message, budget))


def _first_line(text: str, limit: int) -> str:
    """Returns the first line that has text, without control characters, in at most `limit` bytes."""
    line = text.lstrip()[:limit + 1].partition('\n')[0]
    encoded = re.sub(r'[\x00-\x1f\x7f-\x9f]', ' ', line).encode(errors='replace')
    if len(encoded) <= limit:
        return encoded.decode().strip()
    return encoded[:limit - len(ELLIPSIS)].decode(errors='ignore') + ELLIPSIS
