"""Makes Celery acknowledge a task late if it arrives with a lease, because an acknowledgement
releases the lease.

Celery has acks_late only for a whole task type. Other messages of the same type may have no lease,
and must not start to run twice, so this module changes a single request instead.
"""
from __future__ import annotations

import functools
from collections.abc import Mapping
from typing import TYPE_CHECKING

from ._taskattempt import unproxied

if TYPE_CHECKING:
    from celery import Celery, Task
    from celery.worker.request import Request

# The request field that tells the task's process that the main process acknowledges late.
MARK = 'fencerider_acks_late'
SETTING, OLD_SETTING = 'task_acks_late', 'CELERY_ACKS_LATE'


def acknowledge_late(request: Request) -> None:
    """Makes Celery's main process treat this request as if its task had acks_late. It must be
    called before the request is handed to the pool.
    """
    request._task = _with_acks_late(unproxied(request.task))
    request.request_dict[MARK] = True
    _acknowledge_on_success(type(request))


def is_late(task: Task, request: Mapping[str, object]) -> bool:
    """Reports whether a task's message is acknowledged after the task has run."""
    return bool(task.acks_late or request.get(MARK))


@functools.cache
def opts_out(task: Task) -> bool:
    """Reports whether the application has turned acks_late off for a task that lacks it, as opposed
    to leaving it at Celery's default.
    """
    from celery.app.annotations import resolve_all

    task = unproxied(task)
    annotated = any('acks_late' in each for each in resolve_all(task.app.annotations, type(task)))
    return annotated or 'acks_late' in vars(task) or _class_opts_out(type(task)) or _settings_opt_out(task.app)


def _class_opts_out(task_class: type) -> bool:
    """Reports whether acks_late comes from a task's decorator or from one of its classes.

    Task.bind copies the application's setting into a class that has no value. It sets __bound__
    first, so the order of the class's attributes shows who set acks_late. Intercepting Task.bind
    would miss the tasks that were bound before install was called.
    """
    attributes = next(list(vars(cls)) for cls in task_class.__mro__ if 'acks_late' in vars(cls))
    return '__bound__' not in attributes[:attributes.index('acks_late')]


def _settings_opt_out(app: Celery) -> bool:
    # The last map holds Celery's defaults. _to_keys adds the application's namespace to a name.
    names = *app.conf._to_keys(SETTING), OLD_SETTING
    values = [source.get(name) for source in app.conf.maps[:-1] for name in names]
    return any(value is not None and not value for value in values)


@functools.cache
def _with_acks_late(task: Task) -> Task:
    """Returns a view of the task that has acks_late. It is one of Celery's own proxies, so that
    signal handlers that were connected with sender=task still match.
    """
    from celery.local import Proxy

    return type('LateTask', (Proxy,), {'acks_late': True})(lambda: task)


def _acknowledge_on_success(request_class: type[Request]) -> None:
    """Patches the Request subclass that Celery creates for each task type and connection. Its
    on_success method is the only one that doesn't read acks_late from the request's task.
    """
    if vars(request_class).get('_fencerider_patched'):
        return
    on_success = request_class.on_success

    @functools.wraps(on_success)
    def acknowledging(request: Request, outcome: tuple[object, ...], **options: object) -> object:
        failed = outcome[0]
        if not failed and request.task.acks_late:
            request.acknowledge()
        return on_success(request, outcome, **options)

    request_class.on_success = acknowledging
    request_class._fencerider_patched = True
