//! Adapts the few replies that gRPC clients need in another form than the other protocols do.

use tercet_proto::Message;
use tercet_proto::queue::v1::{ConfirmHalfReply, ListSchedulesReply, ListSubscriptionsReply};

use crate::service::{ReplyBudget, ServiceResult, ensure_any_success};

pub(super) trait AdaptedReply {
    /// Changes the reply in place, or turns it into an error.
    fn adapt(&mut self) -> ServiceResult<()>;
}

impl AdaptedReply for ConfirmHalfReply {
    fn adapt(&mut self) -> ServiceResult<()> {
        ensure_any_success(self.results.iter().map(|result| (result.refusal, &result.text)))
    }
}

impl AdaptedReply for ListSchedulesReply {
    fn adapt(&mut self) -> ServiceResult<()> {
        if let Some(last) = shorten_page(&mut self.schedules)
            && let Some(schedule) = &last.schedule
        {
            self.next.clone_from(&schedule.name);
        }
        Ok(())
    }
}

impl AdaptedReply for ListSubscriptionsReply {
    fn adapt(&mut self) -> ServiceResult<()> {
        if let Some(last) = shorten_page(&mut self.subscriptions) {
            self.next.clone_from(&last.name);
        }
        Ok(())
    }
}

/// Drops the items that do not fit into a reply. If there were any, returns the last one that
/// stays.
fn shorten_page<M: Message>(items: &mut Vec<M>) -> Option<&M> {
    let mut budget = ReplyBudget::default();
    let first_excess = items.iter().position(|item| !budget.try_reserve(item))?;
    items.truncate(first_excess);
    items.last()
}

#[cfg(test)]
mod tests {
    use tercet_proto::limits::MAX_REPLY_BYTES;
    use tercet_proto::queue::v1::{Schedule, ScheduleStatus};

    use super::*;

    fn large_schedule(number: usize) -> ScheduleStatus {
        let name = format!("{number:04}");
        let schedule = Schedule { name, body: vec![0; 8_192].into(), ..Schedule::default() };
        ScheduleStatus { schedule: Some(schedule), ..ScheduleStatus::default() }
    }

    #[test]
    fn a_list_that_a_stub_would_refuse_goes_on_with_another_page() {
        let schedules = (1..=1_000).map(large_schedule).collect();
        let mut reply = ListSchedulesReply { schedules, next: String::new() };
        reply.adapt().expect("a list is not refused");

        assert!(reply.encoded_len() <= MAX_REPLY_BYTES);
        assert_eq!(reply.next, format!("{:04}", reply.schedules.len()));
    }
}
