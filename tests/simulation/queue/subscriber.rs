//! An HTTP subscriber that fails some of its pushes.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use http::{Request, Response, StatusCode};
use http_body_util::{BodyExt as _, Empty};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use serde_json::Value;
use tercet_runtime::TcpListener;

use super::history::{Call, Delivery, Outcome};
use super::queues::{Queue, parameter, subscribe};
use super::run::Run;
use super::sdk::topic_arn;
use crate::harness::server::CLIENT_HOST;
use crate::harness::system_calls::now;
use crate::harness::world::Phase;

const ADDRESS: SocketAddr = SocketAddr::new(CLIENT_HOST, 8080);

pub(crate) async fn serve(run: Rc<Run>) {
    let listener = TcpListener::bind(ADDRESS, 128).expect("the address is free");
    while let Ok((stream, _)) = listener.accept().await {
        let shared = Rc::clone(&run);
        let service = service_fn(move |request| respond(Rc::clone(&shared), request));
        run.world
            .clients
            .run(http1::Builder::new().serve_connection(TokioIo::new(stream), service));
    }
}

async fn respond(
    run: Rc<Run>,
    request: Request<Incoming>,
) -> Result<Response<Empty<Bytes>>, Infallible> {
    let mut response = Response::new(Empty::new());
    let message_id = request.headers().get("x-amz-sns-message-id").cloned();
    let Ok(body) = request.into_body().collect().await else { return Ok(response) };
    let body: Value = serde_json::from_slice(&body.to_bytes()).unwrap_or_default();
    if let Some(token) = body["Token"].as_str() {
        run.confirmation_token.replace(Some(token.to_owned()));
        return Ok(response);
    }
    let Some(number) = body["number"].as_u64() else {
        run.world.report(format!("unexpected: subscriber got {body}"));
        return Ok(response);
    };
    let is_accepted = run.world.phase() >= Phase::Healed || rand::random_ratio(4, 5);
    let call = Call { began: now(), ended: now(), outcome: Outcome::Applied };
    run.history.borrow_mut().deliveries.push(Delivery {
        queue: Queue::Subscriber,
        number,
        message_id: format!("{message_id:?}"),
        receipt: 0,
        receive_count: 0,
        call,
        batch: 0,
        visibility: Duration::ZERO,
        change: None,
        delete: is_accepted.then_some(call),
    });
    if !is_accepted {
        *response.status_mut() = StatusCode::INTERNAL_SERVER_ERROR;
    }
    Ok(response)
}

/// Subscribes, and confirms the subscription with the token that is pushed.
pub(crate) async fn subscribe_to(
    run: &Run,
    topic: &str,
    attributes: &[(&str, &str)],
) -> Result<(), String> {
    subscribe(run, topic, format!("http://{ADDRESS}/"), attributes).await?;
    let token = run.world.wait_for(async || run.confirmation_token.take()).await;
    let token = token.ok_or("no confirmation is pushed")?;
    let parameters = [parameter("TopicArn", topic_arn(topic)), parameter("Token", token)];
    run.sdk().sns("ConfirmSubscription", &parameters).await.result.map(drop)
}
