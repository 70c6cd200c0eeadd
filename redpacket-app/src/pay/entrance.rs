//! The single entry point for all payments of users: packets, orders, top-ups and withdrawals.
//!
//! Invariant: a payment that was booked is never reported as refused. A password, a limit or a
//! permission can change between a payment and its repeat, so the id is looked up before them.

use tercet_machine::{LoadError, RowSource};

use crate::failure::Failure;
use crate::pay::Pay;

/// A payment with its payer, its id and its terms.
pub(crate) trait Payment {
    /// The ledger's record of an earlier attempt.
    type Booking;
    type Receipt;

    /// Finds this payment in the rows of the ledger, if it was booked with the same terms.
    fn find(&self, rows: &dyn RowSource) -> Result<Option<Self::Booking>, LoadError>;

    /// Checks the password and everything else, and books the payment.
    async fn book(&self, pay: &Pay, password: &str) -> Result<Self::Receipt, Failure>;

    /// Answers a repeat. No password was checked, so this must not move money.
    async fn confirm(&self, pay: &Pay, booking: Self::Booking) -> Result<Self::Receipt, Failure>;
}

impl Pay {
    /// Makes a payment once. The caller is authenticated as its payer. Refuses: as
    /// [`Payment::book`].
    pub(crate) async fn submit<P: Payment>(
        &self,
        payment: P,
        password: &str,
    ) -> Result<P::Receipt, Failure> {
        let ledger = &self.shards.ledger;
        if let Some(booking) = ledger.read_local(|state| payment.find(state.rows))? {
            return payment.confirm(self, booking).await;
        }

        let refusal = match payment.book(self, password).await {
            Err(refusal @ Failure::Refused(_)) => refusal,
            result => return result,
        };

        // This node may be behind the one that has booked it.
        match ledger.read_linearizable(|state| payment.find(state.rows)).await? {
            Some(booking) => payment.confirm(self, booking).await,
            None => Err(refusal),
        }
    }
}
