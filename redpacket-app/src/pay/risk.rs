//! Risk checks for payments: an external risk system, if there is one, assesses orders and packets.
//! Even without a risk system, payments of orders have a maximum amount and a rate limit for each
//! payer.
//!
//! If the risk system does not answer, small payments are allowed and large ones fail, so that
//! everyday purchases still work while it restarts.
//!
//! Only new payments are checked. A repeated request must return the result of the first request.

use std::sync::Arc;

use futures::future::BoxFuture;
use redpacket_ledger::{AccountId, OrderId};
use tokio::time::timeout;

use crate::failure::{Failure, RequestError};
use crate::limits::{MAX_RISK_FAIL_OPEN_FEN, MAX_RISK_PAYMENT_FEN, RISK_BURST, RISK_TIMEOUT};
use crate::overload::rate_limits::KeyedRateLimiter;

/// A payment before it is made.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PaymentAttempt {
    pub(crate) payer: AccountId,
    /// `None` if the payment is for a packet.
    pub(crate) merchant: Option<AccountId>,
    pub(crate) order: OrderId,
    pub(crate) fen: i64,
}

/// Why the risk system has given no verdict.
#[derive(Clone, Debug, thiserror::Error)]
pub(crate) enum RiskError {
    #[error("{0}")]
    Call(Arc<dyn std::error::Error + Send + Sync>),
    #[error("no reply in time")]
    Timeout,
}

/// The client of a risk system.
pub(crate) trait RiskClient: Send + Sync {
    /// Whether the payment is allowed. Fails if the risk system does not answer.
    fn is_allowed(&self, attempt: PaymentAttempt) -> BoxFuture<'_, Result<bool, RiskError>>;
}

/// The risk checks of a node.
pub(crate) struct RiskCheck {
    payer_rate_limiter: KeyedRateLimiter<AccountId>,
    client: Option<Arc<dyn RiskClient>>,
}

impl RiskCheck {
    pub(crate) fn new(client: Option<Arc<dyn RiskClient>>) -> Self {
        Self { payer_rate_limiter: KeyedRateLimiter::per_second(1, RISK_BURST), client }
    }

    /// Whether an external risk system is configured.
    pub(crate) const fn has_client(&self) -> bool {
        self.client.is_some()
    }

    /// Refuses: `TooRisky`. Errors: `Busy` if the payer exceeds the rate limit, and `NotApplied` if
    /// the payment is large and the risk system does not answer.
    pub(crate) async fn check(&self, attempt: PaymentAttempt) -> Result<(), Failure> {
        if attempt.fen > MAX_RISK_PAYMENT_FEN {
            return Err(RequestError::TooRisky.into());
        }
        if attempt.merchant.is_some() {
            self.payer_rate_limiter.check(&attempt.payer)?;
        }

        let Some(client) = &self.client else { return Ok(()) };
        let error = match timeout(RISK_TIMEOUT, client.is_allowed(attempt)).await {
            Ok(Ok(true)) => return Ok(()),
            Ok(Ok(false)) => return Err(RequestError::TooRisky.into()),
            Ok(Err(error)) => error,
            Err(_) => RiskError::Timeout,
        };

        tracing::warn!(
            error = error.to_string(),
            fen = attempt.fen,
            "the risk system does not answer"
        );
        if attempt.fen <= MAX_RISK_FAIL_OPEN_FEN {
            return Ok(());
        }
        Err(Failure::NotApplied("the risk system does not answer".to_owned()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a fixed answer. With `None` it never answers.
    struct FakeRiskClient(Option<Result<bool, RiskError>>);

    impl RiskClient for FakeRiskClient {
        fn is_allowed(&self, _: PaymentAttempt) -> BoxFuture<'_, Result<bool, RiskError>> {
            match self.0.clone() {
                Some(answer) => Box::pin(std::future::ready(answer)),
                None => Box::pin(std::future::pending()),
            }
        }
    }

    #[tokio::test]
    async fn only_small_payments_are_allowed_without_an_answer() {
        let (small, large, too_large) =
            (MAX_RISK_FAIL_OPEN_FEN, MAX_RISK_FAIL_OPEN_FEN + 1, MAX_RISK_PAYMENT_FEN + 1);
        let refused = || Err(Failure::from(RequestError::TooRisky));
        let unavailable = || Err(Failure::NotApplied("the risk system does not answer".to_owned()));
        let down = RiskError::Call(Arc::new(std::io::Error::other("down")));
        let table = [
            (Some(Ok(true)), small, Ok(())),
            (Some(Ok(true)), large, Ok(())),
            (Some(Ok(true)), too_large, refused()),
            (Some(Ok(false)), small, refused()),
            (Some(Err(down.clone())), small, Ok(())),
            (Some(Err(down)), large, unavailable()),
            (None, small, Ok(())),
            (None, large, unavailable()),
        ];
        for (answer, fen, expected) in table {
            let risk = RiskCheck::new(Some(Arc::new(FakeRiskClient(answer.clone()))));
            let (payer, merchant, order) = (AccountId(1), Some(AccountId(2)), OrderId(3));
            let attempt = PaymentAttempt { payer, merchant, order, fen };
            assert_eq!(risk.check(attempt).await, expected, "{answer:?} {fen}");
        }
    }

    #[tokio::test]
    async fn payments_of_a_user_are_rate_limited() {
        let risk = RiskCheck::new(None);
        let attempt = |payer| PaymentAttempt {
            payer: AccountId(payer),
            merchant: Some(AccountId(2)),
            order: OrderId(3),
            fen: 1,
        };
        for _ in 0..RISK_BURST.as_secs() {
            assert_eq!(risk.check(attempt(1)).await, Ok(()));
        }
        assert!(matches!(risk.check(attempt(1)).await, Err(Failure::Busy { .. })));
        assert_eq!(risk.check(attempt(9)).await, Ok(()), "another payer");
    }
}
