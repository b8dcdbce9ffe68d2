"""One run of a Celery task, and how it is stopped.

A broken connection causes both the loss of the lease and Celery's SIGTERM. Whichever comes first, the order is the same:

1. One exception in the task, LeaseLost or SystemExit. The other cause raises nothing.
2. The task's finally blocks.
3. The application's handlers of worker_process_shutdown, which name no lease.
4. The last act. The task's tools may end while the lease lasts. Then they are killed, and a lost run is reported.

Only SIGKILL and the end of the grace cut that short. The grace begins at a loss, at a second SIGTERM, or else with the last act.
The handlers of task_postrun run only after SystemExit.
"""
from __future__ import annotations

import contextlib
import contextvars
import functools
import os
import signal
import sys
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

SignalHandler = Callable[[int, FrameType | None], object]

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
        self.exiting = False  # the process is on its way out
        self.must_exit = False  # a second SIGTERM has come, of which a process without the library dies
        self._ending = threading.Lock()
        self._thread = threading.get_ident()
        self._pid = os.getpid()
        self._scope = contextlib.ExitStack()
        self._began = _children.ticks()
        self._started: list[_children.Process] = []

    def begin(self) -> None:
        self._scope.callback(running.reset, running.set(self))
        _by_thread[self._thread] = self
        self._scope.enter_context(_ambient.naming(self.job))
        if self.grace is not None:
            _handle_signal()
            _handle_termination()
            _handle_soft_time_limit()
        self.job._watch(self.start_grace)

    def end(self) -> None:
        from celery.signals import worker_process_shutdown

        self._scope.close()
        if not self.exiting:
            self._forget()
        elif isinstance(sys.exc_info()[1], SystemExit):
            worker_process_shutdown.connect(self._last_act, weak=False)  # behind the application's handlers
        elif self.job.lost or self.must_exit:
            self._shut_down()
        else:
            self._last_act()  # the task has swallowed SystemExit, so its process stays

    def is_stopping(self) -> bool:
        """Reports whether a further exception would cut the task's finally blocks short, or the application's handlers."""
        return self.exiting or self.in_body and self._thread in self.job._told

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
            self._shut_down()

    def find_tools(self) -> None:
        """An interrupted subprocess.run kills only its shell, whose children then have another parent. So look before that."""
        self._started.extend(_children.started_since(self._began))

    def start_grace(self) -> None:
        if self.grace is not None:
            threading.Thread(target=self._stop, args=(self.grace,), name='fencerider-stop', daemon=True).start()

    def _shut_down(self) -> None:
        """Does what Celery does after SystemExit."""
        from celery.signals import worker_process_shutdown

        self.exiting = True
        try:
            self._scope.close()  # the handlers are no part of the task
            worker_process_shutdown.send(sender=None, pid=os.getpid(), exitcode=EXIT_CODE)
        finally:
            self._last_act()

    def _last_act(self, **_: object) -> None:
        self._let_tools_end()
        if self.job.lost or self.must_exit:
            self.job._callbacks.close()
            self._exit()  # Celery would keep the process, and so the task's threads, for a second more
        self._kill_tools()
        self._forget()

    def _let_tools_end(self) -> None:
        """While the lease lasts, tools may clean up. They get no signal, since a second one would cut that short."""
        self.find_tools()
        end = time.monotonic() + (self.grace or 0)
        while time.monotonic() < end and any(map(_children.is_running, self._started)):
            if self.job.lost or self.job._run.released:  # Celery acknowledges a revoked task at once
                return
            time.sleep(0.02)

    def _kill_tools(self) -> None:
        self.find_tools()
        _children.kill(self._started)

    def _forget(self) -> None:
        with self._ending:
            self.ended = True
        _by_thread.pop(self._thread, None)
        self.job._end()

    def _stop(self, grace: float) -> None:
        self.find_tools()
        end = time.monotonic() + grace
        while not self.ended:
            # Python misses a signal that arrives just before a call blocks.
            if not self.exiting and self._thread not in self.job._told:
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
            self._kill_tools()
            self.job._listener.forget(self.job._run)
            cause = f'has lost {self.job.lease} and will run again' if self.job.lost else 'was terminated twice'
            os.write(2, f'fencerider: a task {cause}, so its process exits\n'.encode())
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


def _stoppable_run() -> TaskRun | None:
    """Returns the run that a signal hits. A tool that the task has forked has a copy of the run, and of the signal handlers."""
    run = _by_thread.get(threading.get_ident())
    return run if run and run.grace is not None and run._pid == os.getpid() else None


@functools.cache
def _handle_signal() -> None:
    """SIGURG interrupts a blocked call. Neither Celery nor Python uses that signal."""
    def interrupt(*_: object) -> None:
        run = running.get()
        if run and run.in_body and run.grace is not None and not run.is_stopping():
            run.job.check()

    signal.signal(signal.SIGURG, interrupt)


@functools.cache
def _handle_termination() -> None:
    """Lets Celery's SIGTERM raise SystemExit only in a task that is not stopping yet."""
    from billiard.common import TERM_SIGNAL

    installed = signal.getsignal(TERM_SIGNAL)
    if not callable(installed):
        return
    handler: SignalHandler = installed

    def terminate(number: int, frame: FrameType | None) -> None:
        run = _stoppable_run()
        if not run:
            handler(number, frame)
        elif not run.is_stopping():
            raise_once(run, number, frame)
        elif not run.job.lost and not run.must_exit:
            run.must_exit = True
            run.start_grace()

    def raise_once(run: TaskRun, number: int, frame: FrameType | None) -> None:
        run.exiting = True  # before the call, since SIGURG can interrupt this handler
        try:
            handler(number, frame)
        except SystemExit:
            signal.signal(number, terminate)  # Celery's handler has restored the default, which kills the process
            run.find_tools()
            raise
        except BaseException:
            run.exiting = False
            raise
        run.exiting = False  # the handler is the application's own

    signal.signal(TERM_SIGNAL, terminate)


@functools.cache
def _handle_soft_time_limit() -> None:
    """Keeps SoftTimeLimitExceeded from a lost task that is stopping. The grace limits that task."""
    from billiard.pool import SIG_SOFT_TIMEOUT

    installed = SIG_SOFT_TIMEOUT and signal.getsignal(SIG_SOFT_TIMEOUT)
    if not callable(installed):
        return
    handler: SignalHandler = installed

    def time_out(number: int, frame: FrameType | None) -> None:
        run = _stoppable_run()
        if not (run and run.job.lost and run.is_stopping()):
            handler(number, frame)

    signal.signal(SIG_SOFT_TIMEOUT, time_out)
