//! Connections to the payment server, as its users make them: without the operator's key pair.

use redpacket_client::NoEndpoints;
pub use redpacket_client::{CallError, Endpoints};
use tercet_cli::connection;
use tercet_cli::error::Error;

/// Connections to these addresses, made when they are first used. Calls start at the address with
/// the index `first`. Fails if there is no address.
pub fn app_endpoints(addresses: Vec<String>, first: usize) -> Result<Endpoints, Error> {
    let mut nodes = Vec::new();
    for address in addresses {
        let channel = connection::channel(&address)?;
        nodes.push((address, channel));
    }

    Endpoints::new(nodes, first).map_err(|NoEndpoints| Error::NoApp)
}
