"""Simulates a lost lease in a unit test, without a sidecar.

    lease = fencerider.testing.Lease()
    with pytest.raises(fencerider.LeaseLost), fencerider.Job(lease.headers):
        lease.lose()
        pack('order-7')    # gets the job from fencerider.current()
"""
import uuid

from ._job import JOB_HEADER, TOKEN_HEADER
from ._listener import TEST_PREFIX, offline

__all__ = ['Lease']


class Lease:
    """A fake lease that is held until the test calls `lose`. Pass its `headers` or `id` to the code
    that creates the Job.
    """

    def __init__(self, token: int = 1) -> None:
        self.id, self.token = TEST_PREFIX + uuid.uuid4().hex, token
        offline.inject({'event': 'lease_acquired', 'lease': {'lease_id': self.id, 'fencing_token': token}})

    @property
    def headers(self) -> dict[str, object]:
        """The message headers that a sidecar would set when delivering a job under this lease."""
        return {JOB_HEADER: self.id, TOKEN_HEADER: str(self.token)}

    def lose(self, reason: str = 'revoked') -> None:
        """Marks the lease as lost. Running jobs are interrupted, and later jobs under this lease
        raise LeaseLost when their block is entered.
        """
        offline.inject({'event': 'lease_lost', 'lease': {'lease_id': self.id}, 'reason': reason})
