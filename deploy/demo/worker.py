"""An ordinary worker that doesn't know about leases. It writes documents with curl and publishes
messages with pika.

Each line of standard input is a job: "write ID TEXT" or "publish TEXT". The worker prints the result
of each job as one line of JSON.
"""

import json
import os
import subprocess
import sys
from typing import NamedTuple

import pika
from pika.adapters.blocking_connection import BlockingChannel


class Result(NamedTuple):
    """The outcome of a write or a publish."""

    ok: bool
    reason: str = ""


def curl(method: str, url: str, body: dict[str, object] | None = None) -> tuple[int, dict[str, object]]:
    """Sends an HTTP request with curl, and returns the status code and the decoded JSON body."""
    command = ["curl", "-s", "-S", "--max-time", "60", "-X", method, "-w", "\n%{http_code}", url]
    if body is not None:
        command += ["-H", "Content-Type: application/json", "-d", json.dumps(body)]
    done = subprocess.run(command, capture_output=True, text=True)
    if done.returncode:
        raise ConnectionError(done.stderr.strip())
    answer, _, status = done.stdout.rpartition("\n")
    return int(status), json.loads(answer)


def write(doc_id: str, text: str) -> Result:
    """Updates a document with the usual CouchDB read-modify-write."""
    url = f"{os.environ['COUCHDB_URL']}/demo/{doc_id}"
    status, doc = curl("GET", url)
    status, answer = curl("PUT", url, {**(doc if status == 200 else {}), "order_id": doc_id, "text": text})
    return Result(True) if status == 201 else Result(False, f"{status} {answer.get('reason')}")


class Publisher:
    """Publishes messages over one long-lived connection, reconnecting after an error."""

    channel: BlockingChannel | None = None

    def publish(self, text: str) -> Result:
        try:
            if self.channel is None:
                self.channel = pika.BlockingConnection(pika.URLParameters(os.environ["AMQP_URL"])).channel()
                self.channel.confirm_delivery()
            self.channel.basic_publish("", "results", text.encode())
            return Result(True)
        except pika.exceptions.NackError as error:
            return Result(False, error.messages[0].method.reply_text if error.messages else "")
        except pika.exceptions.AMQPError as error:
            self.channel = None
            return Result(False, str(error) or type(error).__name__)


def main() -> None:
    publisher = Publisher()
    for line in sys.stdin:
        verb, _, rest = line.strip().partition(" ")
        print(json.dumps(write(*rest.split(" ", 1)) if verb == "write" else publisher.publish(rest)), flush=True)


if __name__ == "__main__":
    main()
