//! Schedules, which send a message to a queue at the times of a cron expression.

use tercet_proto::queue::v1::{
    DeleteScheduleRequest, ListSchedulesRequest, PauseScheduleRequest, PutScheduleRequest,
    RunScheduleReply, RunScheduleRequest, Schedule, ScheduleStatus,
};

use crate::client::Client;
use crate::error::Error;
use crate::retry_loop::CallTarget;

impl Client {
    /// Creates a schedule, or replaces the one with its name. Returns its next due time, in
    /// milliseconds since the Unix epoch.
    ///
    /// Errors: `Refused`, if the queue does not exist, or if the name, the cron expression, the
    /// time zone or the message is invalid.
    pub async fn put_schedule(&self, queue: &str, schedule: Schedule) -> Result<u64, Error> {
        let request =
            PutScheduleRequest { queue: queue.to_owned(), schedule: Some(schedule), request: None };
        Ok(self.run(request, CallTarget::Queue(queue)).await?.next_ms)
    }

    /// The schedules of a queue, by name.
    ///
    /// Errors: `Refused`, if the queue does not exist.
    pub async fn list_schedules(&self, queue: &str) -> Result<Vec<ScheduleStatus>, Error> {
        let mut schedules = Vec::new();
        let mut after = String::new();
        loop {
            let request = ListSchedulesRequest { queue: queue.to_owned(), after };
            let page = self.run(request, CallTarget::Queue(queue)).await?;
            schedules.extend(page.schedules);
            if page.next.is_empty() {
                return Ok(schedules);
            }
            after = page.next;
        }
    }

    /// Pauses a schedule, or resumes it. The due times during a pause are skipped.
    ///
    /// Errors: `Refused`, if the queue or the schedule does not exist.
    pub async fn set_schedule_paused(
        &self,
        queue: &str,
        name: &str,
        paused: bool,
    ) -> Result<(), Error> {
        let request = PauseScheduleRequest {
            queue: queue.to_owned(),
            name: name.to_owned(),
            paused,
            request: None,
        };
        self.run(request, CallTarget::Queue(queue)).await.map(drop)
    }

    /// Sends the message of a schedule once, now. This does not change when the schedule is next
    /// due.
    ///
    /// Errors: `Refused`, if the queue or the schedule does not exist, or if the queue refuses the
    /// message as in [`Self::send`].
    pub async fn run_schedule(&self, queue: &str, name: &str) -> Result<RunScheduleReply, Error> {
        let request = RunScheduleRequest {
            queue: queue.to_owned(),
            name: name.to_owned(),
            idempotency_key: format!("{:x}", rand::random::<u128>()),
        };
        self.run(request, CallTarget::Queue(queue)).await
    }

    /// Deletes a schedule. Messages that it has sent stay.
    ///
    /// Errors: `Refused`, if the queue or the schedule does not exist.
    pub async fn delete_schedule(&self, queue: &str, name: &str) -> Result<(), Error> {
        let request =
            DeleteScheduleRequest { queue: queue.to_owned(), name: name.to_owned(), request: None };
        self.run(request, CallTarget::Queue(queue)).await.map(drop)
    }
}
