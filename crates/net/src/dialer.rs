//! The connections that a server opens.

use std::io;

use tercet_runtime::TcpStream;
use tercet_tls::{Dialer, Stream};

use crate::resolver::resolve;

/// Opens a TCP connection to `address` (host:port). In a simulation it is a simulated one.
///
/// While a name does not resolve, its last known addresses are used. Fails if there are none, or if
/// none can be reached.
pub async fn dial(address: String) -> io::Result<Box<dyn Stream>> {
    let addresses = resolve(address).await?;
    let stream = TcpStream::connect(addresses.as_slice()).await?;
    stream.set_nodelay()?;
    Ok(Box::new(stream))
}

/// Lets a client use [`dial`].
#[must_use]
pub fn server_dialer() -> Dialer {
    Dialer::new(|address| Box::pin(dial(address)))
}
