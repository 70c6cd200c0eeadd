//! The packet workload of the app simulation: users send and open red packets.
//!
//! A sender pays for a packet in the ledger, and the packet is then created in the same set.
//! A user that opens it claims a share, and a credit books that share to the user's account. The
//! clients skip the second step half of the time, as if the server crashed, and the background
//! `workers` must then complete it. Meanwhile users of all sets leave and join the chat.

use std::sync::Arc;

use bytes::Bytes;
use rand::Rng as _;
use redpacket_ledger::{
    CreditShare, Effect, IdempotencyKey, LedgerView, Money, Operation, OperationResult, PayPacket,
    ReplyBody, ShareId,
};
use redpacket_packets::{
    Audience, Command, Credit, Fen, OpenPacket, PacketId, PacketTerms, PacketType, Reply, SetId,
    UserId, read,
};
use tercet_machine::Layout as _;

use super::client::AppClient;
use super::environment::{CHAT, Environment, OWNER, shard_of};
use super::final_state::read_from_leader;
use super::history::PacketPurchase;
use super::queues::{WorkQueue, enqueue};

/// Users choose the packet to open among this many of the newest.
const RECENT_PACKETS: usize = 6;

/// Sends packets until the faults are healed.
pub(crate) async fn send_packets(env: Arc<Environment>, client_id: u64, mut client: AppClient) {
    let mut count = 0_u64;
    while !env.is_healed() {
        count += 1;
        let order =
            redpacket_packets::OrderId(u128::from(client_id) << 64 | u128::from(count) << 8);
        let terms = random_terms(&env, &mut client, order);
        let packet = PacketId::of_order(terms.sender, order);
        let pay = PayPacket {
            order,
            packet,
            payer: terms.payer,
            money: Money::cny(terms.total.0),
            details: terms.to_bytes(),
        };
        let shard = shard_of(pay.payer);
        let purchase = PacketPurchase {
            shard,
            total_fen: terms.total.0,
            shares: terms.shares,
            is_cancelled: false,
        };
        env.history.lock().purchases.insert(packet, purchase);
        env.history.lock().purchased.push(packet);
        let operation = Operation::PayPacket(pay);
        match client.execute(&env, shard, operation.clone()).await {
            Some(Ok(Effect::Booked(_))) if client.rng.random_range(0..2) == 0 => {
                create_packet(&env, &mut client, packet, terms).await;
            }
            None if client.rng.random_range(0..2) == 0 => {
                settle_or_cancel(&env, &mut client, packet, &operation).await;
            }
            _ => {}
        }
        client.sleep_random_ms(50..500).await;
    }
}

fn random_terms(
    env: &Environment,
    client: &mut AppClient,
    order: redpacket_packets::OrderId,
) -> PacketTerms {
    let rng = &mut client.rng;
    let (sender, recipient) = (env.random_user(rng), env.random_user(rng));
    let (kind, shares) = if recipient != sender && rng.random_range(0..5) == 0 {
        (PacketType::Direct { recipient }, 1)
    } else {
        (PacketType::GroupLucky { chat: CHAT }, rng.random_range(1..=4_u16))
    };
    PacketTerms {
        order,
        sender,
        payer: sender.account(),
        kind,
        total: Fen(i64::from(shares) * rng.random_range(1..60)),
        shares,
        greeting: String::new(),
        cover: String::new(),
        passphrase: None,
        lifetime_ms: rng.random_range(500..5_000),
    }
}

/// Creates a packet that has been paid for. Returns whether the creation was confirmed.
pub(crate) async fn create_packet(
    env: &Environment,
    client: &mut AppClient,
    packet: PacketId,
    terms: PacketTerms,
) -> bool {
    let Some(audience) = audience(env, packet.set()).await else { return false };
    let command = Command::CreatePacket { packet, terms: Box::new(terms), fence: 0, audience };
    match client.call(env, env.packets(packet.set()), &command).await.map(|response| response.reply)
    {
        Some(Reply::Created { .. }) => true,
        None => false,
        Some(other) => {
            env.report(format!("packet: unexpected reply to a creation: {other:?}"));
            false
        }
    }
}

/// The members of the chat, as `home` knows them. Without a copy, the chat's set is asked.
async fn audience(env: &Environment, home: SetId) -> Option<Audience> {
    for set in [home, CHAT.set()] {
        let chat = read_from_leader(env.packets(set), |view| read::chat_in(view.rows, set, CHAT));
        if let Some(chat) = chat.await?.ok()? {
            return Some(chat.audience());
        }
    }
    None
}

pub(crate) fn name(user: UserId) -> String {
    format!("user {:x}", user.0)
}

pub(crate) fn join(user: UserId) -> Command {
    Command::JoinChat { chat: CHAT, user, invitation: 1, name: name(user) }
}

/// Lets users leave the chat, and mostly join it again, until the faults are healed.
pub(crate) async fn change_members(env: Arc<Environment>, mut client: AppClient) {
    while !env.is_healed() {
        let user = env.random_user(&mut client.rng);
        let leave = Command::LeaveChat { chat: CHAT, user, successor: None };
        let commands = [(leave, user != OWNER), (join(user), client.rng.random_range(0..4) > 0)];
        for (command, _) in commands.into_iter().filter(|(_, is_chosen)| *is_chosen) {
            client.sleep_random_ms(100..600).await;
            match client.call(&env, env.packets(CHAT.set()), &command).await.map(|it| it.reply) {
                Some(Reply::Done) | None => {}
                Some(other) => env.report(format!("unexpected reply to {command:?}: {other:?}")),
            }
        }
    }
}

