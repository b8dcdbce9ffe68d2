"""What the workers in Python share. harness.Library describes jobs and commands."""
import contextlib
import json
import os
import signal
import socket
from base64 import b64encode
from collections.abc import Mapping
from http.client import HTTPConnection
from typing import TypedDict
from urllib.parse import urlsplit

import pika

QUEUE, PLAIN = os.environ['WORKER_QUEUE'], bool(os.environ.get('WORKER_PLAIN'))
COUCH = urlsplit(os.environ['COUCHDB_URL'])
LOGIN = 'Basic ' + b64encode(f'{COUCH.username}:{COUCH.password}'.encode()).decode()

if os.environ.get('WORKER_STAYS'):
    signal.signal(signal.SIGTERM, signal.SIG_IGN)


class Body(TypedDict, total=False):
    target: str
    own: str
    director: str


class Director:
    def __init__(self, body: Body, headers: Mapping[str, object]) -> None:
        self.socket = socket.create_connection(('127.0.0.1', int(body['director'])))
        self.lines = self.socket.makefile()
        self.say(f'{os.getpid()} {token(headers)}')

    def say(self, line: str) -> None:
        self.socket.sendall(line.encode() + b'\n')

    def next(self) -> list[str]:
        return self.lines.readline().split()


def token(headers: Mapping[str, object]) -> str:
    return str(headers.get('x-fencerider-job-token', 0))


def result(target: str, headers: Mapping[str, object]) -> str:
    return json.dumps({'target': target, 'by': token(headers)})


def put(document: str, named: dict[str, str]) -> int:
    with contextlib.closing(HTTPConnection(COUCH.hostname or '', COUCH.port)) as couch:
        headers = {'Authorization': LOGIN, 'Content-Type': 'application/json', **named}
        couch.request('POST', '/' + os.environ['WORKER_DATABASE'], document, headers)
        return couch.getresponse().status


def connect() -> pika.BlockingConnection:
    return pika.BlockingConnection(pika.URLParameters(os.environ['AMQP_URL']))


def write(document: str, http: dict[str, str], amqp: dict[str, str]) -> str:
    with connect() as connection, contextlib.suppress(pika.exceptions.NackError):
        channel = connection.channel()
        channel.confirm_delivery()
        channel.basic_publish('', QUEUE, document, pika.BasicProperties(headers=amqp))
    return str(put(document, http))
