//! Closes the orders that are still open at their deadline, and reports them to their merchants.
//!
//! An order cannot be paid from its deadline on, even if this has not run yet. Every order has a
//! row in an index by deadline, also after it is paid or closed. So rows are deleted only in the
//! order of the index, and a scan can begin after the deleted ones.
//!
//! Invariant: the index has no row before [`OrderExpiry::scan_from`].

use bytes::Bytes;
use tercet_machine::{Count as _, Layout as _, RowSource, StoreFailure, TimestampMs};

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
    /// The lower bound of the deadlines in the index.
    #[bilrost(1)]
    scan_from: TimestampMs,
    /// When the newest order was placed.
    #[bilrost(2)]
    last_placed: TimestampMs,
}

/// The first orders of the index of deadlines, as the leader has found them.
#[derive(Clone, Debug, PartialEq, Eq, bilrost::Message)]
pub struct DueOrders {
    /// The orders, by deadline.
    #[bilrost(1)]
    pub orders: Vec<OrderId>,
    /// How many orders the shard had at the time of the scan.
    #[bilrost(2)]
    pub order_count: u64,
    /// When the newest of those was placed.
    #[bilrost(3)]
    pub last_placed: TimestampMs,
}

impl DueOrders {
    /// Up to `MAX_EXPIRED_ORDERS` orders whose deadline is not after `now`, or `None` if there are
    /// none.
    pub(crate) fn find(
        state: &State,
        source: &dyn RowSource,
        now: TimestampMs,
    ) -> Result<Option<Self>, StoreFailure> {
        let OrderExpiry { scan_from, last_placed } = state.order_expiry;
        if state.counts.orders == 0 || now < scan_from {
            return Ok(None);
        }

        let from = rows::order_deadline(scan_from, OrderId(0));
        let to = rows::order_deadline(now.plus(1), OrderId(0));
        let mut orders = Vec::new();
        source.scan(from.as_slice(), to.as_slice(), &mut |key, _| {
            orders.extend(rows::last_order_id(key));
            orders.len() < MAX_EXPIRED_ORDERS
        })?;

        if orders.is_empty() {
            return Ok(None);
        }
        Ok(Some(Self { orders, order_count: state.counts.orders, last_placed }))
    }

    /// The number of orders that are still open, although their deadline is not after `now`.
    pub(crate) fn count_open(
        state: &State,
        source: &dyn RowSource,
        now: TimestampMs,
    ) -> Result<u64, StoreFailure> {
        let from = rows::order_deadline(state.order_expiry.scan_from.min(now), OrderId(0));
        let to = rows::order_deadline(now.plus(1), OrderId(0));

        let mut count = 0_u64;
        let mut failure = None;
        source.scan(from.as_slice(), to.as_slice(), &mut |key, _| {
            let id = rows::last_order_id(key).unwrap_or_default();
            match LedgerView::over(source).order(id) {
                Ok(Some(order)) if order.state == OrderState::Open => count.increase(1),
                Ok(_) => {}
                Err(error) => failure = Some(StoreFailure::new(error.to_string())),
            }
            failure.is_none()
        })?;

        match failure {
            Some(failure) => Err(failure),
            None => Ok(count),
        }
    }
}

impl Transaction<'_> {
    /// Adds a new order to the index.
    pub(crate) fn schedule_expiry(&mut self, order: OrderId, deadline: TimestampMs) {
        self.put(rows::order_deadline(deadline, order), Bytes::new());
        self.state.order_expiry.last_placed = self.context.now;
    }

    /// Removes the listed orders from the index, up to the first one that is not due. Closes those
    /// that are still open, and returns their number.
    pub(crate) fn expire_orders(&mut self, due: &DueOrders) -> u32 {
        // An order that was placed after the scan may be due before the listed ones, but not before
        // it was placed.
        let has_new_orders = self.state.counts.orders != due.order_count;
        let mut closed: u32 = 0;
        for &order in &due.orders {
            let Some(row) = self.get::<Order>(rows::order(order)) else { break };
            let deadline = row.deadline;
            if deadline > self.context.now {
                break;
            }

            self.delete(rows::order_deadline(deadline, order));
            let bound = if has_new_orders { deadline.min(due.last_placed) } else { deadline };
            self.state.order_expiry.scan_from = self.state.order_expiry.scan_from.max(bound);

            if row.state == OrderState::Open {
                self.close_expired_order(order, row);
                closed.increase(1);
            }
        }
        closed
    }

    /// Closes an order as of its deadline, and reports that to its merchant.
    fn close_expired_order(&mut self, order: OrderId, row: Order) {
        let event = LedgerRecord::OrderExpired {
            order,
            merchant: row.merchant,
            money: row.money,
            at: row.deadline,
            number: row.number.clone(),
        };
        let state = OrderState::Closed(row.deadline);
        self.put(rows::order(order), Order { state, ..row }.to_bytes());
        self.send_order_event(&event);
    }
}
