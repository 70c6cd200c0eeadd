//! The memory that the calls of one API may use, for request bodies and for unread responses.
//!
//! Each key pair may use only a part of a budget, its *share*, so that it cannot make the calls of
//! other key pairs fail. A request that exceeds its share is refused and not applied. A response
//! that exceeds its share is replaced by an error with an unknown outcome, because its call has
//! already run. The messages in such a response are delivered again when their leases end.

use std::net::IpAddr;
use std::time::Duration;

use tercet_net::{BodyError, Budget, BudgetPermit, SharedBudget};
use tercet_proto::outcome::{CALL_TOO_LARGE, Hint, not_applied, refused};
use tonic::{Code, Status};

use super::limits::{KEY_SHARE_BYTES, REQUEST_BUDGET_BYTES, RESPONSE_BUDGET_BYTES};
use crate::service::{Caller, ServiceRefusal};

/// The error text for a request that exceeds its budget.
pub(super) const REQUEST_BUDGET_EXHAUSTED: &str =
    "too many request bytes are in progress; retry later";
/// Time after which a caller may repeat its call.
const RETRY_AFTER: Duration = Duration::from_millis(100);

/// The budgets of one API.
pub(super) struct ApiBudgets {
    requests: SharedBudget,
    responses: SharedBudget,
}

impl ApiBudgets {
    pub(super) fn new() -> Self {
        Self {
            requests: SharedBudget::new(REQUEST_BUDGET_BYTES, KEY_SHARE_BYTES),
            responses: SharedBudget::new(RESPONSE_BUDGET_BYTES, KEY_SHARE_BYTES),
        }
    }

    /// The budget for the caller's request bodies.
    pub(super) fn requests(&self, caller: &Caller) -> Budget {
        share_of(&self.requests, caller)
    }

    /// The budget for the caller's unread responses.
    pub(super) fn responses(&self, caller: &Caller) -> Budget {
        share_of(&self.responses, caller)
    }

    /// The budget for the unread responses of a client that has not authenticated.
    pub(super) fn responses_of_address(&self, address: IpAddr) -> Budget {
        self.responses.of_address(Some(address))
    }

    /// Takes a key pair's whole share of the request budget.
    #[cfg(test)]
    pub(super) fn exhaust_requests(&self, key_id: &str) -> BudgetPermit {
        self.requests.of(key_id).try_reserve(KEY_SHARE_BYTES).expect("the share is unused")
    }

    /// Takes a key pair's whole share of the response budget.
    #[cfg(test)]
    pub(super) fn exhaust_responses(&self, key_id: &str) -> BudgetPermit {
        self.responses.of(key_id).try_reserve(KEY_SHARE_BYTES).expect("the share is unused")
    }
}

/// Callers without a key pair exist only on test servers, and may use the whole budget.
fn share_of(budget: &SharedBudget, caller: &Caller) -> Budget {
    if caller.has_key() { budget.of(caller.name()) } else { budget.whole() }
}

fn retry_later(text: &str) -> Status {
    not_applied(text, Hint { retry_after: Some(RETRY_AFTER), ..Hint::default() })
}

/// The gRPC error for a request that was not read.
pub(super) fn message_error_status(error: BodyError) -> Status {
    match error {
        BodyError::BudgetExhausted | BodyError::Incomplete => retry_later(&error.to_string()),
        BodyError::TooLarge => refused(Code::InvalidArgument, CALL_TOO_LARGE, &error.to_string()),
        BodyError::Compressed => Status::unimplemented(error.to_string()),
        BodyError::UnknownField { .. } => {
            ServiceRefusal::FieldUnusable.because(error.to_string()).into()
        }
    }
}

/// Reserves memory for a response before a gRPC call begins. If the budget is exhausted, the
/// call fails as not applied.
pub(super) fn reserve_response(responses: &Budget, bytes: usize) -> Result<BudgetPermit, Status> {
    responses
        .try_reserve(bytes)
        .ok_or_else(|| retry_later("too many responses are unread; retry later"))
}

#[cfg(test)]
mod tests {
    use crate::service::Origin;
    use tercet_proto::outcome::{Outcome, outcome_of};

    use super::*;

    #[test]
    fn callers_without_a_key_pair_may_use_the_whole_budget() {
        let (budgets, caller) = (ApiBudgets::new(), Caller::keyless("dev", Origin::LOCAL));
        assert!(budgets.requests(&caller).try_reserve(REQUEST_BUDGET_BYTES).is_some());
        assert!(budgets.responses(&caller).try_reserve(RESPONSE_BUDGET_BYTES).is_some());
    }

    #[test]
    fn a_call_is_refused_without_memory_for_its_response() {
        let budget = Budget::new(100);
        let permit = budget.try_reserve(60);
        assert!(reserve_response(&budget, 40).is_ok());
        let Err(refused) = reserve_response(&budget, 41) else { panic!("the budget is exceeded") };
        for refused in [
            refused,
            message_error_status(BodyError::BudgetExhausted),
            message_error_status(BodyError::Incomplete),
        ] {
            let outcome = outcome_of(&refused);
            assert!(
                matches!(outcome, Outcome::NotApplied(Hint { retry_after: Some(_), .. })),
                "{refused:?}"
            );
        }
        drop(permit);
        assert!(reserve_response(&budget, 100).is_ok());
    }
}
