//! Errors for calls that would need more memory than their budget has left. Such calls are not
//! applied.

use std::time::Duration;

use proto::outcome::{Hint, not_applied};
use tls::{BodyError, Budget, BudgetPermit};
use tonic::Status;

/// Time after which a caller may repeat its call.
const RETRY_AFTER: Duration = Duration::from_millis(100);

fn retry_later(text: &str) -> Status {
    not_applied(text, Hint { retry_after: Some(RETRY_AFTER), ..Hint::default() })
}

/// The error for a request body that exceeded its budget or its deadline.
pub(super) fn body_error_status(fault: BodyError) -> Status {
    retry_later(match fault {
        BodyError::BudgetExhausted => "too many request bytes are in progress; retry later",
        BodyError::TimedOut => "the request did not arrive in time",
    })
}

/// Reserves memory for a response before the call begins. If the budget is exhausted, the call
/// fails as not applied.
pub(super) fn reserve_response(responses: &Budget, bytes: usize) -> Result<BudgetPermit, Status> {
    responses.hold(bytes).ok_or_else(|| retry_later("too many responses are unread; retry later"))
}

#[cfg(test)]
mod tests {
    use proto::outcome::{Outcome, outcome_of};

    use super::*;

    #[test]
    fn a_call_is_refused_without_memory_for_its_response() {
        let budget = Budget::new(100);
        let held = budget.hold(60);
        assert!(reserve_response(&budget, 40).is_ok());
        let Err(refused) = reserve_response(&budget, 41) else { panic!("there is no room") };
        for refused in [
            refused,
            body_error_status(BodyError::BudgetExhausted),
            body_error_status(BodyError::TimedOut),
        ] {
            let outcome = outcome_of(&refused);
            assert!(
                matches!(outcome, Outcome::NotApplied(Hint { retry_after: Some(_), .. })),
                "{refused:?}"
            );
        }
        drop(held);
        assert!(reserve_response(&budget, 100).is_ok());
    }
}
