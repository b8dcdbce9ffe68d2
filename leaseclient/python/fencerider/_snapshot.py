"""Reads the sidecar's snapshot event over a short-lived connection, without starting a thread."""
import contextlib
import json
import os
import socket
from collections.abc import Iterator
from typing import TypedDict

from ._listener import lines

# How many seconds to wait for the snapshot.
TIMEOUT = 1.0


class Snapshot(TypedDict, total=False):
    lost_jobs: list[str]
    mode: str
    takes_retries: bool


@contextlib.contextmanager
def connect() -> Iterator[tuple[socket.socket, Snapshot]]:
    """Yields a new connection to the event socket, and its snapshot. Raises OSError or ValueError
    if the sidecar doesn't send a snapshot.
    """
    with socket.socket(socket.AF_UNIX) as stream:
        stream.settimeout(TIMEOUT)
        stream.connect(os.environ.get('FENCERIDER_EVENTS_SOCKET', ''))
        yield stream, json.loads(next(lines(stream, _raise_on_timeout), b''))


def _raise_on_timeout(timed_out: bool) -> None:
    if timed_out:
        raise TimeoutError
