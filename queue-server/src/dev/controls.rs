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

use std::fmt::Display;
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

use super::PrepareError;
use crate::api::Chaos;
use crate::service::{self, QueueService};

/// The real time that one advance may take.
const ADVANCE_TIMEOUT: Duration = Duration::from_secs(60);
/// How far the clock can be ahead in total: 100 years.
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
        prepare: impl AsyncFn() -> Result<(), PrepareError>,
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

            let answer = match result {
                Ok(()) => (StatusCode::OK, Json(json!({"now": now(service)}))),
                Err(failure) => failure,
            };
            let _ = reply.send(answer);
        }
    }

    async fn reset(
        &self,
        service: &QueueService,
        prepare: impl AsyncFn() -> Result<(), PrepareError>,
    ) -> Result<(), Answer> {
        service::reset(service).await.map_err(internal_error)?;
        if let Some(chaos) = &self.chaos {
            chaos.restart();
        }
        prepare().await.map_err(internal_error)
    }
}

async fn advance(service: &QueueService, by: Duration) -> Result<(), Answer> {
    let left_ms = MAX_ADVANCE_MS.saturating_sub(service.node().replica().clock().advance_ms());
    let by_ms = u64::try_from(by.as_millis()).unwrap_or(u64::MAX);
    if by_ms > left_ms {
        return Err(error(StatusCode::BAD_REQUEST, "the clock can be at most 100 years ahead"));
    }

    timeout(ADVANCE_TIMEOUT, service::advance_clock(service, by_ms)).await.map_err(|_| {
        let reason = format!(
            "the clock has only reached {} within a minute: too much was due on the way, such as \
             the runs of a frequent schedule or the retries for a missing or full queue, or an HTTP \
             subscriber or a worker is slow",
            now(service)
        );
error(StatusCode::UNPROCESSABLE_ENTITY, reason)
    })
}

fn now(service: &QueueService) -> String {
    let time = UNIX_EPOCH + Duration::from_millis(service.node().replica().clock().now_ms());
    humantime::format_rfc3339_millis(time).to_string()
}

fn error(status: StatusCode, reason: impl Display) -> Answer {
    (status, Json(json!({"error": reason.to_string()})))
}

fn internal_error(reason: impl Display) -> Answer {
    error(StatusCode::INTERNAL_SERVER_ERROR, reason)
}

#[derive(Deserialize)]
struct AdvanceQuery {
    by: String,
}

async fn submit_advance(
    State(sender): State<Sender>,
    query: Result<Query<AdvanceQuery>, QueryRejection>,
) -> Answer {
    let Ok(query) = query else {
        return error(StatusCode::BAD_REQUEST, "give a duration, such as ?by=3d");
    };

    match parse_duration(&query.by) {
        Ok(by) => submit(sender, Control::Advance(by)).await,
        Err(reason) => error(StatusCode::BAD_REQUEST, reason),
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
