"""Tracks one attempt of a Celery task, and stops it if it loses its lease or is terminated.

The sidecar refuses a stale attempt's writes, and delays the job's next attempt, until the library
reports that the stale attempt has stopped. However the process exits, that report is sent only
after the task's subprocesses have been killed. It is therefore safe for the earlier steps to take
some time:

1. Exactly one exception is raised in the task: LeaseLost or SystemExit. A broken broker connection
   triggers both, in which case the second is suppressed.
2. The task's finally blocks run.
3. The application's worker_process_shutdown handlers run, without a lease ID. Meanwhile, the task's
   subprocesses may keep running for the grace period. They are suspended as soon as the task is
   acknowledged, because the sidecar no longer refuses their writes after that. Celery acknowledges
   a revoked task immediately.
4. The shutdown finishes. If the lease is still held, the subprocesses get the rest of the grace
   period to exit. Then they are killed, a stale attempt is reported as stopped, and the process
   exits. No thread can start a subprocess between the last scan and the kill, and no other thread
   runs between the kill and the exit.

Losing the lease, or a second SIGTERM, starts a single grace period that covers all four steps. If a
stale task and one of its subprocesses are still running after that, LeaseLost is raised again and
the task gets EXTRA_GRACE more seconds. task_postrun handlers run after SystemExit, but not after
LeaseLost.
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
# Seconds between signals to a task that hasn't yet noticed that it lost its lease.
SIGNAL_INTERVAL = 0.1
# Seconds added to the stop deadline, to allow for receiving the lease_lost event and reporting the
# task as stopped.
REPORT_MARGIN = 1.0
# How many seconds to wait for the final log line to be written. The wait is limited because stderr
# may be a full pipe that nobody reads.
LOG_WAIT = 0.25
REJECTION = 'the task has lost its lease'

SignalHandler = Callable[[int, FrameType | None], object]

running: contextvars.ContextVar[TaskAttempt | None] = contextvars.ContextVar('fencerider_task', default=None)
_by_thread: dict[int, TaskAttempt] = {}


class TaskAttempt:
    """One attempt of a Celery task. It covers the task's body, and the result and linked tasks that
    Celery publishes afterwards.

    The body is everything that Celery calls to execute the task: the task's function, and any
    `__call__` methods of its classes. If `grace` is None, the attempt is never stopped forcibly.
    """

    def __init__(self, job: Job, task: Task, grace: float | None) -> None:
        self.job, self.task, self.request, self.grace = job, unproxied(task), task.request, grace
        self.in_body = False
        # True while the task's `run` method is executing inside a base class's `__call__`.
        self.in_function = False
        # True once a LeaseLost that is also a Reject has been raised to the task's base class.
        self.rejected = False
        self.ended = False
        # True once the process has started to exit.
        self.exiting = False
        # True if SystemExit came from Celery's SIGTERM handler. If the task calls sys.exit itself,
        # billiard 4.3 keeps the process alive.
        self.terminated = False
        # True once the task's finally blocks have finished and the process is shutting down.
        self.shutting_down = False
        # True once the grace period has expired, which allows LeaseLost to be raised in the task a
        # second time.
        self.overdue = False
        # True after a second SIGTERM. Without this library, that signal would have killed the
        # process, so the process must exit.
        self.must_exit = False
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
            # Connecting this late makes _finish_shutdown run after the application's own handlers.
            worker_process_shutdown.connect(self._finish_shutdown, weak=False)
            self._begin_shutdown()
        elif self.job.lost or self.must_exit:
            self._shut_down()
        else:
            # The task swallowed SystemExit, so the process keeps running. Clean up only its
            # subprocesses.
            self._wait_for_subprocesses()
            _children.kill(self.subprocesses.suspend())
            self._forget()

    def is_stopping(self) -> bool:
        """Reports whether the task is already being stopped. Raising another exception would then
        interrupt its finally blocks or the application's shutdown handlers.
        """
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
        """Replaces os._exit with a wrapper that first kills the task's subprocesses and reports a
        stale attempt as stopped.

        A finally block, a shutdown handler or a watchdog may call os._exit, and sys.exit in a
        shutdown handler leads to it too. The wrapper calls the previous os._exit, because the
        application may have replaced it as well, as coverage tools do.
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
        """Runs the worker_process_shutdown handlers and exits the process, as Celery does after
        SystemExit.
        """
        from celery.signals import worker_process_shutdown

        try:
            self._begin_shutdown()
            worker_process_shutdown.send(sender=None, pid=os.getpid(), exitcode=EXIT_CODE)
        finally:
            self._finish_shutdown(EXIT_CODE)

    def _begin_shutdown(self) -> None:
        """Starts the shutdown of the process. It is called after the task's finally blocks and
        before the worker_process_shutdown handlers.
        """
        self.exiting = True
        self.shutting_down = True
        self.guard_exit()
        # The shutdown handlers aren't part of the task, so they must not send its lease ID.
        self._scope.close()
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
        """Waits for the task's subprocesses, kills any that remain, and exits the process.

        Leaving the exit to Celery would keep the process, and the task's threads, alive for another
        second.
        """
        # Check the PID, because a child that the task has forked inherits a copy of this object.
        if not self.ended and self._pid == os.getpid():
            self._wait_for_subprocesses()
            self._exit(exitcode)

    def _wait_for_subprocesses(self) -> None:
        """Waits until the task's subprocesses have exited or their grace period is over. If the
        lease is lost or a second SIGTERM has arrived, it exits the process instead of returning.
        """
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
            # Send the signal repeatedly, because Python misses a signal that arrives just before a
            # blocking call.
            if not self.exiting and self._thread not in self.job._notified_threads:
                signal.pthread_kill(self._thread, signal.SIGURG)
            remaining = end - time.monotonic()
            if remaining <= 0:
                break
            time.sleep(min(remaining, SIGNAL_INTERVAL))
        if self.in_body and self.job.lost:
            self._interrupt_subprocess_wait()
        # Holding the lock until the exit prevents the process from starting its next task.
        with self._ending:
            if not self.ended:
                self._exit()

    def _interrupt_subprocess_wait(self) -> None:
        """Raises LeaseLost in the task a second time if one of its subprocesses is still running,
        because the task's cleanup may be waiting for that subprocess.

        Killing the subprocess would also end the wait, but other threads would then continue as if
        their subprocesses had finished.
        """
        self.subprocesses.find()
        if self.subprocesses.any_running():
            self.overdue = True
            signal.pthread_kill(self._thread, signal.SIGURG)
            time.sleep(EXTRA_GRACE)

    def _exit(self, exitcode: int | None = None) -> NoReturn:
        """Kills the task's subprocesses, reports a stale attempt as stopped, and exits the process.

        The process isn't reused, because an interrupted task can leave behind threads, coroutines
        and half-read connections. `exitcode` is None if the library itself has decided to exit.
        """
        try:
            if exitcode is None:
                cause = (
                    f'has lost its lease ({self.job.lease}) and will be requeued' if self.job.lost
                    else 'was terminated and its grace period is over')
                _log_to_stderr(f'fencerider: a task {cause}, so its process exits\n')
            subprocesses = self.subprocesses.suspend_for_exit(spares_handlers=exitcode is not None)
            with _gil.holding_the_gil() as write:
                _children.kill(subprocesses)
                self.job._listener.forget(self.job._attempt, write)
        finally:
            self._exit_at_once(EXIT_CODE if exitcode is None else exitcode)


