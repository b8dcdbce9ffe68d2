"""Tells the sidecar, from Celery's main process, which lost tasks do not run.

When its connection ends, Celery drops the tasks that it has prefetched. A task can also end without being able
to say so: its process dies, or the sidecar is down. The sidecar would keep the later jobs of such a key waiting.

A task that may run is never reported here, since its own process reports it. A task with its own strategy is never
reported at all. The main process forks, so this module starts no thread and keeps no socket.
"""
from __future__ import annotations

import collections
import contextlib
import json
import os
import socket
import threading
import weakref
from typing import TYPE_CHECKING

from ._job import lease_of
from ._listener import MAX_REMEMBERED, lines

if TYPE_CHECKING:
    from billiard.pool import ApplyResult
    from celery.worker.consumer import Consumer
    from celery.worker.request import Request

DROPPED = 'fencerider_dropped'  # marks the request of a task that must not begin
POLL_INTERVAL = 1.0  # between two looks at the sidecar's lost jobs
SNAPSHOT_TIMEOUT = 1.0  # for the sidecar's snapshot
MAX_IDLE_POLLS = 60  # without a lost job of this worker, since the sidecar can notice a loss late
MAX_REPORTS = 100  # in one round; the sidecar reads further lines slowly


class Reporter:
    """Knows the leases of the tasks that one consumer has received."""

    def __init__(self, consumer: Consumer) -> None:
        self._consumer = consumer
        self._lock = threading.Lock()  # some pools run the timer in a thread
        self._requests: weakref.WeakKeyDictionary[Request, str] = weakref.WeakKeyDictionary()
        # A lease is False if one of its tasks may be on its way to a process of the pool, or has its own strategy.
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
            # The pool forgets the tasks that no process has accepted.
            results = {request: _result_of(request) for request in self._requests} if self._has_processes() else {}
        self._celery_on_close()
        with self._lock:
            for request, result in results.items():
                self._classify(request, result)
            self._connection, self._polls_left = self._connection + 1, MAX_IDLE_POLLS
        self._poll(self._connection)

    def _classify(self, request: Request, result: ApplyResult | None) -> None:
        """Finds out what the end of the connection has done to a task."""
        if request._apply_result is None:
            request.request_dict[DROPPED] = True  # in case that Celery still gives it to the pool
            del self._requests[request]
        elif result and not result.accepted() and not result.ready():
            buffered = getattr(self._consumer.pool._pool, 'outbound_buffer', True)
            lease = self._requests.pop(request)
            if buffered or result._scheduled_for is not None:
                self._leases[lease] = False
        elif result and not result.ready():
            result._cache[result._job] = result  # from 5.3.0 to 5.6.2, the pool has forgotten it, and would miss its end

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
        with contextlib.suppress(OSError, ValueError), socket.socket(socket.AF_UNIX) as stream:
            stream.settimeout(SNAPSHOT_TIMEOUT)
            stream.connect(os.environ.get('FENCERIDER_EVENTS_SOCKET', ''))
            snapshot = json.loads(next(lines(stream, _raise_on_timeout), b''))
            stopped = self._stopped(snapshot.get('lost_jobs') or [])
            stream.sendall(''.join(json.dumps({'ack': lease}) + '\n' for lease in stopped[:MAX_REPORTS]).encode())
        self._consumer.timer.call_after(POLL_INTERVAL, self._next_poll, (connection,))

    def _next_poll(self, connection: int) -> None:
        self._poll(connection)
        self._reap_exited_processes()

    def _reap_exited_processes(self) -> None:
        """Does what Celery does every 5 s.

        After a new connection, the pool takes every process for idle, and gives tasks to one that is still stopping. It misses
        that process's exit if the pipe closes before the exit status is ready. Those tasks then wait, and so do their keys.
        """
        from celery.concurrency.asynpool import AsynPool

        if self._has_processes() and isinstance(self._consumer.pool._pool, AsynPool):  # the other pool has a thread for this
            self._consumer.pool._pool.maintain_pool()

    def _stopped(self, lost: list[str]) -> list[str]:
        """Several tasks can share a lease, and one report covers them all."""
        with self._lock:
            own = [lease for lease in lost if self._leases.get(lease)]
            busy = {lease for request, lease in self._requests.items() if self._may_run(request)}
            self._polls_left = MAX_IDLE_POLLS if own else self._polls_left - 1
        return [lease for lease in own if lease not in busy]


def has_custom_strategy(consumer: Consumer, task_name: str) -> bool:
    """Only Celery's own strategy is known to leave the pool's result in the request. Another one can run a task unseen."""
    handler = consumer.strategies.get(task_name)
    module: str = getattr(handler, '__globals__', {}).get('__name__', '')  # functools.wraps copies __module__
    return module != 'celery.worker.strategy'


def _result_of(request: Request) -> ApplyResult | None:
    return request._apply_result and request._apply_result()


def _raise_on_timeout(timed_out: bool) -> None:
    if timed_out:
        raise TimeoutError
