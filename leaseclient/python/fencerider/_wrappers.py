"""Looks through the functions that lie around a Celery task's own function."""
from __future__ import annotations

import types


def own_calls(task: object) -> list[object]:
    """Returns each `__call__` that the application has put into the classes of a task."""
    calls = [unwrapped(vars(cls)['__call__']) for cls in type(task).__mro__ if '__call__' in vars(cls)]
    return [call for call in calls if not _is_known(call)]


def unwrapped(function: object) -> object:
    """Removes the wrappers of Celery and of this library. They move no argument, and open no transaction."""
    while _is_known(function) and hasattr(function, '__wrapped__'):
        function = function.__wrapped__
    return function


def _is_known(function: object) -> bool:
    # functools.wraps copies __module__, and a proxy can imitate __class__.
    if type(function) is not types.FunctionType:
        return False
    module: str = function.__globals__.get('__name__', '')
    return module.startswith(('celery.app.', f'{__package__}.'))
