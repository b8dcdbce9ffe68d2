"""One run of a Celery task, and how it is stopped.

The sidecar refuses a lost run's writes until its report, since the job's second run waits for that, too. The report follows the
kill of the task's tools, however the process leaves. So the steps before it can take their time:

1. One exception in the task, LeaseLost or SystemExit. A broken connection causes both, and the second raises nothing.
2. The task's finally blocks.
3. The application's handlers of worker_process_shutdown, which name no lease. The tools live on beside them for the grace. They
   are suspended once the task is acknowledged, as Celery does at once with a revoked one: nothing refuses their writes then.
4. The last act. The tools may end while the lease lasts. Then they are killed, a lost run is reported, and the process exits.
   No thread runs between that kill and the exit, and none starts a tool between the last search and the kill.

A loss or a second SIGTERM starts a grace for all steps. If a lost task and its tool outlast that, the task gets a second exception
and a last moment. The handlers of task_postrun run only after SystemExit.
"""
from __future__ import annotations

import asyncio
import contextlib
import contextvars
import functools
import os
import signal
import sys
import threading
import time
import traceback
from collections.abc import Callable, Iterator
from types import FrameType
from typing import TYPE_CHECKING, NoReturn

from . import _ambient, _children, _gil
from ._job import Job
from ._subprocesses import EXTRA_GRACE, POLL_INTERVAL, Subprocesses

if TYPE_CHECKING:
    from celery import Task

EXIT_CODE = 75  # EX_TEMPFAIL
SIGNAL_INTERVAL = 0.1  # between two interruptions, while the task has not noticed one
REPORT_MARGIN = 1.0  # for hearing of the loss, and for the report
LOG_WAIT = 0.25  # for the last line, since nobody may be reading standard error
REJECTION = 'the task has lost its lease'

SignalHandler = Callable[[int, FrameType | None], object]

running: contextvars.ContextVar[TaskAttempt | None] = contextvars.ContextVar('fencerider_task', default=None)
_by_thread: dict[int, TaskAttempt] = {}


