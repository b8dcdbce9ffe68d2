"""Sends the names of a task's positional arguments, so that a policy's `key` finds its argument there.

A wrong name would give a job the lease of another key. So an argument whose name is in doubt gets none.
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

HEADER = 'fencerider-parameters'  # a sidecar removes the headers that begin with x-fencerider
MAX_BYTES = 1024
MAX_TASKS = 4096  # whose names are remembered

Names = tuple[str, ...]


def header(name: str, count: int, keywords: Mapping[str, object]) -> str:
    """Returns the header for a call of a task with so many positional arguments, or no text."""
    from celery import _state

    # Celery does not say which application sends the message, so all that know the task must agree.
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
    """A finalizer that Celery does not repeat. A second run can give a task a second function, of which Celery 5.7 warns."""

    finalizer: Callable[[Celery], object]
    done: weakref.WeakSet[Celery] = dataclasses.field(default_factory=weakref.WeakSet, compare=False)

    def __call__(self, app: Celery) -> None:
        if app not in self.done:
            self.finalizer(app)
            self.done.add(app)


def create_tasks(app: Celery) -> None:
    """Celery creates a task at its first use, which send_task is not. app.finalize would also run the application's handlers."""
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
    """Reads the code, since inspect.signature gives a decorator the signature of the function inside it."""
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
