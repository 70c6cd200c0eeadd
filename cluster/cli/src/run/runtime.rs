//! One process of a handler, and the Runtime API that it calls on a loopback port of its own.
//!
//! ```text
//!  process ── GET  invocation/next ─────────> waits for an event
//!          ── POST invocation/ID/response ──> or …/error, and then it asks again
//! ```
//!
//! Source: "Using the Lambda runtime API for custom runtimes" in the Lambda Developer Guide.

use std::ffi::OsString;
use std::net::Ipv4Addr;
use std::process::Stdio;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use axum::extract::{DefaultBodyLimit, Path, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse as _, Response};
use axum::routing::{get, post};
use axum::{Json, Router};
use bytes::Bytes;
use rustix::process::{Pid, Signal, kill_process_group};
use serde_json::{Value, json};
use tercet_proto::ids::uuid;
use tercet_proto::sqs::arn;
use tokio::net::TcpListener;
use tokio::process::{Child, Command};
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::error::HandlerError;
use super::own_user::OwnUserListener;
use crate::limits::{HANDLER_START_TIMEOUT, HANDLER_STOP_TIMEOUT, MAX_HANDLER_RESPONSE_BYTES};
use crate::output::printable;
use crate::units::millis;

/// What Lambda calls a function.
pub(super) struct Function {
    pub(super) name: String,
    pub(super) region: String,
    /// The program and its arguments.
    pub(super) command: Vec<OsString>,
}

/// A call of the Runtime API.
enum Call {
    /// The process waits for an event.
    Next(oneshot::Sender<Response>),
    /// It has handled the event with this request id.
    Outcome(String, Result<Bytes, HandlerError>),
    /// It cannot load its handler, for this reason.
    InitError(String),
}

/// A running process. Dropping it kills the process, with those that it has started.
pub(super) struct Runtime {
    child: Child,
    group: Option<Pid>,
    function_arn: String,
    calls: mpsc::Receiver<Call>,
    /// The call with which the process waits for an event.
    waiting: Option<oneshot::Sender<Response>>,
    _server: JoinSet<std::io::Result<()>>,
}

impl Runtime {
    /// Serves the Runtime API on a new port, and starts the process.
    pub(super) async fn start(function: &Function) -> Result<Self, HandlerError> {
        let listener =
            TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.map_err(HandlerError::Listen)?;
        let address = listener.local_addr().map_err(HandlerError::Listen)?;
        let (sender, calls) = mpsc::channel(1);
        let mut server = JoinSet::new();
        server.spawn(axum::serve(OwnUserListener(listener), routes(sender)).into_future());

        let (program, arguments) = function.command.split_first().ok_or(HandlerError::NoCommand)?;
        let child = Command::new(program)
            .args(arguments)
            .envs(default_variables(function).filter(|(name, _)| std::env::var_os(name).is_none()))
            .env("AWS_LAMBDA_RUNTIME_API", address.to_string())
            .stdin(Stdio::null())
            // Ctrl-C must not reach it, because it has to finish its event.
            .process_group(0)
            .spawn()
            .map_err(|source| HandlerError::Spawn { program: program.clone(), source })?;

        Ok(Self {
            group: child.id().and_then(|id| Pid::from_raw(id.try_into().ok()?)),
            child,
            function_arn: arn("lambda", &function.region, &format!("function:{}", function.name)),
            calls,
            waiting: None,
            _server: server,
        })
    }

    /// Waits until the process asks for an event. After an error it is of no further use.
    pub(super) async fn wait_until_idle(&mut self) -> Result<(), HandlerError> {
        let asks = async {
            while self.waiting.as_ref().is_none_or(oneshot::Sender::is_closed) {
                if let Call::Next(waiting) = self.next_call().await? {
                    self.waiting = Some(waiting);
                }
            }
            Ok(())
        };

        timeout(HANDLER_START_TIMEOUT, asks).await.unwrap_or(Err(HandlerError::NeverAsked))
    }

    /// Gives the idle process an event, and waits for its response.
    pub(super) async fn invoke(
        &mut self,
        event: Bytes,
        limit: Duration,
    ) -> Result<Bytes, HandlerError> {
        let id = uuid(rand::random());
        let deadline = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default() + limit;
        let headers = [
            ("content-type", "application/json".to_owned()),
            ("lambda-runtime-aws-request-id", id.clone()),
            ("lambda-runtime-deadline-ms", millis(deadline).to_string()),
            ("lambda-runtime-invoked-function-arn", self.function_arn.clone()),
            ("lambda-runtime-trace-id", new_trace_header()),
        ];

        let waiting = self.waiting.take().ok_or(HandlerError::NotIdle)?;
        if waiting.send((headers, event).into_response()).is_err() {
            return Err(HandlerError::Disconnected);
        }

        loop {
            match self.next_call().await? {
                Call::Outcome(of, result) if of == id => return result,
                Call::Next(waiting) => {
                    self.waiting = Some(waiting);
                    return Err(HandlerError::ResponseSkipped);
                }
                Call::Outcome(..) | Call::InitError(_) => {}
            }
        }
    }

