//! The connections that a server opens.

use std::io;

use tercet_runtime::TcpStream;
use tercet_tls::{Dialer, Stream};

/// Opens a TCP connection to `address` (host:port). In a simulation it is a simulated one.
///
/// Fails if the address cannot be resolved or reached.
pub async fn dial(address: String) -> io::Result<Box<dyn Stream>> {
    let stream = TcpStream::connect(address).await?;
    stream.set_nodelay()?;
    Ok(Box::new(stream))
}

/// Lets a client use [`dial`].
#[must_use]
pub fn server_dialer() -> Dialer {
    Dialer::new(|address| Box::pin(dial(address)))
}
