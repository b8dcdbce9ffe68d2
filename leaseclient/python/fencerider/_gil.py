"""Keeps the other threads of a process from running during its last steps.

A thread that waits for a tool would go on at the tool's kill, and any thread could write between the report and the exit.
"""
import contextlib
import os
import sys
from collections.abc import Callable, Iterator

SWITCH_INTERVAL = 1.0  # seconds for which another thread waits before it demands the GIL

Write = Callable[[int, bytes], int]


@contextlib.contextmanager
def holding_the_gil() -> Iterator[Write]:
    """Yields a replacement of os.write, which would release the GIL. The block must not wait for anything."""
    write = _write_with_gil()
    interval = sys.getswitchinterval()
    sys.setswitchinterval(SWITCH_INTERVAL)
    try:
        yield write
    finally:
        sys.setswitchinterval(interval)


def _write_with_gil() -> Write:
    try:
        import ctypes

        c_write = ctypes.PyDLL(None).write
    except (ImportError, AttributeError, OSError, TypeError):
        return os.write

    def write(descriptor: int, data: bytes) -> int:
        written: int = c_write(descriptor, data, ctypes.c_size_t(len(data)))
        if written < 0:
            raise OSError('the line cannot be written')
        return written

    return write