def attempt_of(task: Task) -> TaskAttempt | None:
    """Returns the caller's attempt of `task` if the task's body is executing, and None otherwise.

    It looks up the thread before the context variable, because an event loop may still hold an
    earlier task's context.
    """
    attempt = _by_thread.get(threading.get_ident()) or running.get()
    return attempt if attempt and attempt.task is task and attempt.in_body else None


def unproxied(task: Task) -> Task:
    """Returns the real task behind a proxy returned by Celery's decorators.

    If an application registers such a proxy, signal handlers receive the proxy while methods
    receive the real task, so tasks must be unwrapped before they are compared.
    """
    from celery.local import Proxy

    while isinstance(task, Proxy):
        task = task._get_current_object()
    return task


def _log_to_stderr(line: str) -> None:
    """Writes a line to stderr from a separate thread, so that a full pipe can't block the exit."""
    with contextlib.suppress(RuntimeError):
        writer = threading.Thread(target=os.write, args=(2, line.encode()), name='fencerider-log', daemon=True)
        writer.start()
        writer.join(LOG_WAIT)


def _cancel_awaited(error: BaseException) -> None:
    """Cancels the future that run_until_complete was waiting for when `error` interrupted it.

    An exception raised by a signal handler exits run_until_complete, but leaves the coroutine
    scheduled. The coroutine would resume if a shutdown handler ran the event loop again.
    """
    for frame in _frames_of(error):
        if frame.f_code.co_name == 'run_until_complete':
            awaited = frame.f_locals.get('future')
            if asyncio.isfuture(awaited) and not awaited.get_loop().is_closed():
                awaited.cancel()


def _frames_of(error: BaseException | None) -> Iterator[FrameType]:
    """Yields the traceback frames of `error` and of its __context__ chain, because an exception in
    a finally block may have replaced the original exception.
    """
    seen: set[int] = set()
    while error is not None and id(error) not in seen:
        seen.add(id(error))
        yield from (frame for frame, _ in traceback.walk_tb(error.__traceback__))
        error = error.__context__


def _stoppable_attempt() -> TaskAttempt | None:
    """Returns the current thread's attempt if signals are allowed to stop it, and None otherwise.

    It returns None in a child that the task has forked, which inherits both the attempt and the
    signal handlers.
    """
    attempt = _by_thread.get(threading.get_ident())
    return attempt if attempt and attempt.grace is not None and attempt._pid == os.getpid() else None


@functools.cache
def _handle_signal() -> None:
    """Installs a SIGURG handler that raises LeaseLost in a stale task, even during a blocking call.
    SIGURG was chosen because neither Celery nor Python uses it.
    """
    def interrupt(*_: object) -> None:
        attempt = running.get()
        if attempt and attempt.in_body and attempt.grace is not None and (attempt.overdue or not attempt.is_stopping()):
            attempt.job.check()

    signal.signal(signal.SIGURG, interrupt)


@functools.cache
def _handle_termination() -> None:
    """Wraps Celery's SIGTERM handler, so that it doesn't raise SystemExit in a task that is already
    being stopped.
    """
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
        # Set this before calling Celery's handler, because SIGURG can interrupt that handler.
        attempt.exiting = True
        try:
            handler(number, frame)
        except SystemExit:
            # Reinstall this wrapper. Celery's handler has reset SIGTERM to the default action, so a
            # second SIGTERM would kill the process immediately.
            signal.signal(number, terminate)
            attempt.terminated = True
            attempt.guard_exit()
            attempt.subprocesses.find()
            raise
        except BaseException:
            attempt.exiting = False
            raise
        # No SystemExit was raised, so the handler must be the application's own, and the process
        # isn't exiting.
        attempt.exiting = False

    signal.signal(TERM_SIGNAL, terminate)


@functools.cache
def _handle_soft_time_limit() -> None:
    """Suppresses SoftTimeLimitExceeded in a task that has lost its lease and is already being
    stopped. The grace period already limits how long that task can run.
    """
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
