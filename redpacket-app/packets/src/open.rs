//! Opens a packet for a user: decides the user's share of the money and records the claim. The
//! ledger pays (credits) the share later.
//!
//! The claim and its entry in the index of uncredited shares are written atomically. The leader
//! scans that index (see `sweep`), so every claimed share is eventually credited, even after a
//! crash.

use bytes::Bytes;
use redpacket_types::{Fen, PacketId};
use tercet_machine::Layout;

use crate::claim::{Claim, Credit, CreditState, Share};
use crate::command::{OpenPacket, Reply};
use crate::draw::{draw_equal, draw_lucky};
use crate::machine::CommandContext;
use crate::notice::Notice;
use crate::packet::{Packet, PacketPhase, PacketProgress};
use crate::refusal::Refusal;
use crate::rows;
use crate::user::{User, year_of};

/// Opens a packet. A user that already has a share gets the same share again.
///
/// Refuses: `PacketUnknown`, `UserUnknown`, `NotRecipient`, `WrongPassphrase`, `SoldOut`,
/// `Expired`.
pub(crate) fn open(
    context: &mut CommandContext<'_>,
    command: &OpenPacket,
) -> Result<Reply, Refusal> {
    let id = command.packet;
    let packet =
        rows::get::<Packet>(context.rows, &rows::packet(id)).ok_or(Refusal::PacketUnknown)?;
    let is_at_home = command.user.set() == id.set();
    let user = rows::get::<User>(context.rows, &rows::user(command.user));
    if is_at_home && user.is_none() {
        return Err(Refusal::UserUnknown);
    }

    // A repeat gets the same share, even if the packet has ended since.
    let claim_key = rows::claim(id, command.user);
    if let Some(claim) = rows::get::<Claim>(context.rows, &claim_key) {
        return Ok(Reply::Opened(Credit::of(id, &packet, command.user, &claim)));
    }

    if !packet.admits(id.set(), command.user, command.membership) {
        return Err(Refusal::NotRecipient);
    }
    if packet.terms.passphrase.is_some() && packet.terms.passphrase != command.passphrase {
        return Err(Refusal::WrongPassphrase);
    }
    let mut progress = read_progress(context, id)?;
    progress.check_available(&packet, context.now())?;

    let fen = draw(&packet, &progress, context.entry.seed);
    let share = progress.claim(&packet, command.user, fen, context.now());
    let claim = Claim { share, fen, claimed: context.now() };
    insert_claim(context, command, &claim);

    // The user's totals and list are in the user's home, which may be another set.
    if is_at_home && let Some(mut user) = user {
        user.count_received(fen, claim.claimed);
        context.rows.put(rows::user(command.user), user.to_bytes());
        let listed = rows::listed(rows::RECEIVED, command.user.0, claim.claimed, id);
        context.rows.put(listed, Bytes::new());
    } else {
        Notice::Claimed { packet: id, user: command.user, claim }.post(context, command.user.set());
    }

    context.rows.put(rows::progress(id), progress.to_bytes());
    if progress.phase == PacketPhase::SoldOut {
        context.counts.sell_out();
        record_end(context, id, &packet, &progress);
    }

    Ok(Reply::Opened(Credit::of(id, &packet, command.user, &claim)))
}

/// The progress of a packet. Refuses: `PacketUnknown`.
pub(crate) fn read_progress(
    context: &CommandContext<'_>,
    id: PacketId,
) -> Result<PacketProgress, Refusal> {
    rows::get(context.rows, &rows::progress(id)).ok_or(Refusal::PacketUnknown)
}

/// Removes a sold-out or closed packet from the index of expiry times, and records the user with
/// the largest share.
pub(crate) fn record_end(
    context: &mut CommandContext<'_>,
    id: PacketId,
    packet: &Packet,
    progress: &PacketProgress,
) {
    context.rows.delete(rows::timed(rows::EXPIRY, packet.expires(), id));

    let Some(user) = progress.luckiest(packet) else { return };
    let year = year_of(progress.ended);
    if user.set() == id.set() {
        context.rows.put(rows::luckiest(user, year, id), Bytes::new());
    } else {
        Notice::Luckiest { packet: id, user, year }.post(context, user.set());
    }
}

/// The amount of the next share.
fn draw(packet: &Packet, progress: &PacketProgress, seed: u64) -> Fen {
    let shares = progress.shares_left(packet);
    if packet.terms.kind.is_lucky() {
        draw_lucky(progress.left, shares, seed)
    } else {
        draw_equal(progress.left, shares)
    }
}

fn insert_claim(context: &mut CommandContext<'_>, command: &OpenPacket, claim: &Claim) {
    let Claim { share, fen, claimed } = *claim;
    let id = command.packet;
    let user = command.user;
    let row = Share {
        user,
        fen,
        claimed,
        state: CreditState::Waiting,
        since: claimed,
        name: command.name.clone(),
    };

    context.rows.put(rows::claim(id, user), claim.to_bytes());
    context.rows.put(rows::share(id, share), row.to_bytes());
    context.rows.put(rows::uncredited(claimed, id, share), Bytes::new());
    context.counts.claim(id, &row);
}