/// Resolves a payment with an unknown outcome: it is either booked or permanently cancelled.
async fn settle_or_cancel(
    env: &Environment,
    client: &mut AppClient,
    packet: PacketId,
    pay: &Operation,
) {
    let Some(IdempotencyKey::Order(order)) = pay.idempotency_key() else { return };
    let shard = env.history.lock().purchases.get(&packet).map(|purchase| purchase.shard);
    let Some(shard) = shard else { return };
    let command = redpacket_ledger::Command::Single(Operation::SettleOrCancel(order));
    let Some(response) = client.call(env, env.ledger(shard), &command).await else { return };
    // The payment's own attempt had an unknown outcome.
    let is_only_attempt = false;
    let mut history = env.history.lock();
    match response.reply.body {
        ReplyBody::Single(Ok(Effect::Cancelled)) => {
            if let Some(purchase) = history.purchases.get_mut(&packet) {
                purchase.is_cancelled = true;
            }
        }
        ReplyBody::Single(Ok(effect)) => {
            history.record_result(shard, pay, Ok(effect), is_only_attempt);
        }
        other => history.violations.push(format!("unexpected reply to a cancel: {other:?}")),
    }
}

/// Opens packets until the faults are healed.
pub(crate) async fn open_packets(env: Arc<Environment>, mut client: AppClient) {
    while !env.is_healed() {
        client.sleep_random_ms(10..150).await;
        let newest: Vec<PacketId> =
            env.history.lock().purchased.iter().rev().take(RECENT_PACKETS).copied().collect();
        if newest.is_empty() {
            continue;
        }
        let packet = newest[client.rng.random_range(0..newest.len())];
        let user = env.random_user(&mut client.rng);
        let membership = read_from_leader(env.packets(user.set()), |view| {
            read::membership(view.rows, CHAT, user)
        });
        let Some(Ok(membership)) = membership.await else { continue };
        let command = Command::OpenPacket(OpenPacket {
            packet,
            user,
            membership,
            passphrase: None,
            name: name(user),
        });
        match client
            .call(&env, env.packets(packet.set()), &command)
            .await
            .map(|response| response.reply)
        {
            Some(Reply::Opened(credit)) => {
                env.history.lock().opened.entry((packet, user)).or_default().push(credit);
                // In half of the cases the server "crashes" here. The workers must then find the
                // claim that was not credited.
                if client.rng.random_range(0..2) == 0
                    && !credit_share(&env, &mut client, &credit).await
                {
                    enqueue(
                        &env,
                        &mut client,
                        WorkQueue::Credits(packet.set()),
                        vec![encode_share(&credit)],
                    )
                    .await;
                }
            }
            // The packet does not exist yet, is empty or has expired.
            Some(Reply::Refused(_)) | None => {}
            Some(other) => env.report(format!("unexpected reply to an open: {other:?}")),
        }
    }
}

fn share_id(credit: &Credit) -> ShareId {
    ShareId { packet: credit.packet, share: u32::from(credit.share) }
}

/// The body of the queue message that triggers this credit.
pub(crate) fn encode_share(credit: &Credit) -> Bytes {
    share_id(credit).to_bytes()
}

/// Books the credit of a share, and marks the claim as credited once the money has arrived. Returns
/// whether both steps were confirmed.
pub(crate) async fn credit_share(
    env: &Environment,
    client: &mut AppClient,
    credit: &Credit,
) -> bool {
    let payer = credit.payer;
    let account = credit.user.account();
    let share = share_id(credit);
    let (from, to) = (shard_of(payer), shard_of(account));
    let operation = Operation::CreditShare(CreditShare {
        share,
        payer,
        account,
        to_shard: to,
        money: Money::cny(credit.fen.0),
    });
    let is_credited = match client.execute(env, from, operation).await {
        Some(Ok(Effect::Booked(_))) => true,
        Some(Ok(Effect::Sent(_))) => {
            has_arrived(env, client, IdempotencyKey::IncomingShare(from, share), account)
        }
        Some(result) => {
            env.report(unexpected_result("credit", result));
            false
        }
        None => false,
    };
    if !is_credited {
        return false;
    }
    let mark = Command::MarkCredited { packet: credit.packet, share: credit.share };
    match client
        .call(env, env.packets(credit.packet.set()), &mark)
        .await
        .map(|response| response.reply)
    {
        Some(Reply::Done) => true,
        None => false,
        Some(other) => {
            env.report(format!("credit: unexpected reply to MarkCredited: {other:?}"));
            false
        }
    }
}

/// The violation for a credit or a refund that the ledger did not book.
pub(crate) fn unexpected_result(label: &str, result: OperationResult) -> String {
    format!("{label}: unexpected result from the ledger: {result:?}")
}

/// Whether a random replica of the account's shard has booked the incoming payment.
fn has_arrived(
    env: &Environment,
    client: &mut AppClient,
    key: IdempotencyKey,
    account: redpacket_ledger::AccountId,
) -> bool {
    let cluster = &env.ledger(shard_of(account)).cluster;
    let running = cluster.running();
    if running.is_empty() {
        return false;
    }
    let replica = cluster.shard(running[client.rng.random_range(0..running.len())]);
    let transfer = replica.and_then(|replica| {
        replica.read_stale(|view| LedgerView::over(view.rows).transfer(key)).ok()
    });
    matches!(transfer, Some(Ok(Some(_))))
}
