"""Checks the lease before and after a Celery task's `run` method.

A base class may commit a transaction in `__call__` when `run` returns. Raising LeaseLost from `run`
makes it roll back instead.
"""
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
    """Wraps the task's `run` method with lease checks, unless it is already wrapped.

    The wrapper has the same signature and is the same kind of callable (function, coroutine or
    generator), because base classes inspect both.
    """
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
        # With a decorator or autoretry_for, an async task looks like a regular function that
        # returns a coroutine. Check the lease around that coroutine too.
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
        # Set __signature__ explicitly, because inspect.getcallargs doesn't follow __wrapped__.
        # Ignore errors, because some callables have no signature.
        with contextlib.suppress(Exception):
            vars(wrapper)['__signature__'] = inspect.signature(function)
    return wrapper


async def _awaited(attempt: TaskAttempt, result: Awaitable[object]) -> object:
    with Checks(attempt):
        return await result


class Checks:
    """A context manager that checks the lease on entry and on exit.

    It is a class because contextlib.contextmanager assigns to an exception's attributes, which
    fails if the task raises an immutable exception.
    """

    def __init__(self, attempt: TaskAttempt | None) -> None:
        # If the task calls itself recursively, only the outermost call checks the lease.
        self._attempt = attempt if attempt and not attempt.in_function else None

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
        # If the process won't exit, raise a LeaseLost that `except Exception` can catch, but only
        # the first time. Later checks raise a plain LeaseLost, which breaks out of a base class's
        # retry loop.
        if attempt.grace is not None or attempt.rejected:
            raise
        attempt.rejected = True
        raise _rejection(loss) from loss


def _rejection(loss: LeaseLost) -> LeaseLost:
    """Returns a LeaseLost that is also a Celery Reject, so that `except Exception: rollback()`
    catches it.

    This matters if the process keeps running: without the rollback, the next task would commit the
    stale attempt's open transaction.
    """
    from celery.exceptions import Reject

    error: LeaseLost = type('LeaseLost', (Reject, LeaseLost), {})(REJECTION, requeue=True)
    error.reason = loss.reason
    return error
