"""Queues the error reports of failed attempts until they can be sent to the sidecar."""
import collections
import json

from ._errors import Failure

# The most reports that are queued. Queuing more would be pointless, because the sidecar remembers
# only this many finished attempts.
MAX_WAITING = 1024
MAX_FAILED = 10_000


class Reports:
    """Holds failure reports, and withdrawals of earlier reports, until the event socket is
    writable. It is guarded by the listener's lock.

    Withdrawals are sent first, because the sidecar accepts a withdrawal only until the job is
    acknowledged.
    """

    def __init__(self) -> None:
        self._failures: collections.deque[Failure] = collections.deque(maxlen=MAX_WAITING)
        self._withdrawals: collections.deque[str] = collections.deque(maxlen=MAX_WAITING)
        # An ordered set of the lease IDs for which a failure was reported, oldest first.
        self._failed: dict[str, None] = {}

    def has_failed(self, lease: str) -> bool:
        return lease in self._failed

    def add(self, failure: Failure) -> None:
        self._failures.append(failure)
        self._failed[failure['lease_id']] = None
        if len(self._failed) > MAX_FAILED:
            del self._failed[next(iter(self._failed))]

    def withdraw(self, lease: str) -> None:
        self._failed.pop(lease, None)
        for failure in [failure for failure in self._failures if failure['lease_id'] == lease]:
            self._failures.remove(failure)
        self._withdrawals.append(lease)

    def drop_waiting(self) -> None:
        self._failures.clear()
        self._withdrawals.clear()

    def are_waiting(self) -> bool:
        return bool(self._withdrawals or self._failures)

    def take_line(self) -> bytes:
        if self._withdrawals:
            return json.dumps({'recovered': self._withdrawals.popleft()}).encode() + b'\n'
        return json.dumps({'failed': self._failures.popleft()}).encode() + b'\n'
