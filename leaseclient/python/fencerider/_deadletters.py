"""Rejects a Celery task that has failed, so that RabbitMQ can keep it as a dead letter."""
from __future__ import annotations

import functools
from collections.abc import Callable
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from billiard.einfo import ExceptionInfo
    from celery import Task
    from celery.worker.request import Request

MAX_REJECTIONS = 5  # a dead-letter exchange for retries would bring a task back for ever


@functools.cache
def reject_failures(applies_to: Callable[[Task], bool]) -> None:
    """Changes Celery's base class of requests. So an application's own class runs first, and its ack or requeue stands."""
    from celery.worker.request import Request

    on_failure = Request.on_failure

    @functools.wraps(on_failure)
    def rejecting(request: Request, exc_info: ExceptionInfo, *args: object, **options: object) -> object:
        failed = applies_to(request.task) and _is_failure(exc_info.type) and not was_stopped(request)
        if failed and _rejections(request) < MAX_REJECTIONS:
            request.reject(requeue=False)  # does nothing after an acknowledgement
        return on_failure(request, exc_info, *args, **options)

    Request.on_failure = rejecting


def _is_failure(error: type[BaseException]) -> bool:
    """Celery itself decides about a retry, Reject, Ignore, and the death of a process."""
    from celery.exceptions import TaskPredicate, Terminated, WorkerLostError

    return not issubclass(error, (TaskPredicate, Terminated, WorkerLostError))


def was_stopped(request: Request) -> bool:
    """A task that is revoked or cancelled can end with any exception, such as SystemExit."""
    from celery.worker import state

    return request.id in state.revoked or bool(getattr(request, '_already_cancelled', False))


def _rejections(request: Request) -> int:
    deaths = (request.message.headers or {}).get('x-death') or []
    return sum(int(death['count']) for death in deaths if death['reason'] == 'rejected')
