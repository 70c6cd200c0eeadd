//! Closes the orders that are still open at their deadline, and reports them to their merchants.
//!
//! An order cannot be paid from its deadline on, even if this has not run yet. Every order has a
//! row in an index by deadline, also after it is paid or closed. So rows are deleted only in the
//! order of the index, and a scan can begin behind the deleted ones.
//!
//! Invariant: the index has no row before [`OrderExpiry::scan_from`].

use bytes::Bytes;
use tercet_machine::{Layout as _, RowSource, StoreFailure, TimestampMs};

use crate::cross_shard::LedgerRecord;
use crate::ids::OrderId;
use crate::limits::MAX_EXPIRED_ORDERS;
use crate::order::{Order, OrderState};
use crate::rows;
use crate::state::State;
use crate::transaction::Transaction;
use crate::view::LedgerView;

/// The state of the index of deadlines.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, bilrost::Message)]
pub(crate) struct OrderExpiry {
    scan_from: TimestampMs,
    /// When the newest order was placed.
    last_placed: TimestampMs,
}

/// The first orders of the index of deadlines, as the leader has found them.
#[derive(Clone, Debug, PartialEq, Eq, bilrost::Message)]
pub struct DueOrders {
    /// The orders, by deadline.
    pub orders: Vec<OrderId>,
    /// How many orders the shard had at the time of the scan.
    pub order_count: u64,
    /// When the newest of those was placed.
    pub last_placed: TimestampMs,
}

impl DueOrders {
    /// Up to `MAX_EXPIRED_ORDERS` orders whose deadline has come at `now`.
    pub(crate) fn find(
        state: &State,
        source: &dyn RowSource,
        now: TimestampMs,
    ) -> Result<Option<Self>, StoreFailure> {
        let OrderExpiry { scan_from, last_placed } = state.order_expiry;
        if state.counts.orders == 0 || now < scan_from {
            return Ok(None);
        }
        let [from, to] =
            [scan_from, now.plus(1)].map(|time| rows::order_deadline(time, OrderId(0)));
        let mut orders = Vec::new();
        source.scan(from.as_slice(), to.as_slice(), &mut |key, _| {
            orders.extend(key.last_chunk().map(|id| OrderId(u128::from_be_bytes(*id))));
            orders.len() < MAX_EXPIRED_ORDERS
        })?;
        let due = Self { orders, order_count: state.counts.orders, last_placed };
        Ok(Some(due).filter(|due| !due.orders.is_empty()))
    }

    /// The number of all orders that are open, although their deadline has come at `now`.
    pub(crate) fn count_open(
        state: &State,
        source: &dyn RowSource,
        now: TimestampMs,
    ) -> Result<u64, StoreFailure> {
        let [from, to] = [state.order_expiry.scan_from.min(now), now.plus(1)]
            .map(|time| rows::order_deadline(time, OrderId(0)));
        let mut count = Ok(0_u64);
        source.scan(from.as_slice(), to.as_slice(), &mut |key, _| {
            let id = OrderId(key.last_chunk().map_or(0, |id| u128::from_be_bytes(*id)));
            match (LedgerView::over(source).order(id), &mut count) {
                (Ok(Some(order)), Ok(count)) if order.state == OrderState::Open => {
                    *count = count.saturating_add(1);
                }
                (Err(error), _) => count = Err(StoreFailure(error.to_string())),
                _ => {}
            }
            count.is_ok()
        })?;
        count
    }
}

impl Transaction<'_> {
    /// Adds a new order to the index.
    pub(crate) fn schedule_expiry(&mut self, order: OrderId, deadline: TimestampMs) {
        self.put(rows::order_deadline(deadline, order), Bytes::new());
        self.state.order_expiry.last_placed = self.context.now;
    }

    /// Returns the number of orders that it has closed.
    pub(crate) fn expire_orders(&mut self, due: &DueOrders) -> u32 {
        // An order that was placed after the scan may be due before the listed ones, but not before
        // it was placed.
        let has_new_orders = self.state.counts.orders != due.order_count;
        let mut closed: u32 = 0;
        for &order in &due.orders {
            let row = self.get::<Order>(rows::order(order));
            let Some(row) = row.filter(|row| row.deadline <= self.context.now) else { break };
            let Order { merchant, money, deadline: at, .. } = row;
            self.delete(rows::order_deadline(at, order));
            let bound = if has_new_orders { at.min(due.last_placed) } else { at };
            self.state.order_expiry.scan_from = self.state.order_expiry.scan_from.max(bound);
            if row.state == OrderState::Open {
                let number = row.number.clone();
                self.put(
                    rows::order(order),
                    Order { state: OrderState::Closed(at), ..row }.to_bytes(),
                );
                self.send_order_event(&LedgerRecord::OrderExpired {
                    order,
                    merchant,
                    money,
                    at,
                    number,
                });
                closed = closed.saturating_add(1);
            }
        }
        closed
    }
}