    /// Waits for the next call of the process. Fails if the process has ended, or cannot load its
    /// handler.
    async fn next_call(&mut self) -> Result<Call, HandlerError> {
        tokio::select! {
            biased;
            Some(call) = self.calls.recv() => match call {
                Call::InitError(reason) => Err(HandlerError::InitFailed(reason)),
                call => Ok(call),
            },
            status = self.child.wait() => Err(match status {
                Ok(status) => HandlerError::Exited(status),
                Err(error) => HandlerError::Lost(error),
            }),
        }
    }

    /// Lets the process end by itself, if it does so soon.
    pub(super) async fn stop(mut self) {
        self.signal(Signal::TERM);
        let _ = timeout(HANDLER_STOP_TIMEOUT, self.child.wait()).await;
    }

    fn signal(&self, signal: Signal) {
        if let Some(group) = self.group {
            // It fails if all processes of the group have ended.
            let _ = kill_process_group(group, signal);
        }
    }
}

impl Drop for Runtime {
    fn drop(&mut self) {
        self.signal(Signal::KILL);
    }
}

/// A trace of X-Ray that is not sampled. Without one, Powertools logs an error for each record.
fn new_trace_header() -> String {
    let now_s = UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
    let root = rand::random::<u128>() >> 32;
    format!("Root=1-{now_s:08x}-{root:024x};Parent={:016x};Sampled=0", rand::random::<u64>())
}

/// The variables that Lambda sets, and that runtimes and libraries read.
fn default_variables(function: &Function) -> impl Iterator<Item = (&'static str, OsString)> {
    let Function { name, region, command } = function;
    [
        ("AWS_LAMBDA_FUNCTION_NAME", name.into()),
        ("AWS_LAMBDA_FUNCTION_VERSION", "$LATEST".into()),
        ("AWS_LAMBDA_FUNCTION_MEMORY_SIZE", "1024".into()),
        ("AWS_LAMBDA_INITIALIZATION_TYPE", "on-demand".into()),
        ("AWS_LAMBDA_LOG_GROUP_NAME", format!("/aws/lambda/{name}").into()),
        ("AWS_LAMBDA_LOG_STREAM_NAME", "$LATEST".into()),
        ("AWS_REGION", region.into()),
        ("AWS_DEFAULT_REGION", region.into()),
        // The client for Node.js ignores its argument since version 4.
        ("_HANDLER", command.last().cloned().unwrap_or_default()),
        ("LAMBDA_TASK_ROOT", std::env::current_dir().unwrap_or_default().into()),
    ]
    .into_iter()
}

type Calls = State<mpsc::Sender<Call>>;

fn routes(calls: mpsc::Sender<Call>) -> Router {
    let api = Router::new()
        .route("/invocation/next", get(next_invocation))
        .route("/invocation/{id}/response", post(invocation_response))
        .route("/invocation/{id}/error", post(invocation_error))
        .route("/init/error", post(init_error))
        .layer(DefaultBodyLimit::max(MAX_HANDLER_RESPONSE_BYTES));
    Router::new().nest("/2018-06-01/runtime", api).with_state(calls)
}

async fn next_invocation(State(calls): Calls) -> Response {
    let (waiting, event) = oneshot::channel();
    // If this fails, so does the wait.
    let _ = calls.send(Call::Next(waiting)).await;
    event.await.unwrap_or_else(|_| StatusCode::INTERNAL_SERVER_ERROR.into_response())
}

async fn invocation_response(calls: Calls, Path(id): Path<String>, body: Bytes) -> Response {
    accept(calls, Call::Outcome(id, Ok(body))).await
}

async fn invocation_error(calls: Calls, Path(id): Path<String>, body: Bytes) -> Response {
    accept(calls, Call::Outcome(id, Err(HandlerError::Raised(describe_error(&body))))).await
}

async fn init_error(calls: Calls, body: Bytes) -> Response {
    accept(calls, Call::InitError(describe_error(&body))).await
}

async fn accept(State(calls): Calls, call: Call) -> Response {
    // It fails only while the process is being killed.
    let _ = calls.send(call).await;
    (StatusCode::ACCEPTED, Json(json!({"status": "OK"}))).into_response()
}

/// The type and the beginning of the message of an error that a runtime reports.
fn describe_error(body: &[u8]) -> String {
    let error: Value = serde_json::from_slice(body).unwrap_or_default();
    let kind = error["errorType"].as_str().unwrap_or("an error");
    let message = error["errorMessage"].as_str().unwrap_or_default();
    printable(&format!("{kind:.100}: {:.300}", message.lines().next().unwrap_or_default()))
}