class TaskAttempt:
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
        self.terminated = False  # SystemExit is Celery's own; after the task's sys.exit, billiard 4.3 keeps the process
        self.shutting_down = False  # the task's finally blocks are over
        self.overdue = False  # the grace is over, so the task gets a second exception
        self.must_exit = False  # a second SIGTERM has come, of which a process without the library dies
        self.subprocesses = Subprocesses()
        self._ending = threading.Lock()
        self._thread = threading.get_ident()
        self._pid = os.getpid()
        self._scope = contextlib.ExitStack()
        self._exit_at_once: Callable[[int], NoReturn] = os._exit
        self._guards_exit = False

    def begin(self) -> None:
        self._scope.callback(running.reset, running.set(self))
        _by_thread[self._thread] = self
        self._scope.enter_context(_ambient.bind_job(self.job))
        if self.grace is not None:
            _handle_signal()
            _handle_termination()
            _handle_soft_time_limit()
            self.job._attempt.stops_within = self.grace + EXTRA_GRACE + REPORT_MARGIN
        self.job._watch(self.start_grace)

    def end(self) -> None:
        from celery.signals import worker_process_shutdown

        self._scope.close()
        if not self.exiting:
            self._forget()
        elif isinstance(sys.exc_info()[1], SystemExit) and self.terminated:
            worker_process_shutdown.connect(self._finish_shutdown, weak=False)  # behind the application's handlers
            self._begin_shutdown()
        elif self.job.lost or self.must_exit:
            self._shut_down()
        else:
            self._wait_for_subprocesses()  # the task has swallowed SystemExit, so its process stays
            _children.kill(self.subprocesses.suspend())
            self._forget()

    def is_stopping(self) -> bool:
        """Reports whether a further exception would cut the task's finally blocks short, or the application's handlers."""
        return self.exiting or self.in_body and self._thread in self.job._notified_threads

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
            if self.grace is not None:
                _cancel_awaited(error)
            if isinstance(error, (SystemExit, KeyboardInterrupt)):
                self.exiting = self.grace is not None
                raise
        if started:
            self.exit_if_lost()
        raise Reject(REJECTION, requeue=True)

    def exit_if_lost(self) -> None:
        if self.grace is not None and self.job.lost:
            self._shut_down()

    def guard_exit(self) -> None:
        """Puts the last act before os._exit, with which a finally block, a handler or a watchdog can end the process.

        sys.exit in a handler leads there, too. The application may have replaced that function, as tools for coverage do.
        """
        previous = os._exit
        if not self._guards_exit and previous != self._guarded_exit:
            self._guards_exit = True
            self._exit_at_once = previous
            setattr(os, '_exit', self._guarded_exit)

    def start_grace(self) -> None:
        if self.grace is not None:
            self.guard_exit()
            threading.Thread(target=self._stop, args=(self.grace,), name='fencerider-stop', daemon=True).start()

    def _shut_down(self) -> None:
        """Does what Celery does after SystemExit."""
        from celery.signals import worker_process_shutdown

        try:
            self._begin_shutdown()
            worker_process_shutdown.send(sender=None, pid=os.getpid(), exitcode=EXIT_CODE)
        finally:
            self._finish_shutdown(EXIT_CODE)

    def _begin_shutdown(self) -> None:
        """Comes between the task's finally blocks and the handlers."""
        self.exiting = True
        self.shutting_down = True
        self.guard_exit()
        self._scope.close()  # the handlers are no part of the task
        _ambient.rebind_thread(self.job)
        self._limit_subprocesses()

    def _limit_subprocesses(self) -> None:
        self.subprocesses.limit(self.grace or 0, self._is_acknowledged, lambda: self.job.lost, self._exit)

    def _is_acknowledged(self) -> bool:
        return self.job._attempt.released and not self.job.lost

    def _guarded_exit(self, status: int) -> NoReturn:
        try:
            self._finish_shutdown(status)
        finally:
            self._exit_at_once(status)

    def _finish_shutdown(self, exitcode: int, **_: object) -> None:
        """Celery would keep the process, and so the task's threads, for a second more."""
        if not self.ended and self._pid == os.getpid():  # a forked child has a copy of the run
            self._wait_for_subprocesses()
            self._exit(exitcode)

    def _wait_for_subprocesses(self) -> None:
        """Returns only if nothing forces the process to exit."""
        self.subprocesses.handlers_done.set()
        self._limit_subprocesses()
        while not self.job.lost and not self.subprocesses.limit_done.wait(POLL_INTERVAL):
            pass
        if self.job.lost or self.must_exit:
            self.job._callbacks.close()
            self._exit()

    def _forget(self) -> None:
        with self._ending:
            self.ended = True
        if os._exit == self._guarded_exit:
            setattr(os, '_exit', self._exit_at_once)
        _by_thread.pop(self._thread, None)
        self.job._end()

    def _stop(self, grace: float) -> None:
        self.subprocesses.find()
        end = time.monotonic() + grace
        while not self.ended:
            # Python misses a signal that arrives just before a call blocks.
            if not self.exiting and self._thread not in self.job._notified_threads:
                signal.pthread_kill(self._thread, signal.SIGURG)
            remaining = end - time.monotonic()
            if remaining <= 0:
                break
            time.sleep(min(remaining, SIGNAL_INTERVAL))
        if self.in_body and self.job.lost:
            self._interrupt_subprocess_wait()
        with self._ending:  # keeps the process from taking its next task
            if not self.ended:
                self._exit()

    def _interrupt_subprocess_wait(self) -> None:
        """A kill would end the task's wait, too, but other threads would then go on as if their tools had finished."""
        self.subprocesses.find()
        if self.subprocesses.any_running():
            self.overdue = True
            signal.pthread_kill(self._thread, signal.SIGURG)
            time.sleep(EXTRA_GRACE)

    def _exit(self, exitcode: int | None = None) -> NoReturn:
        """An interrupted task can leave threads, coroutines and half-read connections to the next one.

        An exit without a code is the library's own decision.
        """
        try:
            if exitcode is None:
                cause = f'has lost {self.job.lease} and will run again' if self.job.lost else 'was terminated, and gets no more time'
                _log_to_stderr(f'fencerider: a task {cause}, so its process exits\n')
            subprocesses = self.subprocesses.suspend_for_exit(spares_handlers=exitcode is not None)
            with _gil.holding_the_gil() as write:
                _children.kill(subprocesses)
                self.job._listener.forget(self.job._attempt, write)
        finally:
            self._exit_at_once(EXIT_CODE if exitcode is None else exitcode)


