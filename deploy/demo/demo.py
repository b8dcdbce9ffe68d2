"""Demonstrates on real servers that a worker's late writes are refused after it has lost its lease.
Each claim is checked against what CouchDB and RabbitMQ have stored. Exits with status 1 if a check fails.
"""

import json
import os
import shlex
import sys
import time

import pika
from pika.adapters.blocking_connection import BlockingChannel

from replica import HERE, TTL, Replica
from report import Failure, claim, failures, say, step, tell
from worker import curl

COUCH, AMQP = os.environ["WORKER_COUCHDB_URL"], os.environ["FENCERIDER_TEST_AMQP_URL"]


def stored(doc_id: str) -> tuple[object, object]:
    """Reads a document directly from CouchDB, and returns its text and its fencing token."""
    _, doc = curl("GET", f"{COUCH}/demo/{doc_id}")
    tell(f"CouchDB, document {doc_id}: {json.dumps(doc)}")
    stamp = doc.get("fence")
    return doc.get("text"), stamp["fencing_token"] if isinstance(stamp, dict) else None


def fixed_target(channel: BlockingChannel) -> Replica:
    """Shows two workers competing for one fixed key. Returns the replica that holds the lease at the end."""
    lease = dict(LEASE_TENANT_ID="tenant-main", LEASE_PROGRAM_ID="demo", LEASE_TARGET_NAMESPACE="demo", LEASE_TARGET_ID="key-1",
                 LEASE_ACTOR_NAME="worker", LEASE_TTL=f"{TTL}s", LEASE_ON_LOSS="stay")
    step("Worker A acquires the lease on key-1 and starts working")
    a = Replica("A", "worker.py", **lease)
    a.wait_for("/readyz")
    claim("A's document write succeeds", *a.do("write key-1 first draft by A"))
    claim("A's publish is confirmed", *a.do("publish result 1 by A"))

    step("Worker B tries to work on the same key")
    b = Replica("B", "worker.py", **lease)
    time.sleep(TTL)
    held, answer = b.probe("/readyz")
    claim("B's sidecar can't acquire the lease while A keeps renewing it", not held and "not held" in answer)
    hasty = b.do("write key-1 hasty draft by B")
    claim("B's write is refused, because B doesn't hold the lease", hasty.reason.startswith("403"), hasty.reason)

    step(f"A and its sidecar freeze, as in a VM pause, for longer than the lease's TTL of {TTL} s")
    a.pause()
    b.wait_for("/readyz")
    tell("A's lease has expired, and B has acquired the lease on key-1")
    claim("B's document write succeeds", *b.do("write key-1 second draft by B"))
    claim("B's publish is confirmed", *b.do("publish result 2 by B"))

    step("A wakes up and keeps writing, unaware that it has lost the lease")
    a.wake()
    late = a.do("write key-1 late draft by A")
    claim("A's late document write is refused with lease_lost", late.reason.startswith("403 lease_lost"), late.reason)
    late = a.do("publish late result by A")
    claim("A's late publish is refused", not late.ok, late.reason)
    lost = a.event("lease_lost")
    claim("A is notified of the lost lease on its event socket", lost["code"] == "lease_lost", json.dumps({k: lost[k] for k in ("event", "reason", "code")}))

    step("Checking what CouchDB and RabbitMQ have stored")
    document = stored("key-1")
    messages: list[tuple[int, str]] = []
    while (message := channel.basic_get("results", auto_ack=True))[0]:
        messages.append((int(message[1].headers["x-fence-fencing-token"]), message[2].decode()))
        tell(f"RabbitMQ, message with fencing token {messages[-1][0]}: {messages[-1][1]}")
    claim("the document has B's text and B's higher fencing token", document == ("second draft by B", 2))
    claim("the queue has each confirmed message once, in order, and doesn't have A's late message", messages == [(1, "result 1 by A"), (2, "result 2 by B")])
    a.stop()
    b.stop_worker()
    return b


def queue_workers(channel: BlockingChannel) -> None:
    """Shows two unmodified queue workers that receive jobs with the same key."""
    policy = str(HERE.parent / "examples/orders/policy.yaml")
    step("Worker C, an unmodified queue worker, receives job 1 for the key order-1")
    channel.basic_publish("", "jobs", json.dumps({"name": "job 1", "order_id": "order-1"}))
    c = Replica("C", "queue_worker.py", POLICY_FILE=policy)
    claim("C starts job 1", c.next_job() == "job 1")

    step("C and its sidecar freeze in the middle of job 1, and job 2 for the same key goes to worker D")
    c.pause()
    d = Replica("D", "queue_worker.py", POLICY_FILE=policy)
    channel.basic_publish("", "jobs", json.dumps({"name": "job 2", "order_id": "order-1"}))
    claim("D starts job 2 once C's lease has expired", d.next_job() == "job 2")
    claim("D's result for job 2 is stored", *d.do("fresh result by D"))

    step("C wakes up, tries to store its stale result, and acknowledges job 1")
    c.wake()
    late = c.do("stale result by C")
    claim("C's late result is refused with lease_lost", late.reason.startswith("403 lease_lost"), late.reason)
    claim("the document still has D's result", stored("order-1") == ("fresh result by D", 2))
    c.stop()
    claim("job 1 isn't dropped: it is redelivered to D", d.next_job() == "job 1")
    claim("D's result for job 1 is stored", *d.do("result of job 1 by D"))
    d.stop()


def export_line() -> str:
    """Returns a shell command that puts the binary on PATH and exports the server URLs, with credentials that can create databases and queues."""
    binaries = str(HERE.parent.parent / "bin")
    # Strip the trailing slash, which amqp-tools would read as the name of a different virtual host.
    couch, amqp = (shlex.quote(url.rstrip("/")) for url in (os.environ["FENCERIDER_TEST_COUCHDB_URL"], AMQP))
    return f'export PATH={shlex.quote(binaries)}:"$PATH" COUCHDB_URL={couch} AMQP_URL={amqp}'


def main() -> None:
    with pika.BlockingConnection(pika.URLParameters(AMQP + "?heartbeat=0")) as broker:
        channel = broker.channel()
        for queue in "jobs", "results":
            channel.queue_declare(queue, durable=True)
        b = fixed_target(channel)
        queue_workers(channel)
        channel.queue_purge("jobs")  # leave the queue empty for the README's "Try it" section
    if failures:
        raise Failure(f"{len(failures)} of the demo's checks failed; the first failed check is: {failures[0]}")
    step("The servers and B's sidecar, which holds the lease on key-1, are still running for you to try:")
    say(f"  CouchDB  through the sidecar  {b.couch_url}/demo")
    say(f"  RabbitMQ through the sidecar  {b.amqp_url}")
    say(f"  Valkey                        {os.environ['FENCERIDER_VALKEY_URL']}")
    say(f"  health and metrics            http://{b.admin}/readyz  /metrics")
    say(f"  events                        nc -U {b.dir}/events.sock")
    say(f"  leases                        curl --unix-socket {b.dir}/control.sock http://x/v1/status")
    say("  stop everything               make demo-down")
    say("\nAll checks passed.")
    say('\nTo run your own jobs, paste this line into your shell and continue with "Try it" in README.md:\n')
    say(export_line())


if __name__ == "__main__":
    try:
        main()
    except KeyboardInterrupt:
        sys.exit(130)
    except Exception as error:
        sys.exit(f"demo: FAILED: {error if isinstance(error, Failure) else repr(error)}")
