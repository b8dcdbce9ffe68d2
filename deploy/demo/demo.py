"""Shows on real services how a worker loses its lease and its late writes are refused. Each claim is
checked by what the stores hold. The exit status is 1 when a claim does not hold.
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
    """Shows two workers that want one target. Returns the replica that holds the target at the end."""
    lease = dict(LEASE_TENANT_ID="tenant-main", LEASE_PROGRAM_ID="demo", LEASE_TARGET_NAMESPACE="demo", LEASE_TARGET_ID="target-1",
                 LEASE_ACTOR_NAME="worker", LEASE_TTL=f"{TTL}s", LEASE_ON_LOSS="stay")
    step("Worker A holds the lease of target-1 and works")
    a = Replica("A", "worker.py", **lease)
    a.wait_for("/readyz")
    claim("A's document write goes through", *a.do("write target-1 first draft by A"))
    claim("A's publish is confirmed", *a.do("publish result 1 by A"))

    step("Worker B wants the same target")
    b = Replica("B", "worker.py", **lease)
    time.sleep(TTL)
    held, answer = b.probe("/readyz")
    claim("B's sidecar runs and does not get the lease while A renews it", not held and "not held" in answer)
    hasty = b.do("write target-1 hasty draft by B")
    claim("a write by B is refused until it has the lease", hasty.reason.startswith("403"), hasty.reason)

    step(f"A and its sidecar are paused, as by a long pause of the machine, for longer than the lease of {TTL} s")
    a.pause()
    b.wait_for("/readyz")
    tell("A's lease has run out, B has acquired it")
    claim("B's document write goes through", *b.do("write target-1 second draft by B"))
    claim("B's publish is confirmed", *b.do("publish result 2 by B"))

    step("A wakes up. It does not know that it has lost the lease, and goes on")
    a.wake()
    late = a.do("write target-1 late draft by A")
    claim("A's late document write is refused with lease_lost", late.reason.startswith("403 lease_lost"), late.reason)
    late = a.do("publish late result by A")
    claim("A's late publish is refused", not late.ok, late.reason)
    lost = a.event("lease_lost")
    claim("A was told over its event socket", lost["code"] == "lease_lost", json.dumps({k: lost[k] for k in ("event", "reason", "code")}))

    step("What the stores hold")
    document = stored("target-1")
    messages: list[tuple[int, str]] = []
    while (message := channel.basic_get("results", auto_ack=True))[0]:
        messages.append((int(message[1].headers["x-fence-fencing-token"]), message[2].decode()))
        tell(f"RabbitMQ, message of token {messages[-1][0]}: {messages[-1][1]}")
    claim("the document is B's and carries B's higher fencing token", document == ("second draft by B", 2))
    claim("the queue has what was confirmed, once and in order, and no late result", messages == [(1, "result 1 by A"), (2, "result 2 by B")])
    a.stop()
    b.stop_worker()
    return b


def queue_workers(channel: BlockingChannel) -> None:
    """Shows two unchanged queue workers that get jobs of one target."""
    policy = str(HERE.parent / "examples/orders/policy.yaml")
    step("Queue worker C, which knows nothing of leases, takes job 1 of order-1")
    channel.basic_publish("", "jobs", json.dumps({"name": "job 1", "order_id": "order-1"}))
    c = Replica("C", "queue_worker.py", POLICY_FILE=policy)
    claim("C begins job 1", c.next_job() == "job 1")

    step("C and its sidecar are paused in the middle of the job. Queue worker D takes job 2 of order-1")
    c.pause()
    d = Replica("D", "queue_worker.py", POLICY_FILE=policy)
    channel.basic_publish("", "jobs", json.dumps({"name": "job 2", "order_id": "order-1"}))
    claim("D begins job 2 when C's lease has run out", d.next_job() == "job 2")
    claim("D's result goes through", *d.do("fresh result by D"))

    step("C wakes up, stores its old result and acknowledges job 1")
    c.wake()
    late = c.do("stale result by C")
    claim("C's late result is refused with lease_lost", late.reason.startswith("403 lease_lost"), late.reason)
    claim("the document is D's", stored("order-1") == ("fresh result by D", 2))
    c.stop()
    claim("job 1 is not lost: D gets it", d.next_job() == "job 1")
    claim("its new result goes through", *d.do("result of job 1 by D"))
    d.stop()


def export_line() -> str:
    """Returns the command that gives a shell the binary and the servers, with logins that may create databases and queues."""
    binaries = str(HERE.parent.parent / "bin")
    # amqp-tools take a final slash for the name of another virtual host.
    couch, amqp = (shlex.quote(url.rstrip("/")) for url in (os.environ["FENCERIDER_TEST_COUCHDB_URL"], AMQP))
    return f'export PATH={shlex.quote(binaries)}:"$PATH" COUCHDB_URL={couch} AMQP_URL={amqp}'


def main() -> None:
    with pika.BlockingConnection(pika.URLParameters(AMQP + "?heartbeat=0")) as broker:
        channel = broker.channel()
        for queue in "jobs", "results":
            channel.queue_declare(queue, durable=True)
        b = fixed_target(channel)
        queue_workers(channel)
        channel.queue_purge("jobs")  # the workers of "Try it" use this queue next
    if failures:
        raise Failure(f"claims that do not hold: {len(failures)}; the first one: {failures[0]}")
    step("Still running, for you to try (the lease of target-1 is held by B):")
    say(f"  CouchDB  through the sidecar  {b.couch_url}/demo")
    say(f"  RabbitMQ through the sidecar  {b.amqp_url}")
    say(f"  Valkey                        {os.environ['FENCERIDER_VALKEY_URL']}")
    say(f"  health and metrics            http://{b.admin}/readyz  /metrics")
    say(f"  events                        nc -U {b.dir}/events.sock")
    say(f"  leases                        curl --unix-socket {b.dir}/control.sock http://x/v1/status")
    say("  stop everything               make demo-down")
    say("\nall claims hold")
    say('\nFor your first own job, paste this line and go on with "Try it" in README.md:\n')
    say(export_line())


if __name__ == "__main__":
    try:
        main()
    except KeyboardInterrupt:
        sys.exit(130)
    except Exception as error:
        sys.exit(f"demo: FAILED: {error if isinstance(error, Failure) else repr(error)}")
