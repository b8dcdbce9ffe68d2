"""Cancels the asyncio task of an `async with` block when its job loses the lease."""
import asyncio
import contextlib
import sys

MESSAGE = 'the job has lost its lease'


class Cancellation:
    """Cancels the current asyncio task, and distinguishes that cancellation from any other.

    It does so by comparing values of Task.cancelling() over time. The count doesn't always start at
    0: before Python 3.13, a failed TaskGroup leaves it incremented.
    """

    def __init__(self) -> None:
        self._loop, self._task = asyncio.get_running_loop(), asyncio.current_task()
        self._at_start = self._count()
        self._before_own: int | None = None

    def request(self) -> None:
        """Schedules the cancellation on the task's event loop. Safe to call from any thread."""
        with contextlib.suppress(RuntimeError):  # The event loop is already closed.
            self._loop.call_soon_threadsafe(self._cancel)

    def end(self, error: BaseException | None) -> bool:
        """Undoes the library's cancellation of the task, and reports whether that cancellation was
        the only cause of the exception that ended the block.
        """
        task, self._task = self._task, None
        if not task or self._before_own is None:
            return False
        others = 0
        if sys.version_info >= (3, 11):
            others = task.uncancel()
        later = others > self._before_own
        earlier = others > self._at_start and _has_other_cancellation(error)
        return isinstance(error, asyncio.CancelledError) and not later and not earlier

    def _cancel(self) -> None:
        before = self._count()
        if self._task and self._task.cancel(MESSAGE):
            self._before_own = before

    def _count(self) -> int:
        # Task.cancelling() was added in Python 3.11.
        if sys.version_info >= (3, 11) and self._task:
            return self._task.cancelling()
        return 0


def _has_other_cancellation(error: BaseException | None) -> bool:
    """Reports whether `error` is a CancelledError that this library didn't cause, or was raised
    while such a CancelledError was being handled.
    """
    while error:
        if isinstance(error, asyncio.CancelledError) and error.args != (MESSAGE,):
            return True
        error = error.__context__
    return False
