"""Plays a generated scene in a task of celery_endings.py: one kind of work, one finally block, and one handler.

The work writes ten documents a second, and names no lease. It also obeys the test, as writer.py does.
As a program, this file is a tool:

    scenes.py PORT         does the work
    scenes.py first PORT   does the work, and ends soon after the task's wait for it
    scenes.py next PID     is the tool that follows it, in a thread of that process
    scenes.py STEP         is the process that a step starts
"""
from __future__ import annotations

import asyncio
import contextlib
import contextvars
import fcntl
import json
import multiprocessing.pool
import os
import select
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from http.client import HTTPException
from pathlib import Path
from types import FrameType
from typing import ClassVar

import fencerider

from steps import QUEUE, Director, put, result

# The times are in seconds. The library's grace is 5.
WRITE_PAUSE = 0.1
SLOW = 3  # a slow step
LATE = 2  # a write so long after the handler's start is late
WORK_LEFT = 10  # after the task's wait for it has ended, so that no wait is endless without the library
FIRST_LEFT = 1  # the same for the first of two tools, which so ends within the grace

PROGRAM = f'{sys.executable} scenes.py'
STOP_MARK = Path(QUEUE + '.stop')
HANDLER_MARK = Path(QUEUE + '.handler')
WORK_LOCK = Path(QUEUE + '.lock')


def age(mark: Path) -> float:
    return time.time() - mark.stat().st_mtime if mark.exists() else 0


def write(author: str) -> str:
    """Names no lease, since the library does not follow an empty context."""
    try:
        return str(contextvars.Context().run(put, json.dumps({'target': 'a', 'by': author}), {}))
    except (OSError, HTTPException):
        return 'unreachable'


def work_steps(port: str, left: float = WORK_LEFT) -> Iterator[None]:
    """Yields after each write."""
    director = Director({'director': port}, {})
    with director.socket, director.lines, WORK_LOCK.open('w') as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        while age(STOP_MARK) < left:
            is_asked = select.select([director.socket], [], [], 0)[0]
            if is_asked and director.next()[:1] != ['write']:
                return
            status = write('late work' if age(HANDLER_MARK) > LATE else 'work')
            if is_asked:
                director.say(status)
            yield


def work(port: str, left: float = WORK_LEFT) -> None:
    for _ in work_steps(port, left):
        time.sleep(WRITE_PAUSE)


def work_as_next_tool(parent: int) -> None:
    while STOP_MARK.exists() and age(STOP_MARK) < WORK_LEFT:
        write('next tool' if os.getppid() == parent else 'tool behind its process')
        time.sleep(WRITE_PAUSE)


async def work_in_coroutine(port: str) -> None:
    for _ in work_steps(port):
        await asyncio.sleep(WRITE_PAUSE)


@contextlib.contextmanager
def soft_limit_only_in_waits() -> Iterator[None]:
    """An event loop swallows an exception between two steps of a coroutine, and never resumes that coroutine."""
    installed = signal.getsignal(signal.SIGUSR1)
    assert callable(installed)
    handler: Callable[[int, FrameType | None], object] = installed

    def time_out(number: int, frame: FrameType | None) -> None:
        if frame and frame.f_globals['__name__'] == 'selectors':
            handler(number, frame)
        else:
            threading.Timer(WRITE_PAUSE / 10, os.kill, (os.getpid(), number)).start()

    signal.signal(signal.SIGUSR1, time_out)
    try:
        yield
    finally:
        signal.signal(signal.SIGUSR1, installed)


def run_and_go_on(tool: str) -> None:
    """Takes a killed tool for a finished one."""
    if subprocess.call(tool, shell=True):
        time.sleep(LATE)
        write('thread behind its tool')


def run_tools_in_a_row(port: str) -> None:
    subprocess.call([*PROGRAM.split(), 'first', port])
    subprocess.call([*PROGRAM.split(), 'next', str(os.getpid())])


def start_pool() -> multiprocessing.pool.Pool:
    """One of its two processes stays idle, and so holds a lock that Pool.terminate needs."""
    getattr(multiprocessing.current_process(), '_config')['daemon'] = False  # a daemon may have no children
    return multiprocessing.Pool(2, initializer=exit_behind, initargs=(os.getpid(),))


def exit_behind(parent: int) -> None:
    """Nothing else ends an idle process of a pool whose owner was killed."""
    def wait_and_exit() -> None:
        poll(lambda: os.getppid() != parent)
        time.sleep(WORK_LEFT)
        os._exit(0)

    threading.Thread(target=wait_and_exit, daemon=True).start()


