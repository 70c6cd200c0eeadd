//! The background workers of the app simulation. They create red packets that have been paid for,
//! credit the shares that users have claimed, and refund the rest of expired packets.
//!
//! ```text
//!  payment in the ledger's outbox ─> queue ─> create the packet
//!  claim without a credit         ─> queue ─> book in the ledger ─> mark as credited
//!  pending refund                 ──────────> book in the ledger ─> mark as refunded
//! ```
//!
//! Two workers of each set run at once, as they can in production after a leader change. Work is acknowledged
//! only when it is done or stored in the queue.

use std::sync::Arc;

use redpacket_ledger::{Effect, LedgerRecord, LedgerView, Money, Operation, RefundPacket, ShareId};
use redpacket_packets::{Command, PacketTerms, Refund, Reply, SetId, sweep};
use tercet_machine::{Layout as _, OutboxStream};

use super::client::AppClient;
use super::environment::{Environment, shard_of};
use super::final_state::read_from_leader;
use super::packet_workload::{create_packet, credit_share, encode_share, unexpected_result};
use super::queues::{WorkQueue, ack, enqueue, receive};

/// A worker enqueues the credit of a claim that has not been credited for this long.
const CREDIT_OVERDUE_MS: u64 = 400;
const BATCH: usize = 16;

/// Runs until the environment stops the workers.
pub(crate) async fn work(env: Arc<Environment>, mut client: AppClient, set: SetId) {
    while !env.is_stopping() {
        relay_outbox(&env, &mut client, set).await;
        create_paid_packets(&env, &mut client, set).await;
        enqueue_overdue_credits(&env, &mut client, set).await;
        book_credits(&env, &mut client, set).await;
        book_refunds(&env, &mut client, set).await;
        client.sleep_random_ms(30..120).await;
    }
}

/// Moves the records of paid packets from a shard's outbox to the queue.
async fn relay_outbox(env: &Environment, client: &mut AppClient, set: SetId) {
    let cluster = &env.ledger(set.ledger_shard()).cluster;
    let Some(leader) = cluster.leader().and_then(|leader| cluster.shard(leader)) else { return };
    let Ok(records) = leader.outside_records(OutboxStream::default()) else { return };
    let Some(last_sequence) = records.last().map(|record| record.sequence) else { return };
    let records = records.into_iter().map(|record| record.bytes).collect();
    if enqueue(env, client, WorkQueue::Paid(set), records).await {
        // This fails after a leader change, and the new leader sends the records again.
        let _ = leader.acknowledge_outside(OutboxStream::default(), last_sequence).await;
    }
}

async fn create_paid_packets(env: &Environment, client: &mut AppClient, set: SetId) {
    for message in receive(env, client, WorkQueue::Paid(set)).await {
        let Ok(LedgerRecord::PacketPaid { shard, packet }) =
            LedgerRecord::from_bytes(&message.body)
        else {
            return env.report("packet: an outbox record cannot be decoded".to_owned());
        };
        let paid = read_from_leader(env.ledger(shard), |view| {
            LedgerView::over(view.rows).paid_packet(packet)
        });
        let paid = match paid.await {
            Some(Ok(Some(paid))) => paid,
            // The packet's money has already been paid out, so this message is a duplicate.
            Some(Ok(None)) => {
                ack(env, client, WorkQueue::Paid(set), &message).await;
                continue;
            }
            _ => continue,
        };
        let Ok(terms) = PacketTerms::from_bytes(&paid.details) else {
            return env.report("packet: the terms cannot be decoded".to_owned());
        };
        if create_packet(env, client, packet, terms).await {
            ack(env, client, WorkQueue::Paid(set), &message).await;
        }
    }
}

async fn enqueue_overdue_credits(env: &Environment, client: &mut AppClient, set: SetId) {
    let cluster = &env.packets(set).cluster;
    let Some(leader) = cluster.leader().and_then(|leader| cluster.shard(leader)) else { return };
    let overdue_credits = leader
        .read_stale(|view| sweep::uncredited(view.rows, view.now.minus(CREDIT_OVERDUE_MS), BATCH));
    let overdue_credits = overdue_credits.ok().and_then(Result::ok).unwrap_or_default();
    if overdue_credits.is_empty()
        || !enqueue(
            env,
            client,
            WorkQueue::Credits(set),
            overdue_credits.iter().map(encode_share).collect(),
        )
        .await
    {
        return;
    }
    for credit in overdue_credits {
        let mark = Command::MarkQueued { packet: credit.packet, share: credit.share };
        match client.call(env, env.packets(set), &mark).await.map(|response| response.reply) {
            Some(Reply::Done) | None => {}
            Some(other) => env.report(format!("credit: unexpected reply to MarkQueued: {other:?}")),
        }
    }
}

async fn book_credits(env: &Environment, client: &mut AppClient, set: SetId) {
    for message in receive(env, client, WorkQueue::Credits(set)).await {
        let Ok(ShareId { packet, share }) = ShareId::from_bytes(&message.body) else {
            return env.report("credit: a message cannot be decoded".to_owned());
        };
        let share = u16::try_from(share).unwrap_or_default();
        let credit = match read_from_leader(env.packets(set), |view| {
            redpacket_packets::read::credit(view.rows, packet, share)
        })
        .await
        {
            Some(Ok(Some((credit, _)))) => credit,
            Some(Ok(None)) => {
                return env.report(format!("credit: share {share} of {packet:?} has no claim"));
            }
            _ => continue,
        };
        if credit_share(env, client, &credit).await {
            ack(env, client, WorkQueue::Credits(set), &message).await;
        }
    }
}

async fn book_refunds(env: &Environment, client: &mut AppClient, set: SetId) {
    let cluster = &env.packets(set).cluster;
    let Some(leader) = cluster.leader().and_then(|leader| cluster.shard(leader)) else { return };
    let pending = leader.read_stale(|view| sweep::pending_refunds(view.rows, None, BATCH));
    for Refund { packet, payer, fen, is_undone, .. } in
        pending.ok().and_then(Result::ok).unwrap_or_default()
    {
        let refund = RefundPacket { packet, payer, money: Money::cny(fen.0), is_undone };
        match client.execute(env, shard_of(payer), Operation::RefundPacket(refund)).await {
            Some(Ok(Effect::Booked(_))) => {}
            Some(result) => return env.report(unexpected_result("refund", result)),
            None => return,
        }
        match client
            .call(env, env.packets(set), &Command::MarkRefunded { packet })
            .await
            .map(|response| response.reply)
        {
            Some(Reply::Done) | None => {}
            Some(other) => {
                env.report(format!("refund: unexpected reply to MarkRefunded: {other:?}"));
            }
        }
    }
}
