//! The two gRPC addresses of a node, and how a call gets from there to its leader.

use http::HeaderMap;
use tercet_proto::outcome::FOLLOWS_REDIRECTS;
use tercet_proto::queue::v1::{history_server, queue_server, schedules_server, topics_server};

use crate::service::{
    Caller, LeaderCall, QueueService, ServiceError, ServiceOperation, ServiceResult,
};

/// What the public address serves, besides health and reflection.
pub(super) const PUBLIC_SERVICES: [&str; 4] = [
    queue_server::SERVICE_NAME,
    topics_server::SERVICE_NAME,
    schedules_server::SERVICE_NAME,
    history_server::SERVICE_NAME,
];

/// Whom a gRPC address is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Audience {
    /// `--grpc`: the other nodes, operators, and clients that can reach each node.
    Cluster,
    /// `--public-grpc`: applications, usually through a load balancer.
    Public,
}

impl Audience {
    /// Whether its address serves the method at `path`, which has the form `/SERVICE/METHOD`.
    pub(super) fn serves(self, path: &str) -> bool {
        let service = path.split('/').nth(1).unwrap_or_default();
        self == Self::Cluster || PUBLIC_SERVICES.contains(&service)
    }
}

/// What a follower does with a call that sends, receives or settles messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Routing {
    /// It forwards the call to the leader.
    Forward,
    /// It redirects the client to the leader. That saves a hop for each later message.
    Redirect,
}

impl Routing {
    pub(super) fn of(audience: Audience, headers: &HeaderMap) -> Self {
        if audience == Audience::Cluster && headers.contains_key(FOLLOWS_REDIRECTS) {
            Self::Redirect
        } else {
            Self::Forward
        }
    }

    pub(super) async fn call<O: ServiceOperation + LeaderCall>(
        self,
        service: &QueueService,
        caller: &Caller,
        operation: O,
    ) -> ServiceResult<O::Reply> {
        match self {
            Self::Forward => {
                service.call(caller, operation).await.map_err(ServiceError::without_leader)
            }
            Self::Redirect => service.call_leader(caller, operation).await,
        }
    }
}
