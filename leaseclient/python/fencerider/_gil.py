"""Prevents other threads from running just before the process exits, by holding the GIL.

Otherwise, a thread that is waiting for a subprocess would resume when that subprocess is killed.
Any thread could also write after the library has reported the attempt as stopped.
"""
import contextlib
import os
import sys
from collections.abc import Callable, Iterator

# How many seconds another thread waits before it forces the current thread to release the GIL.
SWITCH_INTERVAL = 1.0

Write = Callable[[int, bytes], int]


@contextlib.contextmanager
def holding_the_gil() -> Iterator[Write]:
    """Holds the GIL for the duration of a `with` block, which must not make any blocking call.

    Yields a function to use instead of os.write, because os.write releases the GIL.
    """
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
            raise OSError('cannot write to the event socket of the sidecar')
        return written

    return write
