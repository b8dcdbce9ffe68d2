"""Starts, pauses and stops a sidecar together with its worker."""

import json
import os
import pathlib
import select
import signal
import socket
import subprocess
import sys
import time
import urllib.error
import urllib.request
from urllib.parse import urlsplit

from report import Failure
from worker import Result

STATE = pathlib.Path(os.environ["DEMO_STATE"])
HERE = pathlib.Path(__file__).parent
TTL = 3
# PATIENCE is the timeout, in seconds, for every wait on a sidecar or a worker.
PATIENCE = 60


def free_address() -> str:
    with socket.socket() as s:
        s.bind(("127.0.0.1", 0))
        return f"127.0.0.1:{s.getsockname()[1]}"


def through(url: str, address: str) -> str:
    """Returns the URL with its host and port replaced by address, keeping the credentials."""
    parts = urlsplit(url)
    return parts._replace(netloc=f"{parts.username}:{parts.password}@{address}").geturl()


class Replica:
    """A sidecar, the worker that uses it, and a process that reads the sidecar's event socket."""

    def __init__(self, name: str, worker: str, **settings: str) -> None:
        self.name, self.dir = name, STATE / name
        self.dir.mkdir()
        couch, amqp, self.admin = free_address(), free_address(), free_address()
        self.couch_url = through(os.environ["WORKER_COUCHDB_URL"], couch)
        self.amqp_url = through(os.environ["WORKER_AMQP_URL"], amqp)
        settings.update(COUCH_LISTEN=couch, AMQP_LISTEN=amqp, ADMIN_LISTEN=self.admin, SOCKET_DIR=str(self.dir), TTL_DEFAULT=f"{TTL}s", ARRIVAL_BOUND="2s")
        self.sidecar = self.start("sidecar", ["fencerider", "run"], {f"FENCERIDER_{k}": v for k, v in settings.items()})
        self.wait_for("/livez")
        self.events = self.start("events", ["nc.openbsd", "-U", str(self.dir / "events.sock")], {})
        self.worker = self.start("worker", [sys.executable, str(HERE / worker)], {"COUCHDB_URL": self.couch_url, "AMQP_URL": self.amqp_url})

    def start(self, role: str, command: list[str], environment: dict[str, str]) -> subprocess.Popen[bytes]:
        """Starts a process, and writes its PID and start time to a file so that run.sh can stop it later."""
        with open(self.dir / f"{role}.log", "wb") as log:
            process = subprocess.Popen(command, env=os.environ | environment, bufsize=0, start_new_session=True,
                                       stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=log)
        start = pathlib.Path(f"/proc/{process.pid}/stat").read_text().split()[21]
        (self.dir / f"{role}.pid").write_text(f"{process.pid} {start}\n")
        return process

    def failure(self, role: str, what: str) -> Failure:
        last = (self.dir / f"{role}.log").read_text().splitlines()[-1:]
        return Failure(": ".join([f"{self.name}'s {role} process {what}", *last]))

    def probe(self, path: str) -> tuple[bool, str]:
        """Requests a health endpoint of the sidecar. Returns whether the check passed, and the response body or error."""
        try:
            with urllib.request.urlopen(f"http://{self.admin}{path}", timeout=5) as answer:
                return True, answer.read().decode()
        except urllib.error.HTTPError as error:
            return False, error.read().decode()
        except OSError as error:
            return False, str(error)

    def wait_for(self, path: str) -> None:
        limit = time.monotonic() + PATIENCE
        while not self.probe(path)[0]:
            if time.monotonic() > limit or self.sidecar.poll() is not None:
                raise self.failure("sidecar", f"exited or timed out before its {path} check passed")
            time.sleep(0.1)

    def read(self, role: str, process: subprocess.Popen[bytes]) -> bytes:
        """Returns the next line that a process prints."""
        assert process.stdout
        if select.select([process.stdout], [], [], PATIENCE)[0] and (line := process.stdout.readline()):
            return line
        raise self.failure(role, f"exited, or printed nothing for {PATIENCE} s")

    def next_job(self) -> str:
        """Waits for the queue worker to start its next job, and returns the job's name."""
        return self.read("worker", self.worker).decode().strip()

    def do(self, line: str) -> Result:
        """Sends a line to the worker's standard input, and returns the result of the write that the line triggers."""
        assert self.worker.stdin
        self.worker.stdin.write(f"{line}\n".encode())
        return Result(*json.loads(self.read("worker", self.worker)))

    def event(self, name: str) -> dict[str, object]:
        """Returns the sidecar's next event with the given name, skipping other events."""
        while True:
            event: dict[str, object] = json.loads(self.read("events", self.events))
            if event["event"] == name:
                return event

    def pause(self) -> None:
        for process in self.sidecar, self.worker:
            process.send_signal(signal.SIGSTOP)

    def wake(self) -> None:
        for process in self.sidecar, self.worker:
            process.send_signal(signal.SIGCONT)

    def stop_worker(self) -> None:
        for process in self.worker, self.events:
            process.terminate()
            process.wait(PATIENCE)

    def stop(self) -> None:
        self.stop_worker()
        self.sidecar.terminate()
        self.sidecar.wait(PATIENCE)
