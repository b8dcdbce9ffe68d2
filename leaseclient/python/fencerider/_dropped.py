"""Tells the sidecar, from Celery's main process, which tasks with a lost lease aren't running.

When the broker connection closes, Celery drops its prefetched tasks. A task can also stop without
being able to report that, because its process dies or the sidecar is down. Without a report, the
sidecar would assume that the task is still running, and would block later jobs with the same key.

This module never reports a task that may still run, because the task's own process does that. It
also never reports a task with a custom Strategy. Because the main process forks, the module starts
no threads and keeps no socket open.
"""
from __future__ import annotations

import collections
import contextlib
import json
import threading
import weakref
from typing import TYPE_CHECKING

from . import _snapshot
from ._job import lease_of
from ._listener import MAX_REMEMBERED

if TYPE_CHECKING:
    from billiard.pool import ApplyResult
    from celery.worker.consumer import Consumer
    from celery.worker.request import Request

# The request field that marks a task as dropped with its connection, so that it is rejected instead
# of started.
DROPPED = 'fencerider_dropped'
# Seconds between polls of the sidecar's list of stale attempts.
POLL_INTERVAL = 1.0
# Polling stops after this many consecutive polls find no stale attempt of this worker. One poll
# isn't enough, because the sidecar may detect a lost lease late.
MAX_IDLE_POLLS = 60
# The most attempts that one poll reports as stopped, because the sidecar reads any further lines
# slowly.
MAX_REPORTS = 100


class Reporter:
    """Tracks the leases of the tasks that one Celery consumer has received. After the consumer's
    connection closes, it reports the tasks that aren't running to the sidecar.
    """

    def __init__(self, consumer: Consumer) -> None:
        self._consumer = consumer
        # The lock is needed because some Celery pools run the timer in a separate thread.
        self._lock = threading.Lock()
        self._requests: weakref.WeakKeyDictionary[Request, str] = weakref.WeakKeyDictionary()
        # Maps each lease ID to whether it may be reported as stopped. The value is False if one of
        # the lease's tasks may be in transit to a pool process, or has a custom Strategy.
        self._leases: collections.OrderedDict[str, bool] = collections.OrderedDict()
        self._connection = self._polls_left = 0
        self._celery_on_close = consumer.on_close
        consumer.on_close = self._close

    def receive(self, request: Request) -> None:
        lease = lease_of(request.request_dict)
        if not lease:
            return
        end_is_visible = not has_custom_strategy(self._consumer, request.type)
        with self._lock:
            self._requests[request] = lease
            self._leases[lease] = self._leases.get(lease, True) and end_is_visible
            self._leases.move_to_end(lease)
            if len(self._leases) > MAX_REMEMBERED:
                self._leases.popitem(last=False)

    def _close(self) -> None:
        with self._lock:
            # Save the pool's result objects first, because on_close makes the pool forget tasks
            # that no process has accepted yet.
            results = {request: _result_of(request) for request in self._requests} if self._has_processes() else {}
        self._celery_on_close()
        with self._lock:
            for request, result in results.items():
                self._classify(request, result)
            self._connection, self._polls_left = self._connection + 1, MAX_IDLE_POLLS
        self._poll(self._connection)

    def _classify(self, request: Request, result: ApplyResult | None) -> None:
        """Determines whether a task was dropped, may be in transit to a pool process, or is still
        running after the broker connection closed, and updates the bookkeeping accordingly.
        """
        if request._apply_result is None:
            # Mark the task so that it doesn't start even if Celery still hands it to the pool.
            request.request_dict[DROPPED] = True
            del self._requests[request]
        elif result and not result.accepted() and not result.ready():
            buffered = getattr(self._consumer.pool._pool, 'outbound_buffer', True)
            lease = self._requests.pop(request)
            if buffered or result._scheduled_for is not None:
                self._leases[lease] = False
        elif result and not result.ready():
            # In Celery 5.3.0 to 5.6.2, the pool forgets a running task when the connection closes.
            # Put the task back in the pool's cache, or the pool wouldn't notice when it finishes.
            result._cache[result._job] = result

    def _has_processes(self) -> bool:
        from celery.concurrency.prefork import TaskPool

        return isinstance(self._consumer.pool, TaskPool)

    def _may_run(self, request: Request) -> bool:
        if not self._has_processes():
            return not (request.task.acks_late and request.acknowledged)
        result = _result_of(request)
        return request._apply_result is None or bool(result and not result.ready())

    def _poll(self, connection: int) -> None:
        if connection != self._connection or not self._polls_left or not self._leases:
            return
        with contextlib.suppress(OSError, ValueError), _snapshot.connect() as (stream, snapshot):
            stopped = self._stopped(snapshot.get('lost_jobs') or [])
            stream.sendall(''.join(json.dumps({'ack': lease}) + '\n' for lease in stopped[:MAX_REPORTS]).encode())
        self._consumer.timer.call_after(POLL_INTERVAL, self._next_poll, (connection,))

    def _next_poll(self, connection: int) -> None:
        self._poll(connection)
        self._reap_exited_processes()

    def _reap_exited_processes(self) -> None:
        """Makes the pool check for exited processes now, instead of at Celery's next 5-second
        check.

        After a reconnect, the pool considers every process idle, and may assign tasks to a process
        that is still shutting down. The pool misses that process's exit if its pipe closes before
        the exit status is available. The assigned tasks are then stuck until the next check, and
        block their keys.
        """
        from celery.concurrency.asynpool import AsynPool

        # Only AsynPool needs this. billiard's regular pool has a supervisor thread that does the
        # same.
        if self._has_processes() and isinstance(self._consumer.pool._pool, AsynPool):
            self._consumer.pool._pool.maintain_pool()

    def _stopped(self, lost: list[str]) -> list[str]:
        """Returns the leases in `lost` that can be reported as stopped. Several tasks can share a
        lease, and one report covers all of them, so a lease is included only if none of its tasks
        may still run.
        """
        with self._lock:
            own = [lease for lease in lost if self._leases.get(lease)]
            busy = {lease for request, lease in self._requests.items() if self._may_run(request)}
            self._polls_left = MAX_IDLE_POLLS if own else self._polls_left - 1
        return [lease for lease in own if lease not in busy]


def has_custom_strategy(consumer: Consumer, task_name: str) -> bool:
    """Reports whether the task uses a Strategy other than Celery's default.

    Only the default strategy is known to store the pool's result object in the request. With any
    other strategy, the library can't tell whether the task is running.
    """
    handler = consumer.strategies.get(task_name)
    # Check __globals__ rather than __module__, which functools.wraps copies to a wrapper.
    module: str = getattr(handler, '__globals__', {}).get('__name__', '')
    return module != 'celery.worker.strategy'


def _result_of(request: Request) -> ApplyResult | None:
    return request._apply_result and request._apply_result()
