"""Helps Celery tasks that check the fencing token themselves, such as in a SQL statement."""
import contextlib
import time

from . import _snapshot
from ._celery import _is_pool_process
from ._job import current

__all__ = ['require_token']

# How many seconds a task waits to learn the sidecar's mode. This also limits how often a task is
# requeued while the mode is unknown.
MODE_WAIT = 5.0
RETRY_INTERVAL = 0.25


def require_token() -> int | None:
    """Returns the current job's fencing token, or raises Celery's Reject if a worker runs a task
    that has none. The task needs acks_late, because Celery can't reject an acknowledged task.

    It returns None only if the sidecar is in observe mode, or if the caller isn't in a worker, as
    in a unit test that calls the task directly or eagerly.

    If the sidecar enforces its policy, the task is rejected without requeue, so that RabbitMQ can
    move it to a dead-letter queue. If the sidecar doesn't report its mode within 5 seconds, the
    task is requeued.
    """
    from celery.exceptions import Reject

    token = current().token
    if token is not None or not _is_in_worker():
        return token
    mode = _sidecar_mode()
    if mode == 'observe':
        return None
    if mode:
        raise Reject("the task has no fencing token; check that the policy's rule for its queue finds its key", requeue=False)
    raise Reject(
        f'the task has no fencing token, and no sidecar reported its mode within {MODE_WAIT:g} s; '
        'check FENCERIDER_EVENTS_SOCKET, and that the sidecar is as new as this library', requeue=True)


def _is_in_worker() -> bool:
    """Reports whether this process is running tasks from a broker. It doesn't look at the current
    task, because a thread that the task has started has none.
    """
    from celery.worker import state

    return _is_pool_process() or bool(state.active_requests)


def _sidecar_mode() -> str | None:
    """Asks the sidecar for its mode. The answer isn't cached, because the sidecar can be restarted
    in another mode while the worker keeps running.
    """
    deadline = time.monotonic() + MODE_WAIT
    while time.monotonic() < deadline:
        with contextlib.suppress(OSError, ValueError), _snapshot.connect() as (_, snapshot):
            if mode := snapshot.get('mode'):
                return mode
        time.sleep(RETRY_INTERVAL)
    return None
