"""Loses a job in a unit test, without a sidecar.

    lease = fencerider.testing.Lease()
    with pytest.raises(fencerider.LeaseLost), fencerider.Job(lease.headers):
        lease.lose()
        pack('order-7')    # finds the job in fencerider.current()
"""
import uuid

from ._job import JOB_HEADER, TOKEN_HEADER
from ._listener import TEST_PREFIX, offline

__all__ = ['Lease']


class Lease:
    """A lease that only the test can lose. Give `headers` or `id` to the code that creates the Job."""

    def __init__(self, token: int = 1) -> None:
        self.id, self.token = TEST_PREFIX + uuid.uuid4().hex, token
        offline.inject({'event': 'lease_acquired', 'lease': {'lease_id': self.id, 'fencing_token': token}})

    @property
    def headers(self) -> dict[str, object]:
        """The headers with which a sidecar would deliver the job."""
        return {JOB_HEADER: self.id, TOKEN_HEADER: str(self.token)}

    def lose(self, reason: str = 'revoked') -> None:
        """Cancels the jobs of the lease. A later job does not begin."""
        offline.inject({'event': 'lease_lost', 'lease': {'lease_id': self.id}, 'reason': reason})
