//! A merchant's daily reconciliation file: every journal entry of its account in one day, as CSV.
//!
//! The first row has the opening balance and the last row the closing balance, both read from the
//! ledger. A file without the last row is incomplete.

use std::fmt::Write as _;
use std::sync::Arc;
use std::time::UNIX_EPOCH;

use futures::{Stream, StreamExt as _, stream};
use redpacket_ledger::limits::MAX_PAGE_ITEMS;
use redpacket_ledger::{
    AccountId, Fen, JournalNumber, LedgerView, OrderId, StatementLine, StatementOrder,
    StatementQuery,
};
use redpacket_packets::limits::YEAR_ZONE_MS as CHINA_UTC_OFFSET_MS;
use tercet_machine::{LoadError, TimestampMs};

use crate::failure::{Failure, RequestError};
use crate::sets::SetShards;
use crate::tenpay::statement::{kind_name, subject_of};

const DAY_MS: u64 = 24 * 3_600_000;
const HEADER: &str = "kind,entry,time_ms,order,number,amount_fen,balance_fen,refund\n";

/// The end of the period that a file covers, and the merchant's balances at its start and its end.
struct Period {
    before: TimestampMs,
    opening: Fen,
    closing: Fen,
}

/// The file of a day, in chunks. For a day that has not ended, it has the entries until now, and
/// its last row is `interim` instead of `closing`. Refuses: `DayInvalid`.
pub(crate) async fn reconciliation_file(
    shards: Arc<SetShards>,
    merchant: AccountId,
    day: &str,
) -> Result<impl Stream<Item = Result<String, Failure>> + use<>, Failure> {
    let from = start_of_day(day).ok_or(RequestError::DayInvalid)?;
    let day_end = from.plus(DAY_MS);

    let read = shards.ledger.read_linearizable_with_time(|state| {
        let view = LedgerView::over(state.rows);
        // The file ends before the current millisecond, in which more entries may be booked.
        let before = day_end.min(state.now);
        let opening = view.balance_at(merchant, from)?;
        let closing = view.balance_at(merchant, before)?;
        Ok::<_, LoadError>(Period { before, opening, closing })
    });
    let Period { before, opening, closing } = read.await?;
    if before < from {
        return Err(RequestError::DayInvalid.into());
    }

    let opening_rows = format!("{HEADER}opening,,{},,,0,{},\n", from.0, opening.0);
    let kind = if before == day_end { "closing" } else { "interim" };
    let closing_row = format!("{kind},,{},,,0,{},\n", before.0, closing.0);

    let mut query = Some(StatementQuery {
        order: StatementOrder::OldestFirst,
        from: Some(from),
        before: Some(before),
        limit: MAX_PAGE_ITEMS,
        ..StatementQuery::default()
    });
    let pages = std::iter::from_fn(move || {
        let page_query = query.take()?;
        Some(read_page(&shards, merchant, page_query).map(|(rows, next)| {
            query = next;
            rows
        }))
    });

    // Yield between pages, so that a large file does not starve other tasks.
    let chunks = [Ok(opening_rows)].into_iter().chain(pages).chain([Ok(closing_row)]);
    Ok(stream::iter(chunks).then(|chunk| async {
        tokio::task::yield_now().await;
        chunk
    }))
}

/// Returns the CSV rows of one page of the statement, and the query for the next page if there is
/// one.
fn read_page(
    shards: &SetShards,
    merchant: AccountId,
    query: StatementQuery,
) -> Result<(String, Option<StatementQuery>), Failure> {
    let shard = &shards.ledger;
    let page =
        shard.read_local(|state| LedgerView::over(state.rows).statement(merchant, &query))?;

    let mut rows = String::new();
    for line in &page.lines {
        let StatementLine { number, change, balance, entry, .. } = line;
        let subject = subject_of(shards, line)?;
        let order = subject.order.map_or_else(String::new, |order| format!("{:032x}", order.0));
        let kind = kind_name(line);
        let order_number = csv_text(&subject.order_number);
        let refund = refund_number(shards, subject.order, *number)?;

        // Writing to a String cannot fail.
        let _ = writeln!(
            rows,
            "{kind},{},{},{order},{order_number},{},{},{refund}",
            number.0, entry.at.0, change.0, balance.0
        );
    }

    Ok((rows, page.next.map(|next| StatementQuery { cursor: Some(next), ..query })))
}

/// The merchant's number for the refund that a journal entry has booked, as a field of the file.
/// Empty for other entries.
fn refund_number(
    shards: &SetShards,
    order: Option<OrderId>,
    entry: JournalNumber,
) -> Result<String, Failure> {
    let Some(order) = order else { return Ok(String::new()) };
    let next = shards
        .ledger
        .read_local(|state| LedgerView::over(state.rows).refunds_of(order, entry, 1))?;
    let own = next.into_iter().find(|(booked, _)| *booked == entry);
    Ok(own.map(|(_, number)| csv_text(&String::from_utf8_lossy(&number))).unwrap_or_default())
}

/// Quotes a text. One that a spreadsheet would run as a formula gets an apostrophe in front.
fn csv_text(text: &str) -> String {
    let is_formula =
        text.starts_with(|first: char| first.is_whitespace() || "=+-@".contains(first));
    format!("\"{}{}\"", if is_formula { "'" } else { "" }, text.replace('"', "\"\""))
}

/// Midnight in China at the start of a day such as `2026-02-17`.
fn start_of_day(day: &str) -> Option<TimestampMs> {
    if day.len() != "YYYY-MM-DD".len() || !day.is_ascii() {
        return None;
    }

    let midnight_utc = humantime::parse_rfc3339(&format!("{day}T00:00:00Z")).ok()?;
    let since_epoch = midnight_utc.duration_since(UNIX_EPOCH).ok()?;
    u64::try_from(since_epoch.as_millis()).ok()?.checked_sub(CHINA_UTC_OFFSET_MS).map(TimestampMs)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_order_number_is_never_a_formula() {
        for (text, expected) in [("a-1", r#""a-1""#), ("=1+1", r#""'=1+1""#), ("@\"", r#""'@""""#)]
        {
            assert_eq!(csv_text(text), expected);
        }
    }

    #[test]
    fn day_starts_at_midnight_in_china() {
        assert_eq!(start_of_day("2026-01-01"), Some(TimestampMs(1_767_196_800_000)));
        for day in ["2026-02-30", "2026-1-1", "1970-01-01", "today", "", "２０２6"] {
            assert_eq!(start_of_day(day), None, "{day}");
        }
    }
}
