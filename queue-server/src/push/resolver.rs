//! Resolves the host names of subscribers.
//!
//! A lookup takes no thread, so a name server that is down delays only its own subscribers.
//! Concurrent lookups of a name share one query, and answers are cached for their time to live.

use std::net::IpAddr;
use std::sync::OnceLock;

use hickory_resolver::config::{LookupIpStrategy, ResolverConfig};
use hickory_resolver::net::NetError;
use hickory_resolver::net::runtime::TokioRuntimeProvider;
use hickory_resolver::{ResolverBuilder, TokioResolver};

use super::error::PostError;

/// Follows `/etc/hosts` and `/etc/resolv.conf`, as they are at the first lookup that can read the
/// latter. Until then, each lookup tries again, and otherwise uses only `/etc/hosts`.
#[derive(Default)]
pub(super) struct Resolver {
    resolver: OnceLock<TokioResolver>,
}

impl Resolver {
    /// The addresses of a host, which may be an address itself. Those of IPv4 come first.
    pub(super) async fn lookup(&self, host: &str) -> Result<Vec<IpAddr>, PostError> {
        if let Ok(address) = host.parse() {
            return Ok(vec![address]);
        }

        let found = match self.of_system() {
            Ok(resolver) => resolver.lookup_ip(host).await.map_err(|error| error.to_string()),
            Err(error) => {
                let hosts_only = build(builder(ResolverConfig::from_name_servers(Vec::new())))
                    .map_err(|error| PostError::Unreachable(error.to_string()))?;
                let found = hosts_only.lookup_ip(host).await;
                found.map_err(|_| format!("this node cannot use /etc/resolv.conf: {error}"))
            }
        };

        let addresses = found
            .map_err(|cause| PostError::Unreachable(format!("{host} has no address: {cause}")))?;
        Ok(addresses.iter().collect())
    }

    /// The resolver that asks the name servers of the system. A failure is not kept, because it
    /// may pass: the file may be written late in the boot, or no file descriptor may be free.
    fn of_system(&self) -> Result<&TokioResolver, NetError> {
        if let Some(resolver) = self.resolver.get() {
            return Ok(resolver);
        }

        let resolver = build(TokioResolver::builder_tokio()?)?;
        Ok(self.resolver.get_or_init(|| resolver))
    }

    /// A resolver that asks only this name server.
    #[cfg(test)]
    pub(super) fn with_name_server(address: std::net::SocketAddr) -> Self {
        let mut server = hickory_resolver::config::NameServerConfig::udp(address.ip());
        server.connections[0].port = address.port();
        let resolver = build(builder(ResolverConfig::from_name_servers(vec![server])));
        Self { resolver: resolver.expect("the configuration is valid").into() }
    }
}

fn builder(config: ResolverConfig) -> ResolverBuilder<TokioRuntimeProvider> {
    TokioResolver::builder_with_config(config, TokioRuntimeProvider::default())
}

fn build(mut builder: ResolverBuilder<TokioRuntimeProvider>) -> Result<TokioResolver, NetError> {
    builder.options_mut().ip_strategy = LookupIpStrategy::Ipv4AndIpv6;
    builder.build()
}
