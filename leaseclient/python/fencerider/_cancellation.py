"""Cancels the task of an `async with` block, and tells that cancellation from others."""
import asyncio
import contextlib
import sys

MESSAGE = 'the job has lost its lease'


class Cancellation:
    """Compares counts of cancellations, which need not begin at 0: before Python 3.13, a failed TaskGroup leaves one behind."""

    def __init__(self) -> None:
        self._loop, self._task = asyncio.get_running_loop(), asyncio.current_task()
        self._at_start = self._count()
        self._before_own: int | None = None

    def request(self) -> None:
        """Can be called in any thread."""
        with contextlib.suppress(RuntimeError):  # the loop has closed
            self._loop.call_soon_threadsafe(self._cancel)

    def end(self, error: BaseException | None) -> bool:
        """Takes the cancellation back, and reports whether it is the only cause of the block's error."""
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
        if sys.version_info >= (3, 11) and self._task:  # earlier versions do not count
            return self._task.cancelling()
        return 0


def _has_other_cancellation(error: BaseException | None) -> bool:
    """Reports whether an error is another cancellation, or has interrupted the cleanup after one."""
    while error:
        if isinstance(error, asyncio.CancelledError) and error.args != (MESSAGE,):
            return True
        error = error.__context__
    return False
