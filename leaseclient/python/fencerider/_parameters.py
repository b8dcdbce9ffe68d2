"""Adds the names of a task's positional arguments to its message, so that the policy's `key` can
refer to them by name.

A wrong name would make the job acquire the lease of a different key. If there is any doubt about an
argument's name, no name is sent for it.
"""
from __future__ import annotations

import dataclasses
import functools
import inspect
import types
import weakref
from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING

from . import _wrappers
from ._taskattempt import unproxied

if TYPE_CHECKING:
    from celery import Celery, Task

# This header has no x- prefix, because the sidecar strips headers that start with x-fencerider.
HEADER = 'fencerider-parameters'
MAX_BYTES = 1024
# How many tasks have their parameter names cached.
MAX_TASKS = 4096

Names = tuple[str, ...]


def header(name: str, count: int, keywords: Mapping[str, object]) -> str:
    """Returns the comma-separated names of the first `count` positional parameters of the task
    `name`, or an empty string if they can't be determined reliably.
    """
    from celery import _state

    # Celery doesn't tell signal handlers which application is sending the message. All applications
    # that have a task with this name must therefore agree on its parameter names.
    tasks = [unproxied(app._tasks[name]) for app in _state._get_active_apps() if name in app._tasks]
    answers = {_of_task(task.__class__, task.run)[:count] for task in tasks}
    if len(answers) != 1:
        return ''
    names = answers.pop()
    text = ','.join(names)
    is_ambiguous = len({*names, *keywords}) < len(names) + len(keywords)
    return '' if is_ambiguous or len(text.encode()) > MAX_BYTES else text


@dataclasses.dataclass(frozen=True)
class OncePerApp:
    """Wraps a Celery app finalizer so that it runs only once per application. Running it twice
    could register a second function under the same task name, which Celery 5.7 warns about.
    """

    finalizer: Callable[[Celery], object]
    done: weakref.WeakSet[Celery] = dataclasses.field(default_factory=weakref.WeakSet, compare=False)

    def __call__(self, app: Celery) -> None:
        if app not in self.done:
            self.finalizer(app)
            self.done.add(app)


def create_tasks(app: Celery) -> None:
    """Instantiates the application's lazily declared tasks, so that their parameters can be
    inspected.

    Celery instantiates a task on first use, but send_task doesn't count as a use. Calling
    app.finalize isn't an option, because it would also run the application's signal handlers.
    """
    from celery import _state

    declared = len(app._pending), len(_state._on_app_finalizers)
    if app.finalized or not app.autofinalize or vars(app).get('_fencerider_declared') == declared:
        return
    for proxy in list(app._pending):
        unproxied(proxy)
    for finalizer in list(_state._on_app_finalizers):
        if not isinstance(finalizer, OncePerApp):
            _state._on_app_finalizers.add(OncePerApp(finalizer))
            _state._on_app_finalizers.discard(finalizer)
    _state._announce_app_finalized(app)
    app._fencerider_declared = declared


@functools.lru_cache(MAX_TASKS)
def _of_task(cls: type[Task], run: object) -> Names:
    return _of_function(run) if all(map(_wrappers.call_keeps_positions, _wrappers.custom_calls(cls))) else ()


def _of_function(function: object) -> Names:
    """Returns the names of a function's positional parameters.

    It reads the code object instead of using inspect.signature, which reports the wrapped
    function's signature even if a decorator rearranges the arguments.
    """
    function = _wrappers.unwrapped(function)
    if type(function) is types.MethodType:
        return _of_function(function.__func__)[1:]
    if type(function) is not types.FunctionType:
        return ()
    code = function.__code__
    own = code.co_varnames[:code.co_argcount]
    if code.co_flags & inspect.CO_VARARGS and _wrappers.decorator_keeps_positions(function):
        return own + _of_function(vars(function)['__wrapped__'])[len(own):]
    return own
