//! The gRPC client of the external risk system (`--risk`), which approves or rejects each new
//! payment. [`crate::pay::risk`] decides what happens if it does not answer.

use std::sync::Arc;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use redpacket_proto::pay::v1::AssessRequest;
use redpacket_proto::pay::v1::risk_client::RiskClient as GrpcClient;
use tercet_net::Connector;
use tercet_proto::traces;
use tonic::Request;
use tonic::transport::{Channel, Endpoint};

use super::convert::wire_id;
use crate::limits::RISK_TIMEOUT;
use crate::pay::risk::{PaymentAttempt, RiskClient, RiskError};

/// The value of `--risk` is not an address.
#[derive(Debug, thiserror::Error)]
#[error("invalid address {address:?} for --risk: {source}")]
pub struct InvalidRiskAddress {
    address: String,
    source: tonic::transport::Error,
}

struct GrpcRiskClient(GrpcClient<Channel>);

/// A client for the risk system at `address`, with TLS if this node has certificates. The
/// connection is made on the first call. Fails if the address is invalid.
pub(crate) fn risk_client(
    address: &str,
    connector: &Connector,
) -> Result<Arc<dyn RiskClient>, InvalidRiskAddress> {
    let endpoint = Endpoint::try_from(format!("http://{address}"))
        .map_err(|source| InvalidRiskAddress { address: address.to_owned(), source })?;
    let channel = connector.channel(&endpoint.connect_timeout(RISK_TIMEOUT));
    Ok(Arc::new(GrpcRiskClient(GrpcClient::new(channel))))
}

impl RiskClient for GrpcRiskClient {
    fn is_allowed(&self, attempt: PaymentAttempt) -> BoxFuture<'_, Result<bool, RiskError>> {
        let mut request = Request::new(AssessRequest {
            user: wire_id(attempt.payer.0),
            merchant: attempt.merchant.map(|merchant| wire_id(merchant.0)).unwrap_or_default(),
            order: wire_id(attempt.order.0),
            amount_fen: attempt.fen,
        });
        if let Some(value) = traces::traceparent().and_then(|value| value.parse().ok()) {
            request.metadata_mut().insert(traces::TRACEPARENT, value);
        }

        let mut client = self.0.clone();
        async move {
            let reply =
                client.assess(request).await.map_err(|status| RiskError::Call(Arc::new(status)))?;
            Ok(reply.into_inner().allowed)
        }
        .boxed()
    }
}
