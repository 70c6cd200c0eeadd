//! Connections to the payment server, as its users make them: without the operator's key pair.

pub use redpacket_client::{CallError, Endpoints};

use tercet_cli::connection;
use tercet_cli::error::Error;

/// Connections to these addresses, made when they are first used. Calls start at the address with
/// the index `first`. Fails if there is no address.
pub fn app_endpoints(addresses: Vec<String>, first: usize) -> Result<Endpoints, Error> {
    let connect = |address: String| connection::channel(&address).map(|channel| (address, channel));
    let nodes = addresses.into_iter().map(connect).collect::<Result<Vec<_>, Error>>()?;
    Endpoints::new(nodes, first).map_err(|_| Error::NoApp)
}
