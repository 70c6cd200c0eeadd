//! A load balancer that behaves as the HAProxy of `docs/operate/load-balancer.md` does. It is
//! harsher in one point: it also cuts off the calls of a node that is stopping.

use std::cell::Cell;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use http::{Request, Response};
use tokio::sync::Notify;
use tokio::time::sleep;

use crate::harness::http_client::{HttpClient, NoResponse, check_ready};
use crate::harness::plan::ClusterPlan;
use crate::harness::server::Server;

/// `check inter 1s fall 2 rise 1`, and `retries 5`.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const FAILED_CHECKS_UNTIL_DOWN: u32 = 2;
const RETRIES: u32 = 5;

struct Backend {
    node: u64,
    client: HttpClient,
    is_up: Cell<bool>,
    marked_down: Notify,
}

impl Backend {
    async fn check_forever(&self) {
        let mut failed_checks = 0;
        loop {
            let is_ready = check_ready(Server::Queue.http_address(self.node)).await.is_ok();
            failed_checks = if is_ready { 0 } else { failed_checks + 1 };
            if is_ready {
                self.is_up.set(true);
            } else if failed_checks == FAILED_CHECKS_UNTIL_DOWN {
                self.is_up.set(false);
                self.client.close_idle_connections();
                self.marked_down.notify_waiters();
            }
            sleep(CHECK_INTERVAL).await;
        }
    }

    /// A request ends when its node is marked as down: `on-marked-down shutdown-sessions`.
    async fn send(&self, request: Request<Bytes>) -> Result<Response<Bytes>, NoResponse> {
        tokio::select! {
            response = self.client.send(request) => response,
            () = self.marked_down.notified() => Err(NoResponse::Broken),
        }
    }
}

pub(crate) struct Balancer {
    backends: Vec<Backend>,
    turn: Cell<usize>,
}

impl Balancer {
    pub(crate) fn new(plan: &ClusterPlan) -> Self {
        let backends = plan.node_ids().map(|node| Backend {
            node,
            client: HttpClient::new(Server::Queue.http_address(node)),
            is_up: Cell::new(false),
            marked_down: Notify::new(),
        });
        Self { backends: backends.collect(), turn: Cell::new(0) }
    }

    /// Follows `/readyz` of each node. Never ends.
    pub(crate) async fn check_nodes(&self) {
        join_all(self.backends.iter().map(Backend::check_forever)).await;
    }

    pub(crate) fn is_any_up(&self) -> bool {
        self.backends.iter().any(|backend| backend.is_up.get())
    }

    fn next_backend(&self) -> Option<&Backend> {
        let up: Vec<&Backend> = self.backends.iter().filter(|it| it.is_up.get()).collect();
        self.turn.update(|turn| turn + 1);
        up.get(self.turn.get().checked_rem(up.len())?).copied()
    }

    /// Sends a request to the next node, and to another one if it cannot connect.
    pub(crate) async fn send(
        &self,
        request: Request<Bytes>,
    ) -> Result<Response<Bytes>, NoResponse> {
        for _ in 0..=RETRIES {
            let Some(backend) = self.next_backend() else { break };
            match backend.send(request.clone()).await {
                Err(NoResponse::NoConnection) => {}
                response => return response,
            }
        }
        Err(NoResponse::NoConnection)
    }
}
