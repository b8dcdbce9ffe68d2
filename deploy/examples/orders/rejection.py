"""Decides what to do with a job whose write was refused: requeue it if the error code is retryable, and reject it otherwise."""
from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from pika.adapters.blocking_connection import BlockingChannel
    from pika.exceptions import NackError
    from pika.spec import Basic, BasicProperties

TEMPORARY = (
    'deadline_exceeded', 'lease_backend_unavailable', 'lease_conflict',
    'lease_outcome_unknown', 'lease_rate_limited', 'upstream_unavailable',
)


def is_final(nack: NackError) -> bool:
    """Reports whether the sidecar refused a message permanently, judging by the reply text 'ACCESS_REFUSED - CODE: ...'."""
    reasons = [returned.method.reply_text.partition(' - ')[2] for returned in nack.messages]
    return any(not reason.startswith(TEMPORARY) for reason in reasons)


def pause(headers: Mapping[str, object] | None) -> int:
    """Returns the delay before a requeue, in seconds. On a quorum queue it doubles up to 64, as requeues count toward the delivery limit."""
    returns = int(str((headers or {}).get('x-delivery-count', 0)))
    return 1 << min(returns, 6)


def may_reject(headers: Mapping[str, object] | None) -> bool:
    """Reports whether the job has been rejected fewer than five times. Without a limit, a retrying dead-letter exchange would loop forever."""
    deaths = (headers or {}).get('x-death')
    return not isinstance(deaths, list) or sum(int(d['count']) for d in deaths if d['reason'] == 'rejected') < 5


def reject(channel: BlockingChannel, method: Basic.Deliver, properties: BasicProperties) -> None:
    """Rejects a job so that it is dead-lettered, unless the sidecar decides to retry it. After five rejections, acknowledges it instead."""
    if may_reject(properties.headers):
        channel.basic_reject(method.delivery_tag, requeue=False)
    else:
        channel.basic_ack(method.delivery_tag)
