//! Resolves the host names of subscribers.
//!
//! A lookup takes no thread, so a name server that is down delays only its own subscribers.
//! Concurrent lookups of a name share one query, and answers are cached for their time to live.

use std::net::IpAddr;
use std::sync::OnceLock;

use hickory_resolver::config::{LookupIpStrategy, ResolverConfig};
use hickory_resolver::net::runtime::TokioRuntimeProvider;
use hickory_resolver::{ResolverBuilder, TokioResolver};

use super::error::PostError;

/// Follows `/etc/hosts` and `/etc/resolv.conf`, as they are at the first lookup of a name.
#[derive(Default)]
pub(super) struct Resolver {
    resolver: OnceLock<Result<TokioResolver, PostError>>,
}

impl Resolver {
    /// The addresses of a host, which may be an address itself. Those of IPv4 come first.
    pub(super) async fn lookup(&self, host: &str) -> Result<Vec<IpAddr>, PostError> {
        if let Ok(address) = host.parse() {
            return Ok(vec![address]);
        }

        let resolver = self.resolver.get_or_init(|| build(of_system()));
        let resolver = resolver.as_ref().map_err(PostError::clone)?;

        let addresses = resolver.lookup_ip(host).await;
        let addresses = addresses
            .map_err(|error| PostError::Unreachable(format!("{host} has no address: {error}")))?;
        Ok(addresses.iter().collect())
    }

    /// A resolver that asks only this name server.
    #[cfg(test)]
    pub(super) fn with_name_server(address: std::net::SocketAddr) -> Self {
        let mut server = hickory_resolver::config::NameServerConfig::udp(address.ip());
        server.connections[0].port = address.port();
        Self { resolver: build(builder(ResolverConfig::from_name_servers(vec![server]))).into() }
    }
}

fn of_system() -> ResolverBuilder<TokioRuntimeProvider> {
    TokioResolver::builder_tokio().unwrap_or_else(|error| {
        tracing::warn!(%error, "no name server is configured, so only /etc/hosts names subscribers");
        builder(ResolverConfig::from_name_servers(Vec::new()))
    })
}

fn builder(config: ResolverConfig) -> ResolverBuilder<TokioRuntimeProvider> {
    TokioResolver::builder_with_config(config, TokioRuntimeProvider::default())
}

fn build(mut builder: ResolverBuilder<TokioRuntimeProvider>) -> Result<TokioResolver, PostError> {
    builder.options_mut().ip_strategy = LookupIpStrategy::Ipv4AndIpv6;
    builder.build().map_err(|error| PostError::Unreachable(error.to_string()))
}
