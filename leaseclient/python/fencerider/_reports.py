"""The errors of runs, on their way to the sidecar."""
import collections
import json

from ._errors import Failure

MAX_WAITING = 1024  # a sidecar remembers no more ended runs
MAX_FAILED = 10_000


class Reports:
    """Has the reports that wait for room in the socket. The listener's lock guards it.

    A withdrawal goes first, since the sidecar takes it only until the job is acknowledged.
    """

    def __init__(self) -> None:
        self._failures: collections.deque[Failure] = collections.deque(maxlen=MAX_WAITING)
        self._withdrawals: collections.deque[str] = collections.deque(maxlen=MAX_WAITING)
        self._failed: dict[str, None] = {}  # leases with a failure, the oldest first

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
