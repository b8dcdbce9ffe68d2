"""Tracks and kills the subprocesses of a Celery task.

Subprocesses don't send the task's lease ID, so if they outlived the task, their writes could be
accepted under a later job's lease.
"""
import _thread
import os
import threading
import time
from collections.abc import Callable

from . import _children

POLL_INTERVAL = 0.02
# Seconds for which the shutdown handlers run before the slow scan of /proc starts. At Celery's hard
# time limit, this is all the time that the handlers get.
HEAD_START = 0.1
# Seconds allowed beyond the grace period, for cleanup code that was blocked waiting for a
# subprocess.
EXTRA_GRACE = 1.0
# How many seconds a thread is blocked if it tries to start a subprocess while the process is
# exiting.
EXIT_WAIT = 10.0


class Subprocesses:
    """The descendants of this process that have started since the task began."""

    def __init__(self) -> None:
        self._began = _children.ticks()
        self._found: list[_children.Process] = []
        self._limited = False
        self._thread_has_spawned = threading.Event()
        self.handlers_done = threading.Event()
        self.limit_done = threading.Event()

    def find(self) -> None:
        """Records the task's current subprocesses. Call it before interrupting the task: an
        interrupted subprocess.run kills only its shell, and the shell's children are then
        reparented and can't be found.
        """
        self._found.extend(_children.started_since(self._began))

    def any_running(self) -> bool:
        return any(map(_children.is_running, self._found))

    def suspend(self) -> set[int]:
        """Suspends the task's subprocesses and returns their PIDs, to be passed to _children.kill.
        """
        self.find()
        return _children.suspend_with_descendants(self._found)

    def suspend_for_exit(self, spares_handlers: bool) -> set[int]:
        """Like suspend, but also blocks other threads from starting new subprocesses.

        If `spares_handlers` is true, processes started by the shutdown handlers are left running.
        They are recognized as children of the main thread, which runs the handlers. But the main
        thread also inherits the children of threads that exit, so no process is spared if another
        thread has started a process during the shutdown.
        """
        _children.before_other_threads_spawn(lambda: time.sleep(EXIT_WAIT))
        # Let any subprocess that is being started right now appear in /proc.
        time.sleep(POLL_INTERVAL)
        recent = _children.started_since(self._began)
        if spares_handlers and not self._thread_has_spawned.is_set():
            spared = _children.of_main_thread()
            recent = [process for process in recent if process.parent == os.getpid() and process.pid not in spared]
        return _children.suspend_with_descendants(self._found + recent)

    def limit(
        self,
        seconds: float,
        is_acknowledged: Callable[[], bool],
        is_lost: Callable[[], bool],
        force_exit: Callable[[], object],
    ) -> None:
        """Gives the existing subprocesses `seconds` to clean up. A background thread enforces the
        limit, regardless of what the caller does next.

        The library doesn't signal them before then, because a second signal would interrupt their
        cleanup. Once the task is acknowledged, they are suspended immediately, because the sidecar
        would no longer refuse their writes.

        Killing them is normally left until the process exits, because a thread that is waiting for
        a killed subprocess would continue as if it had finished. They are killed earlier only if
        the shutdown handlers are still running after `seconds`, since a handler may be waiting for
        a subprocess. A handler could also be stuck on a lock that a killed subprocess held, so
        `force_exit` is called if the handlers are still running after another `seconds` plus
        EXTRA_GRACE.
        """
        def may_live(limit: float) -> bool:
            return time.monotonic() < began + limit and not is_acknowledged()

        def wait_and_kill() -> None:
            try:
                while may_live(HEAD_START):
                    time.sleep(POLL_INTERVAL)
                recent = _children.started_since(self._began)
                # Exclude processes newer than this thread, because a shutdown handler may have
                # started them.
                self._found.extend(_children.older_than_this_thread(recent))
                while may_live(seconds) and self.any_running():
                    time.sleep(POLL_INTERVAL)
                if is_acknowledged():
                    _children.suspend_with_descendants(self._found)
                if self.any_running() and not self.handlers_done.wait(began + seconds - time.monotonic()) and not is_lost():
                    _children.kill(_children.suspend_with_descendants(self._found))
                    if not self.handlers_done.wait(seconds + EXTRA_GRACE):
                        force_exit()
            finally:
                self.limit_done.set()

        if self._limited:
            return
        self._limited = True
        began = time.monotonic()
        if not self.handlers_done.is_set():
            _children.before_other_threads_spawn(self._thread_has_spawned.set)
        try:
            # Use the low-level API, because threading.Thread.start blocks until the new thread is
            # running.
            _thread.start_new_thread(wait_and_kill, ())
        except RuntimeError:  # The system can't create another thread.
            _children.kill(self.suspend())
            self.limit_done.set()
