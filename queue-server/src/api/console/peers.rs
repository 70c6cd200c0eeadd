//! Connections to nodes for calls that the service does not forward: comparing replicas.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use tercet_net::Connector;
use tercet_proto::credentials::{Authorized, CallCredentials, Credentials};
use tercet_proto::outcome::{Hint, not_applied};
use tonic::Status;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::{Channel, Endpoint};

use super::limits::PEER_TIMEOUT;

/// Connections to nodes, which all callers share.
pub(super) struct NodeConnections {
    connector: Connector,
    channels: Mutex<BTreeMap<String, Channel>>,
}

impl NodeConnections {
    pub(super) fn new(connector: Connector) -> Self {
        Self { connector, channels: Mutex::default() }
    }

    /// The cached connection to `address`, opened on first use. Fails if the address is invalid.
    fn channel(&self, address: &str) -> Result<Channel, Status> {
        let mut channels = self.channels.lock();
        if let Some(channel) = channels.get(address) {
            return Ok(channel.clone());
        }

        let endpoint = Endpoint::from_shared(format!("http://{address}"))
            .map_err(|error| not_applied(&error.to_string(), Hint::default()))?;
        let channel =
            self.connector.channel(&endpoint.tcp_nodelay(true).connect_timeout(PEER_TIMEOUT));
        channels.insert(address.to_owned(), channel.clone());
        Ok(channel)
    }

    /// A channel to `address` that sends the caller's credentials. Fails if the address is invalid.
    pub(super) fn connect(
        &self,
        address: &str,
        credentials: Option<&Credentials>,
    ) -> Result<Authorized, Status> {
        let credentials = CallCredentials::new(credentials, address, !self.connector.is_plain());
        Ok(InterceptedService::new(self.channel(address)?, credentials))
    }
}
