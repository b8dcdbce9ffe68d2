"""Checks the lease around a task's `run`, since the `__call__` of a base class may commit when `run` returns."""
from __future__ import annotations

import contextlib
import functools
import inspect
import types
from collections.abc import Awaitable, Callable, Generator
from typing import TYPE_CHECKING, cast

from ._job import LeaseLost
from ._taskattempt import REJECTION, TaskAttempt, attempt_of

if TYPE_CHECKING:
    from celery import Task

Function = Callable[..., object]


def guard(task: Task) -> None:
    """Replaces `run` once. Its kind and its signature stay, since base classes inspect them."""
    if vars(task).get('_fencerider_checked') or inspect.isasyncgenfunction(task.run):
        return
    task._fencerider_checked = True
    if type(task.run) is types.MethodType:
        vars(task)['run'] = types.MethodType(_checked(task, task.run.__func__), task.run.__self__)
    else:
        vars(task)['run'] = _checked(task, task.run)


def _checked(task: Task, function: Function) -> Function:
    def plain(*args: object, **kwargs: object) -> object:
        attempt = attempt_of(task)
        with Checks(attempt):
            result = function(*args, **kwargs)
        # Under a decorator or autoretry_for, a plain function returns the coroutine.
        return _awaited(attempt, result) if attempt and inspect.iscoroutine(result) else result

    async def coroutine(*args: object, **kwargs: object) -> object:
        with Checks(attempt_of(task)):
            return await cast(Awaitable[object], function(*args, **kwargs))

    def generator(*args: object, **kwargs: object) -> Generator[object, object, object]:
        with Checks(attempt_of(task)):
            return (yield from cast(Generator[object, object, object], function(*args, **kwargs)))

    wrapper: Function = plain
    if inspect.iscoroutinefunction(function):
        wrapper = coroutine
    elif inspect.isgeneratorfunction(function):
        wrapper = generator
    functools.update_wrapper(wrapper, function)
    if not hasattr(function, '__wrapped__'):
        # inspect.getcallargs follows no wrapper. Not every callable has a signature.
        with contextlib.suppress(Exception):
            vars(wrapper)['__signature__'] = inspect.signature(function)
    return wrapper


async def _awaited(attempt: TaskAttempt, result: Awaitable[object]) -> object:
    with Checks(attempt):
        return await result


class Checks:
    """Checks the lease at both ends of a block. contextlib.contextmanager would fail at a task's immutable exception."""

    def __init__(self, attempt: TaskAttempt | None) -> None:
        self._attempt = attempt if attempt and not attempt.in_function else None  # a task can call itself

    def __enter__(self) -> None:
        if self._attempt:
            _check(self._attempt)
            self._attempt.in_function = True

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        if self._attempt:
            self._attempt.in_function = False
            if error is None or isinstance(error, LeaseLost):
                _check(self._attempt)


def _check(attempt: TaskAttempt) -> None:
    try:
        attempt.job.check()
    except LeaseLost as loss:
        # Only the first loss is an Exception, so a base class that retries in a loop leaves it.
        if attempt.grace is not None or attempt.rejected:
            raise
        attempt.rejected = True
        raise _rejection(loss) from loss


def _rejection(loss: LeaseLost) -> LeaseLost:
    """Returns a LeaseLost that `except Exception: rollback()` catches. In a process that stays, the next task would commit otherwise."""
    from celery.exceptions import Reject

    error: LeaseLost = type('LeaseLost', (Reject, LeaseLost), {})(REJECTION, requeue=True)
    error.reason = loss.reason
    return error
