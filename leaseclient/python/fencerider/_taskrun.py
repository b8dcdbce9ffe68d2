"""One run of a Celery task, and the ways to stop it."""
from __future__ import annotations

import contextlib
import contextvars
import functools
import os
import signal
import threading
import time
from collections.abc import Callable
from types import FrameType
from typing import TYPE_CHECKING, NoReturn

from . import _ambient, _children
from ._job import Job

if TYPE_CHECKING:
    from celery import Task

EXIT_CODE = 75  # EX_TEMPFAIL
REPEAT_PAUSE = 0.1  # between two interruptions, while the task has not noticed one
REJECTION = 'the task has lost its lease'

running: contextvars.ContextVar[TaskRun | None] = contextvars.ContextVar('fencerider_task', default=None)
_by_thread: dict[int, TaskRun] = {}


class TaskRun:
    """A task's body, and the result and links that Celery sends after it. Without a grace, it is not stopped.

    The body is all that Celery calls: the task's function inside the `__call__` of its classes.
    """

    def __init__(self, job: Job, task: Task, grace: float | None) -> None:
        self.job, self.task, self.request, self.grace = job, unproxied(task), task.request, grace
        self.in_body = False
        self.in_function = False  # in `run`, below a base class
        self.rejected = False  # that class has been told of the loss
        self.ended = False
        self.exiting = False  # by SystemExit, as when Celery terminates the task
        self._ending = threading.Lock()
        self._thread = threading.get_ident()
        self._scope = contextlib.ExitStack()
        self._began = _children.ticks()
        self._started: list[_children.Process] = []

    def begin(self) -> None:
        self._scope.callback(running.reset, running.set(self))
        _by_thread[self._thread] = self
        self._scope.callback(lambda: _by_thread.pop(self._thread, None))
        self._scope.enter_context(_ambient.naming(self.job))
        self._scope.callback(self.job._end)
        if self.grace is not None:
            _handle_signal()
            _handle_termination()
        self.job._watch(self._start_stopping)

    def end(self) -> None:
        if self.exiting:
            self._let_tools_end()
            self.exit_if_lost()  # Celery would keep the process, and so the task's threads, for a second more
            self.kill_tools()
        with self._ending:
            self.ended = True
        self._scope.close()

    def run_body(self, body: Callable[[], object]) -> object:
        from celery.exceptions import Reject

        started = False
        try:
            try:
                self.in_body = True
                self.job.check()
                started = True
                result = body()
            finally:
                self.in_body = False
            self.job.check()
            return result
        except BaseException as error:
            if not self.job.lost:
                raise
            if isinstance(error, (SystemExit, KeyboardInterrupt)):
                self.exiting = self.grace is not None
                raise
        if started:
            self.exit_if_lost()
        raise Reject(REJECTION, requeue=True)

    def exit_if_lost(self) -> None:
        if self.grace is not None and self.job.lost:
            self.job._callbacks.close()
            self._exit()

    def find_tools(self) -> None:
        """An interrupted subprocess.run kills only its shell, whose children then have another parent. So look before that."""
        self._started.extend(_children.started_since(self._began))

    def kill_tools(self) -> None:
        self.find_tools()
        _children.kill(self._started)

    def _let_tools_end(self) -> None:
        """While the lease lasts, tools may clean up. They get no signal, since a second one would cut that short."""
        self.find_tools()
        end = time.monotonic() + (self.grace or 0)
        while time.monotonic() < end and any(map(_children.is_running, self._started)):
            if self.job.lost or self.job._run.released:  # Celery acknowledges a revoked task at once
                return
            time.sleep(0.02)

    def _start_stopping(self) -> None:
        if self.grace is not None:
            threading.Thread(target=self._stop, args=(self.grace,), name='fencerider-stop', daemon=True).start()

    def _stop(self, grace: float) -> None:
        self.find_tools()
        end = time.monotonic() + grace
        while not self.ended:
            # Python misses a signal that arrives just before a call blocks.
            if self._thread not in self.job._told:
                signal.pthread_kill(self._thread, signal.SIGURG)
            left = end - time.monotonic()
            if left <= 0:
                break
            time.sleep(min(left, REPEAT_PAUSE))
        with self._ending:  # keeps the process from taking its next task
            if not self.ended:
                self._exit()

    def _exit(self) -> NoReturn:
        """An interrupted task can leave threads, coroutines and half-read connections to the next one."""
        try:
            self.kill_tools()
            self.job._listener.forget(self.job._run)
            os.write(2, f'fencerider: a task has lost {self.job.lease} and will run again, so its process exits\n'.encode())
        finally:
            os._exit(EXIT_CODE)


def run_of(task: Task) -> TaskRun | None:
    """Returns the caller's run of a task, while its body runs. The thread comes first: an event loop can keep an earlier task's context."""
    run = _by_thread.get(threading.get_ident()) or running.get()
    return run if run and run.task is task and run.in_body else None


def unproxied(task: Task) -> Task:
    """Celery's decorators return proxies. If an application registers one, signals get the proxy, and methods get the task."""
    from celery.local import Proxy

    while isinstance(task, Proxy):
        task = task._get_current_object()
    return task


@functools.cache
def _handle_signal() -> None:
    """SIGURG interrupts a blocked call. Neither Celery nor Python uses that signal."""
    def interrupt(*_: object) -> None:
        run = running.get()
        # A second LeaseLost would cut the task's finally blocks short.
        if run and run.in_body and run.grace is not None and threading.get_ident() not in run.job._told:
            run.job.check()

    signal.signal(signal.SIGURG, interrupt)


@functools.cache
def _handle_termination() -> None:
    """Celery can terminate a lost task before the task hears of the loss. Its SystemExit would leave the tools running."""
    from billiard.common import TERM_SIGNAL

    installed = signal.getsignal(TERM_SIGNAL)
    if not callable(installed):
        return
    handler: Callable[[int, FrameType | None], object] = installed

    def terminate(number: int, frame: FrameType | None) -> object:
        run = _by_thread.get(threading.get_ident())
        if not run or run.grace is None:
            return handler(number, frame)
        try:
            return handler(number, frame)
        except SystemExit:
            run.exiting = True
            # A task that keeps its lease may first end its tools in its finally blocks.
            if run.job.lost:
                run.kill_tools()
            else:
                run.find_tools()
            raise

    signal.signal(TERM_SIGNAL, terminate)
