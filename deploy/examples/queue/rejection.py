"""The rule for a refused job: requeue it if the refusal's code asks for a retry, and reject it otherwise."""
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
    """Tells whether the sidecar has refused a message for good. It returns such a message with 'ACCESS_REFUSED - code: ...'."""
    reasons = [returned.method.reply_text.partition(' - ')[2] for returned in nack.messages]
    return any(not reason.startswith(TEMPORARY) for reason in reasons)


def pause(headers: Mapping[str, object] | None) -> int:
    """Returns the seconds before a requeue. They grow to 64 on a quorum queue, where each requeue counts towards the delivery limit."""
    returns = int(str((headers or {}).get('x-delivery-count', 0)))
    return 1 << min(returns, 6)


def may_reject(headers: Mapping[str, object] | None) -> bool:
    """Allows five rejections, since a dead-letter exchange for retries would bring a refused job back for ever."""
    deaths = (headers or {}).get('x-death')
    return not isinstance(deaths, list) or sum(int(d['count']) for d in deaths if d['reason'] == 'rejected') < 5


def reject(channel: BlockingChannel, method: Basic.Deliver, properties: BasicProperties) -> None:
    """Makes a refused job a dead letter. If a second run can succeed, the sidecar runs the job again instead."""
    if may_reject(properties.headers):
        channel.basic_reject(method.delivery_tag, requeue=False)
    else:
        channel.basic_ack(method.delivery_tag)
