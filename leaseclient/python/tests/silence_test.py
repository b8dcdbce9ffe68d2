"""When does a silent sidecar cost a job its lease? The test decides how each wait of the listener ends."""
import json
import os
import queue
import unittest
from unittest import mock

import fencerider

PATIENCE = 60
SILENCE = b'?'
os.environ['FENCERIDER_EVENTS_SOCKET'] = 'events.sock'
answers: queue.Queue[bytes] = queue.Queue()
waiting: queue.Queue[None] = queue.Queue()


def receive(_: int) -> bytes:
    waiting.put(None)
    answer = answers.get()
    if answer is SILENCE:
        raise TimeoutError
    return answer


def answer(*waits: bytes) -> None:
    for wait in waits:
        answers.put(wait)
        waiting.get(timeout=PATIENCE)


def say(event: str, **fields: object) -> None:
    answer(json.dumps({'event': event, **fields}).encode() + b'\n')


def be_silent(seconds: int) -> None:
    answer(*[SILENCE] * seconds)


def headers(lease: str) -> dict[str, str]:
    return {'x-fencerider-job-lease': lease}


class Silence(unittest.TestCase):
    def setUp(self) -> None:
        say('snapshot', leases=[{'lease_id': 'short', 'ttl_ms': 9500}, {'lease_id': 'long', 'ttl_ms': 30_000}])

    def test_each_job_is_lost_when_its_lease_must_have_expired(self) -> None:
        with fencerider.Job(headers('short')) as short, fencerider.Job('long') as long, fencerider.Job(headers('unheard')) as unheard:
            for job, seconds in (short, 16), (long, 20), (unheard, 270):
                be_silent(seconds - 1)
                self.assertFalse(job.lost)
                be_silent(1)
                self.assertEqual(job.reason, 'sidecar_silent')

    def test_a_heartbeat_ends_the_silence(self) -> None:
        with fencerider.Job(headers('short')) as job:
            be_silent(15)
            say('heartbeat')
            be_silent(15)
            self.assertFalse(job.lost)

    def test_a_pause_of_the_worker_is_no_silence(self) -> None:
        with fencerider.Job(headers('short')) as job, mock.patch('time.monotonic', lambda: 1e9), mock.patch('time.time', lambda: 1e10):
            be_silent(1)
            self.assertFalse(job.lost)

    def test_a_job_begins_only_after_the_silence(self) -> None:
        be_silent(16)
        self.assertRaises(fencerider.LeaseLost, fencerider.Job(headers('short')).__enter__)
        say('heartbeat')
        with fencerider.Job(headers('short')) as job:
            self.assertFalse(job.lost)

    def test_an_acknowledged_job_goes_on(self) -> None:
        with fencerider.Job(headers('short')) as job:
            say('lease_released', lease={'lease_id': 'short'})
            be_silent(400)
            self.assertFalse(job.lost)


with mock.patch('socket.socket') as sockets, open(os.devnull, 'wb') as nowhere:
    stream = sockets.return_value.__enter__.return_value
    stream.recv, stream.fileno = receive, nowhere.fileno
    answers.put(b'{"event":"snapshot"}\n')
    with fencerider.Job(headers('first')):  # starts the listener
        for _ in range(2):
            waiting.get(timeout=PATIENCE)
    unittest.main()
