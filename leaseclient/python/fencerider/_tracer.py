"""Wraps Celery's tracer, the function that a worker calls to execute each task.

Celery builds tracers in every process, and rebuilds them for every connection. A descriptor on the
Task base class intercepts all of them, including those built before install was called.
"""
from __future__ import annotations

import functools
import threading
import weakref
from collections.abc import Callable
from typing import TYPE_CHECKING

from . import _ambient, _rollback, _wrappers
from ._taskattempt import REJECTION, running

if TYPE_CHECKING:
    from celery import Task

Request = dict[str, object]
# A Celery tracer takes the task ID, the positional arguments, the keyword arguments and the
# request.
Tracer = Callable[[str, object, object, Request], object]

_lock = threading.Lock()
_guarded_classes: weakref.WeakSet[type] = weakref.WeakSet()


def intercept(replace: Callable[[Task, Tracer], Tracer]) -> None:
    from celery.app.task import Task

    class Intercepted:
        def __get__(self, task: Task | None, _: object = None) -> Tracer | None:
            tracer = None if task is None else vars(task).get('__trace__')
            return replace(task, tracer) if tracer else None

        def __set__(self, task: Task, tracer: Tracer | None) -> None:
            vars(task).update(__trace__=tracer, _fencerider_trace=None)

    Task.__trace__ = Intercepted()


def guarded(task: Task, tracer: Tracer, hostname: object) -> Tracer:
    """Returns a tracer that executes the task through TaskAttempt.run_body.

    The task's `run` method is permanently replaced only if the application has defined a `__call__`
    in one of the task's classes.
    """
    from celery.app import trace

    with _lock:
        if trace.task_has_custom(task, '__call__'):
            if _wrappers.custom_calls(type(task)):
                _rollback.guard(task)
            _guard_class(type(task))
            return tracer
        if not vars(task).get('_fencerider_trace'):
            # build_tracer captures task.run, so the wrapper only needs to be in place while the
            # tracer is built.
            own = {'run': vars(task)['run']} if 'run' in vars(task) else {}
            task.run = _guarded_run(task, task.run)
            try:
                task._fencerider_trace = trace.build_tracer(task.name, task, task.app.loader, hostname, app=task.app)
            finally:
                del task.run
                vars(task).update(own)
        built: Tracer = task._fencerider_trace
        return built


def rejection(task: Task) -> object:
    """Returns the value that Celery's tracer would return for a rejected task, without sending any
    Celery signal or storing a task state.
    """
    from billiard.einfo import ExceptionInfo
    from celery import states
    from celery.app import trace
    from celery.exceptions import Reject

    try:
        raise Reject(REJECTION, requeue=True)
    except Reject as error:
        trace.logger.warning('Task %s was requeued without being started: %s', task.name, REJECTION)
        return trace.trace_ok_t(ExceptionInfo(internal=True), trace.TraceInfo(states.REJECTED, error), None, None)


def _guarded_run(task: Task, run: Callable[..., object]) -> Callable[..., object]:
    @functools.wraps(run)
    def call(*args: object, **kwargs: object) -> object:
        return _call(task, functools.partial(run, *args, **kwargs))

    return call


def _guard_class(cls: type[Task]) -> None:
    if cls in _guarded_classes:
        return
    own = vars(cls).get('__call__')

    @functools.wraps(cls.__call__)
    def call(task: Task, /, *args: object, **kwargs: object) -> object:
        inner = own.__get__(task, type(task)) if own else super(cls, task).__call__
        return _call(task, functools.partial(inner, *args, **kwargs))

    cls.__call__ = call
    _guarded_classes.add(cls)


def _call(task: Task, body: Callable[[], object]) -> object:
    attempt = running.get()
    # Skip the lease checks unless the worker is executing this task. A task can also be called as a
    # plain function, by another task or by a hook.
    if not attempt or attempt.task is not task or attempt.in_body or attempt.job is not _ambient.running():
        return body()
    return attempt.run_body(body)