def fill_standard_error(job: fencerider.Job) -> None:
    """Plays a collector of logs that has stalled. It recovers unless the job is lost, since Celery's own lines would wait for ever."""
    def read() -> None:
        time.sleep(SLOW)
        while not job.lost and os.read(reader, 1 << 16):
            pass

    reader, writer = os.pipe()
    os.write(writer, bytes(fcntl.fcntl(writer, fcntl.F_GETPIPE_SZ)))
    os.dup2(writer, 2)
    threading.Thread(target=read, daemon=True).start()


def poll(is_done: Callable[[], bool]) -> None:
    while not is_done():
        time.sleep(WRITE_PAUSE)


def run_again(headers: Mapping[str, object]) -> None:
    """Holds the retry's lease for several writes of the first run's work."""
    put(result('a', headers), {})
    time.sleep(5 * WRITE_PAUSE)


class Scene:
    """The task's side of a scene. The step `pause` waits for the test before it begins."""

    playing: ClassVar[Scene | None] = None

    def __init__(self, director: Director, port: str, converter: subprocess.Popen[str], in_finally: str, in_handler: str, pause: str) -> None:
        self.director = director
        self.port = port
        self.converter = converter
        self.in_finally = in_finally
        self.in_handler = in_handler
        self.pause = pause
        self.executor = ThreadPoolExecutor()
        self.loop = asyncio.new_event_loop()
        self.pool: multiprocessing.pool.Pool | None = None
        self.job = fencerider.current()

    def play(self, kind: str) -> None:
        Scene.playing = self
        try:
            self.do_work(kind)
        finally:
            self.clean_up('finally', self.in_finally)

    def handle_shutdown(self) -> None:
        self.converter.kill()
        self.begin_step('handler')
        HANDLER_MARK.touch()
        self.clean_up('handler', self.in_handler)

    def do_work(self, kind: str) -> None:
        tool = f'{PROGRAM} {self.port} && true'
        with contextlib.ExitStack() as block:
            # Each wait polls, since Python misses a signal that arrives just before a call blocks.
            try:
                match kind:
                    case 'tool':
                        subprocess.run(tool, shell=True, timeout=3600)
                    case 'tool-under-with':
                        block.enter_context(subprocess.Popen(tool, shell=True)).wait(3600)
                    case 'tool-on-executor':
                        poll(self.executor.submit(run_and_go_on, tool).done)
                    case 'tools-in-a-row':
                        poll(self.executor.submit(run_tools_in_a_row, self.port).done)
                    case 'pool':
                        self.pool = start_pool()
                        poll(self.pool.apply_async(work, (self.port,)).ready)
                    case 'executor':
                        poll(self.executor.submit(work, self.port).done)
                    case 'converter':
                        print(self.port, file=self.converter.stdin, flush=True)
                        self.converter.wait(3600)
                    case 'coroutine':
                        block.enter_context(soft_limit_only_in_waits())
                        self.loop.run_until_complete(work_in_coroutine(self.port))
                    case _:
                        raise ValueError(kind)
            finally:
                STOP_MARK.touch()
                signal.pthread_sigmask(signal.SIG_UNBLOCK, [signal.SIGURG])
                self.begin_step('finally')

    def begin_step(self, step: str) -> None:
        if step == self.pause:
            self.director.say(step)
            self.director.next()

    def clean_up(self, step: str, habit: str) -> None:
        match habit:
            case 'none':
                pass
            case 'slow':
                time.sleep(SLOW)
            case 'waiting':
                self.wait_for_work()
            case 'looping':
                self.loop.run_until_complete(asyncio.sleep(SLOW))
            case 'exiting':
                sys.exit(3)
            case 'exiting-at-once':
                os._exit(3)
            case 'raising':
                raise RuntimeError('the clean-up fails')
            case 'starting':
                subprocess.Popen(f'{PROGRAM} {step}', shell=True)
            case 'filling-the-log':
                fill_standard_error(self.job)
            case _:
                raise ValueError(habit)

    def wait_for_work(self) -> None:
        if pending := asyncio.all_tasks(self.loop):
            self.loop.run_until_complete(asyncio.wait(pending))
            return
        if self.pool:
            time.sleep(LATE / 4)  # the library suspends the tools of a revoked task meanwhile
            self.pool.terminate()
            self.pool.join()
        self.executor.shutdown()
        with WORK_LOCK.open('w') as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)


if __name__ == '__main__':
    match sys.argv[1:]:
        case ['first', port]:
            work(port, FIRST_LEFT)
        case ['next', parent]:
            work_as_next_tool(int(parent))
        case [port] if port.isdecimal():
            work(port)
        case [step]:
            for _ in range(int(SLOW / WRITE_PAUSE)):
                write('process of the ' + step)
                time.sleep(WRITE_PAUSE)