def attempt_of(task: Task) -> TaskAttempt | None:
    """Returns the caller's run of a task, while its body runs. The thread comes first: an event loop can keep an earlier task's context."""
    attempt = _by_thread.get(threading.get_ident()) or running.get()
    return attempt if attempt and attempt.task is task and attempt.in_body else None


def unproxied(task: Task) -> Task:
    """Celery's decorators return proxies. If an application registers one, signals get the proxy, and methods get the task."""
    from celery.local import Proxy

    while isinstance(task, Proxy):
        task = task._get_current_object()
    return task


def _log_to_stderr(line: str) -> None:
    """Writes in a thread, since a full pipe blocks."""
    with contextlib.suppress(RuntimeError):
        writer = threading.Thread(target=os.write, args=(2, line.encode()), name='fencerider-log', daemon=True)
        writer.start()
        writer.join(LOG_WAIT)


def _cancel_awaited(error: BaseException) -> None:
    """An exception from a signal ends run_until_complete, but leaves its coroutine on the loop, which a handler may run again."""
    for frame in _frames_of(error):
        if frame.f_code.co_name == 'run_until_complete':
            awaited = frame.f_locals.get('future')
            if asyncio.isfuture(awaited) and not awaited.get_loop().is_closed():
                awaited.cancel()


def _frames_of(error: BaseException | None) -> Iterator[FrameType]:
    """Includes the frames of earlier exceptions, which one in a finally block has replaced."""
    seen: set[int] = set()
    while error is not None and id(error) not in seen:
        seen.add(id(error))
        yield from (frame for frame, _ in traceback.walk_tb(error.__traceback__))
        error = error.__context__


def _stoppable_attempt() -> TaskAttempt | None:
    """Returns the run that a signal hits. A tool that the task has forked has a copy of the run, and of the signal handlers."""
    attempt = _by_thread.get(threading.get_ident())
    return attempt if attempt and attempt.grace is not None and attempt._pid == os.getpid() else None


@functools.cache
def _handle_signal() -> None:
    """SIGURG interrupts a blocked call. Neither Celery nor Python uses that signal."""
    def interrupt(*_: object) -> None:
        attempt = running.get()
        if attempt and attempt.in_body and attempt.grace is not None and (attempt.overdue or not attempt.is_stopping()):
            attempt.job.check()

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
        attempt = _stoppable_attempt()
        if not attempt:
            handler(number, frame)
        elif not attempt.is_stopping():
            raise_once(attempt, number, frame)
        elif not attempt.job.lost and not attempt.must_exit:
            attempt.must_exit = True
            attempt.start_grace()

    def raise_once(attempt: TaskAttempt, number: int, frame: FrameType | None) -> None:
        attempt.exiting = True  # before the call, since SIGURG can interrupt this handler
        try:
            handler(number, frame)
        except SystemExit:
            signal.signal(number, terminate)  # Celery's handler has restored the default, which kills the process
            attempt.terminated = True
            attempt.guard_exit()
            attempt.subprocesses.find()
            raise
        except BaseException:
            attempt.exiting = False
            raise
        attempt.exiting = False  # the handler is the application's own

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
        attempt = _stoppable_attempt()
        if not (attempt and attempt.job.lost and attempt.is_stopping()):
            handler(number, frame)

    signal.signal(SIG_SOFT_TIMEOUT, time_out)
