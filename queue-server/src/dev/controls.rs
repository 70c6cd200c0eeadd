//! The routes with which a test controls `tercet dev`. No other server has them.
//!
//! | route | effect |
//! |---|---|
//! | `GET /_tercet/clock` | none |
//! | `POST /_tercet/clock/advance?by=3d` | moves the clock, and waits for everything that becomes due |
//! | `POST /_tercet/reset` | deletes everything, sets the clock back, and prepares the server again |
//!
//! Each answers with the server's time, as `{"now": "2027-01-31T09:00:00.000Z"}`, or with
//! `{"error": "…"}`. They run one at a time.

use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use axum::extract::rejection::QueryRejection;
use axum::extract::{Query, State};
use axum::http::StatusCode;
use axum::routing::{get, post};
use axum::{Json, Router};
use serde::Deserialize;
use serde_json::{Value, json};
use tercet_proto::controls::parse_duration;
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;

use crate::api::Chaos;
use crate::service::{self, QueueService};

/// The real time that one advance may take.
const ADVANCE_TIMEOUT: Duration = Duration::from_secs(60);
/// How far the clock can be ahead in all: 100 years.
const MAX_ADVANCE_MS: u64 = 36_500 * 86_400_000;

type Answer = (StatusCode, Json<Value>);
type Sender = mpsc::Sender<(Control, oneshot::Sender<Answer>)>;

enum Control {
    ReadClock,
    Advance(Duration),
    Reset,
}

/// The requests of the routes.
pub(super) struct Controls {
    requests: mpsc::Receiver<(Control, oneshot::Sender<Answer>)>,
    chaos: Option<Arc<Chaos>>,
}

impl Controls {
    pub(super) fn new(chaos: Option<Arc<Chaos>>) -> (Self, Router) {
        let (sender, requests) = mpsc::channel(1);
        let routes = Router::new()
            .route("/_tercet/clock", get(|State(it)| submit(it, Control::ReadClock)))
            .route("/_tercet/clock/advance", post(submit_advance))
            .route("/_tercet/reset", post(|State(it)| submit(it, Control::Reset)))
            .with_state(sender);
        (Self { requests, chaos }, routes)
    }

    /// Answers requests for as long as the routes exist. `prepare` creates what a new server has.
    pub(super) async fn serve(
        mut self,
        service: &QueueService,
        prepare: impl AsyncFn() -> Result<(), String>,
    ) {
        while let Some((control, mut reply)) = self.requests.recv().await {
            let result = match control {
                Control::ReadClock => Ok(()),
                Control::Advance(by) => tokio::select! {
                    result = advance(service, by) => result,
                    // The test has given up, and the next one must not wait.
                    () = reply.closed() => continue,
                },
                Control::Reset => service.resets().run(self.reset(service, &prepare)).await,
            };
            let answer = result.map(|()| (StatusCode::OK, Json(json!({"now": now(service)}))));
            let _ = reply.send(answer.unwrap_or_else(|error| error));
        }
    }

    async fn reset(
        &self,
        service: &QueueService,
        prepare: impl AsyncFn() -> Result<(), String>,
    ) -> Result<(), Answer> {
        let failed = |reason: String| error(StatusCode::INTERNAL_SERVER_ERROR, &reason);
        service::reset(service).await.map_err(|reason| failed(reason.to_string()))?;
        self.chaos.iter().for_each(|chaos| chaos.restart());
        prepare().await.map_err(failed)
    }
}

async fn advance(service: &QueueService, by: Duration) -> Result<(), Answer> {
    let room_ms = MAX_ADVANCE_MS.saturating_sub(service.node().replica().clock().advance_ms());
    let by_ms = u64::try_from(by.as_millis()).ok().filter(|by_ms| *by_ms <= room_ms);
    let too_far = || error(StatusCode::BAD_REQUEST, "the clock can be at most 100 years ahead");
    let advanced = service::advance_clock(service, by_ms.ok_or_else(too_far)?);
    timeout(ADVANCE_TIMEOUT, advanced).await.map_err(|_| {
        let reason = format!(
            "the clock has only reached {} within a minute: too much was due on the way, such as \
             the runs of a frequent schedule or the retries for a missing or full queue, or an HTTP \
             subscriber or a worker is slow",
            now(service)
        );
        error(StatusCode::UNPROCESSABLE_ENTITY, &reason)
    })
}

fn now(service: &QueueService) -> String {
    let time = UNIX_EPOCH + Duration::from_millis(service.node().replica().clock().now_ms());
    humantime::format_rfc3339_millis(time).to_string()
}

fn error(status: StatusCode, reason: &str) -> Answer {
    (status, Json(json!({"error": reason})))
}

#[derive(Deserialize)]
struct AdvanceQuery {
    by: String,
}

async fn submit_advance(
    State(sender): State<Sender>,
    query: Result<Query<AdvanceQuery>, QueryRejection>,
) -> Answer {
    let query = query.map_err(|_| "give a duration, such as ?by=3d".to_owned());
    match query.and_then(|query| parse_duration(&query.by)) {
        Ok(by) => submit(sender, Control::Advance(by)).await,
        Err(reason) => error(StatusCode::BAD_REQUEST, &reason),
    }
}

async fn submit(sender: Sender, control: Control) -> Answer {
    let (reply, answer) = oneshot::channel();
    // If this fails, so does the wait.
    let _ = sender.send((control, reply)).await;
    answer
        .await
        .unwrap_or_else(|_| error(StatusCode::SERVICE_UNAVAILABLE, "the server is stopping"))
}
