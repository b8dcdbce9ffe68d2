"""The tools of a task: the processes that it has started. They name no lease, so they could write under a later one."""
import _thread
import os
import threading
import time
from collections.abc import Callable

from . import _children

POLL_INTERVAL = 0.02
HEAD_START = 0.1  # of the handlers before a search of /proc, since Celery's hard time limit leaves them no more
EXTRA_GRACE = 1.0  # after the grace, for a clean-up that has waited for a tool
EXIT_WAIT = 10.0  # of a thread that would start a tool during the exit


class Subprocesses:
    """Has the processes that have started since the task began."""

    def __init__(self) -> None:
        self._began = _children.ticks()
        self._found: list[_children.Process] = []
        self._limited = False
        self._thread_has_spawned = threading.Event()
        self.handlers_done = threading.Event()
        self.limit_done = threading.Event()

    def find(self) -> None:
        """An interrupted subprocess.run kills only its shell, whose children then have another parent. So look before that."""
        self._found.extend(_children.started_since(self._began))

    def any_running(self) -> bool:
        return any(map(_children.is_running, self._found))

    def suspend(self) -> set[int]:
        """Returns the ids for _children.kill."""
        self.find()
        return _children.suspend_with_descendants(self._found)

    def suspend_for_exit(self, spares_handlers: bool) -> set[int]:
        """Is like suspend, but keeps the other threads from starting a further tool.

        The main thread runs the handlers, and inherits the tool of a thread that ends. In doubt, no process is spared.
        """
        _children.before_other_threads_spawn(lambda: time.sleep(EXIT_WAIT))
        time.sleep(POLL_INTERVAL)  # for a start that is under way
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
        """Lets the present tools clean up for a time, whatever the caller does next.

        They get no earlier signal, since a second one would cut their clean-up short. The tools of an acknowledged task are
        suspended at once, since nothing refuses their writes. Their kill is left to the exit: a thread that waits for a killed
        tool would go on as if the tool had finished. Only handlers that outlast the time get an earlier kill, since they may
        wait for a tool. They may also wait for a lock that it has held, so `leave` ends them if they outlast the time again.
        """
        def may_live(limit: float) -> bool:
            return time.monotonic() < began + limit and not is_acknowledged()

        def wait_and_kill() -> None:
            try:
                while may_live(HEAD_START):
                    time.sleep(POLL_INTERVAL)
                recent = _children.started_since(self._began)
                self._found.extend(_children.older_than_this_thread(recent))  # not the process of a handler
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
            _thread.start_new_thread(wait_and_kill, ())  # Thread.start would wait for the thread
        except RuntimeError:  # the machine has no room for a thread
            _children.kill(self.suspend())
            self.limit_done.set()
