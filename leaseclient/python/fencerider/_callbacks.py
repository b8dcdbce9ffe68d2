"""Runs the callbacks registered with Job.on_lost when a job loses its lease."""
from __future__ import annotations

import logging
import threading
import time
from collections.abc import Callable

# How many seconds the exit of a `with` block waits for on_lost callbacks that are still running.
CALLBACK_WAIT = 5.0

log = logging.getLogger('fencerider')


class Callback:
    """A function registered with Job.on_lost. When used as a context manager, it is unregistered at
    the end of the `with` block.
    """

    def __init__(self, owner: Callbacks, function: Callable[[], object]) -> None:
        self._owner, self._function = owner, function
        self._thread: threading.Thread | None = None

    def __enter__(self) -> None:
        pass

    def __exit__(self, *_: object) -> None:
        self._owner.remove([self])

    def _start(self) -> None:
        """Runs the callback once, in a new thread, because the job's thread may be blocked and the
        event listener's thread must never block.
        """
        if not self._thread:
            thread = threading.Thread(target=self._call, name='fencerider-callback', daemon=True)
            try:
                thread.start()
                self._thread = thread
            except RuntimeError:
                log.exception('fencerider cannot start a thread for a job.on_lost callback')

    def _call(self) -> None:
        try:
            self._function()
        except BaseException:
            log.exception('a job.on_lost callback raised an exception')


class Callbacks:
    """The on_lost callbacks of one job."""

    def __init__(self, is_lost: Callable[[], bool]) -> None:
        self._is_lost = is_lost
        self._lock = threading.Lock()
        self._all: list[Callback] = []
        self._closed = False

    def add(self, function: Callable[[], object]) -> Callback:
        callback = Callback(self, function)
        with self._lock:
            if not self._closed:
                self._all.append(callback)
        self.start_if_lost()
        return callback

    def start_if_lost(self) -> None:
        with self._lock:
            if self._is_lost():
                for callback in self._all:
                    callback._start()

    def remove(self, callbacks: list[Callback]) -> None:
        """Unregisters callbacks, and waits up to CALLBACK_WAIT seconds for any that are running, so
        that they don't interfere with the worker's next job.
        """
        # The job's thread may notice the lost lease before the listener's thread has started the
        # callbacks.
        self.start_if_lost()
        with self._lock:
            self._all = [callback for callback in self._all if callback not in callbacks]
        end = time.monotonic() + CALLBACK_WAIT
        for thread in [callback._thread for callback in callbacks]:
            if thread and thread is not threading.current_thread():
                thread.join(max(0, end - time.monotonic()))
                if thread.is_alive():
                    log.warning('a job.on_lost callback is still running after %g s; continuing without waiting for it', CALLBACK_WAIT)

    def open(self) -> None:
        self._closed = False

    def close(self) -> None:
        with self._lock:
            self._closed, callbacks = True, list(self._all)
        self.remove(callbacks)
