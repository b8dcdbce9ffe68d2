"""Kills a task's subprocesses when the task reaches Celery's hard time limit.

Billiard sends SIGKILL to the pool process 0.1 s after SIGTERM, which is too early for that process
to clean up. Celery's main process therefore kills the subprocesses. Celery only queues the task's
acknowledgement at the time limit, so the kill comes before the key's next job gets its lease.

The kill is not scheduled on Celery's event loop, because that loop stops during a warm shutdown,
and kombu 5.6 forgets it after a reconnect.
"""
from __future__ import annotations

import functools
import logging
import sys
import weakref
from collections.abc import Callable
from typing import TYPE_CHECKING

from . import _children

if TYPE_CHECKING:
    from billiard.process import BaseProcess
    from celery.worker.request import Request

# The Request attribute that records when the task started, in clock ticks since boot.
START_ATTRIBUTE = '_fencerider_start_ticks'

log = logging.getLogger('fencerider')


@functools.cache
def kill_subprocesses_at_hard_limit(applies_to: Callable[[Request], bool]) -> None:
    """Patches Celery's Request class, and the billiard method that kills a pool process, so that a
    task's subprocesses are killed at its hard time limit.

    Billiard calls that private method, _trywaitkill, only at a hard time limit. The public
    on_hard_timeout can't be patched instead, because the pool has already bound it.
    """
    from billiard.pool import TimeoutHandler
    from celery.worker.request import Request

    if sys.platform != 'linux':
        return
    if not hasattr(TimeoutHandler, '_trywaitkill'):
        log.warning(
            'fencerider cannot kill the subprocesses of a task at its hard time limit with this '
            'version of billiard; set a soft_time_limit and stop them in a finally block instead')
        return
    kill_pool_process = TimeoutHandler._trywaitkill
    on_accepted = Request.on_accepted
    latest_request_by_pid: weakref.WeakValueDictionary[int, Request] = weakref.WeakValueDictionary()

    @functools.wraps(on_accepted)
    def record_start(request: Request, pid: int, time_accepted: float) -> object:
        # Request.time_start is not used, because it is wrong once the wall clock has jumped.
        setattr(request, START_ATTRIBUTE, _children.ticks_at(time_accepted))
        latest_request_by_pid[pid] = request
        return on_accepted(request, pid, time_accepted)

    def find_subprocesses(pid: int) -> list[_children.Process]:
        request = latest_request_by_pid.get(pid)
        if request is None or not applies_to(request):
            return []
        return _children.descendants_of(pid, getattr(request, START_ATTRIBUTE))

    @functools.wraps(kill_pool_process)
    def kill_with_subprocesses(handler: TimeoutHandler, worker: BaseProcess) -> None:
        """Kills a timed-out pool process and then its task's subprocesses.

        The subprocesses are listed first, because they are reparented when the pool process exits.
        They are killed last, because otherwise a thread that is waiting for a subprocess would
        continue as if that subprocess had finished.
        """
        subprocesses: list[_children.Process] = []
        try:
            subprocesses = find_subprocesses(worker.pid)
        except Exception:
            log.warning('fencerider cannot list the subprocesses of a timed-out task', exc_info=True)
        kill_pool_process(handler, worker)
        try:
            _children.kill(_children.suspend_with_descendants(subprocesses))
        except Exception:
            log.warning('fencerider cannot kill the subprocesses of a timed-out task', exc_info=True)

    Request.on_accepted = record_start
    TimeoutHandler._trywaitkill = kill_with_subprocesses
