//! Packets in the phone API. A *grab* checks whether a packet has a share left, and an *open*
//! claims it.

use redpacket_packets::limits::MAX_PAGE_ITEMS;
use redpacket_packets::read::YearView;
use redpacket_packets::{OrderId, Refusal, UserId};
use serde::Serialize;
use tercet_proto::{child_span, traces};
use tokio::time::Instant;

use super::call::{Admitted, HttpCall};
use super::decode::{self, NewPacket, PhoneCommand, PhoneQuery};
use super::json::{self, JsonReply, id_to_hex, list, object};
use crate::api::fields::page_size;
use crate::failure::{Failure, RequestError};
use crate::overload::RequestClass;
use crate::overload::rate_limits::LockedOut;
use crate::packet::lists::{self, PageRequest};
use crate::packet::visits::{Grabbed, Tap};
use crate::pay::packet_order;
use crate::set::Set;

pub(super) async fn send(call: HttpCall) -> JsonReply {
    let packet: NewPacket = call.body()?;
    let Admitted { _permit, user: sender, set } =
        call.admit_for(&packet.user, RequestClass::Send, &packet.order).await?;

    let send = set.pay.submit(packet.terms(sender)?, &packet.pay_password);
    let sent = traces::run(child_span!("pay.send"), send).await?;

    json::reply(object! {
        packet: id_to_hex(sent.packet.bits()),
        is_sent: sent.expires.is_some(),
        expires_ms: sent.expires.map_or(0, |expires| expires.0),
    })
}

pub(super) async fn order(call: HttpCall) -> JsonReply {
    let query: PhoneQuery = call.query()?;
    let Admitted { _permit, user: sender, set } =
        call.admit(&query.user, RequestClass::Money).await?;
    let order = OrderId::of_sender(sender, OrderId(decode::id(&query.order)?));

    json::reply(json::packet_order(packet_order::find(&set.shards, order, sender).await?))
}

pub(super) async fn grab(call: HttpCall) -> JsonReply {
    let command: PhoneCommand = call.body()?;
    let Admitted { _permit, user, set } =
        call.admit_for(&command.user, RequestClass::Grab, &command.packet).await?;
    let tap = Tap { packet: decode::packet(&command.packet)?, user };

    let (shares_left, claim, has_passphrase) =
        match traces::run(child_span!("packet.grab"), set.red_packet.grab(tap)).await? {
            Grabbed::Available { shares, needs_passphrase } => (shares, None, needs_passphrase),
            Grabbed::Claimed(credit) => (0, Some(json::own_claim(&credit, None)), false),
        };
    json::reply(object! { shares_left: shares_left, claim: claim, has_passphrase: has_passphrase })
}

pub(super) async fn open(call: HttpCall) -> JsonReply {
    let command: PhoneCommand = call.body()?;
    let Admitted { _permit, user, set } =
        call.admit_for(&command.user, RequestClass::Open, &command.packet).await?;
    let tap = Tap { packet: decode::packet(&command.packet)?, user };
    let passphrase = decode::passphrase(&command.passphrase);

    let is_guess = passphrase.is_some();
    let guesses = &call.app.access.guesses;
    if is_guess {
        // Count the guess before the passphrase is compared, so that concurrent or cancelled
        // requests allow no additional guesses.
        guesses.count(user, Instant::now()).map_err(|LockedOut| RequestError::LockedOut)?;
    }

    let opened =
        traces::run(child_span!("packet.open"), set.red_packet.open(tap, passphrase)).await;
    if is_guess && opened != Err(Refusal::WrongPassphrase.into()) {
        guesses.uncount(&user);
    }

    let opened = opened?;
    json::reply(object! { claim: json::own_claim(&opened.credit, Some(opened.status)) })
}

pub(super) async fn packet(call: HttpCall) -> JsonReply {
    let query: PhoneQuery = call.query()?;
    let Admitted { _permit, user, set } =
        call.admit_for(&query.user, RequestClass::Grab, &query.packet).await?;
    let tap = Tap { packet: decode::packet(&query.packet)?, user };

    let details = set.red_packet.packet_details(tap, query.opened.unwrap_or(true)).await?;
    json::reply(json::details(details, user))
}

pub(super) async fn sent(call: HttpCall) -> JsonReply {
    let query: PhoneQuery = call.query()?;
    let Admitted { _permit, user, set } = call.admit(&query.user, RequestClass::List).await?;
    let request = page_request(&query)?;

    let page = lists::sent(&set.shards, user, request)?;
    json::reply(object! {
        packets: list(page.items, json::listed_packet),
        next: json::next_cursor(page.next),
        years: years(&set, user, request, YearJson::of_sent)?,
    })
}

pub(super) async fn received(call: HttpCall) -> JsonReply {
    let query: PhoneQuery = call.query()?;
    let Admitted { _permit, user, set } = call.admit(&query.user, RequestClass::List).await?;
    let request = page_request(&query)?;

    let page = lists::received(&set.shards, user, request)?;
    json::reply(object! {
        received: list(page.items, |received| json::received(received, user)),
        next: json::next_cursor(page.next),
        years: years(&set, user, request, YearJson::of_received)?,
    })
}

/// The cursor and the size of a page. Refuses: `BadField`.
pub(super) fn page_request(query: &PhoneQuery) -> Result<PageRequest, RequestError> {
    let limit = page_size(query.limit, MAX_PAGE_ITEMS)?;
    Ok(PageRequest { after: decode::cursor(&query.cursor)?, limit })
}

/// What a user sent or received in one year.
#[derive(Serialize)]
struct YearJson {
    year: u16,
    count: u64,
    fen: i64,
    luckiest: u64,
}

impl YearJson {
    const fn of_sent(year: u16, YearView { totals, .. }: &YearView) -> Self {
        Self { year, count: totals.sent, fen: totals.sent_fen.0, luckiest: 0 }
    }

    const fn of_received(year: u16, YearView { totals, luckiest }: &YearView) -> Self {
        Self { year, count: totals.received, fen: totals.received_fen.0, luckiest: *luckiest }
    }
}

/// The totals of the years in which the user has some. Only the first page of a list has them.
fn years(
    set: &Set,
    user: UserId,
    page: PageRequest,
    totals_of: fn(u16, &YearView) -> YearJson,
) -> Result<Vec<YearJson>, Failure> {
    if page.after.is_some() {
        return Ok(Vec::new());
    }

    let years = lists::years(&set.shards, user)?;
    let totals = years.iter().map(|(year, view)| totals_of(*year, view));
    Ok(totals.filter(|totals| totals.count > 0).collect())
}
