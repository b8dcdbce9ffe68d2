"""Rejects failed Celery tasks, so that RabbitMQ can move them to a dead-letter queue."""
from __future__ import annotations

import functools
from collections.abc import Callable
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from billiard.einfo import ExceptionInfo
    from celery import Task
    from celery.worker.request import Request

# How often a failed task is rejected before it is left to Celery to acknowledge. Without a limit, a
# dead-letter exchange that routes messages back to the queue would retry the task forever.
MAX_REJECTIONS = 5


@functools.cache
def reject_failures(applies_to: Callable[[Task], bool]) -> None:
    """Patches Celery's Request.on_failure to reject failed tasks without requeue.

    Because the patch is on the base class, an application's Request subclass runs first. If the
    subclass acknowledges or requeues the message, that decision takes precedence.
    """
    from celery.worker.request import Request

    on_failure = Request.on_failure

    @functools.wraps(on_failure)
    def rejecting(request: Request, exc_info: ExceptionInfo, *args: object, **options: object) -> object:
        failed = applies_to(request.task) and _is_failure(exc_info.type) and not was_stopped(request)
        if failed and _rejections(request) < MAX_REJECTIONS:
            # This is a no-op if the message has already been acknowledged.
            request.reject(requeue=False)
        return on_failure(request, exc_info, *args, **options)

    Request.on_failure = rejecting


def _is_failure(error: type[BaseException]) -> bool:
    """Reports whether an exception type means that the task itself failed. Retry, Reject, Ignore
    and the death of a pool process are left to Celery's normal handling.
    """
    from celery.exceptions import TaskPredicate, Terminated, WorkerLostError

    return not issubclass(error, (TaskPredicate, Terminated, WorkerLostError))


def was_stopped(request: Request) -> bool:
    """Reports whether Celery revoked or cancelled the task. The exception type can't be used to
    detect this, because such a task can exit with any exception, such as SystemExit.
    """
    from celery.worker import state

    return request.id in state.revoked or bool(getattr(request, '_already_cancelled', False))


def _rejections(request: Request) -> int:
    deaths = (request.message.headers or {}).get('x-death') or []
    return sum(int(death['count']) for death in deaths if death['reason'] == 'rejected')
