//! Connects to Tercet. `examples/README.md` explains the variables.

use std::env;
use std::error::Error;
use std::path::Path;
use std::time::Duration;

use tercet_client::{CertReloader, Client, ClientConfig, Credentials};

/// A client that repeats a failed call for three minutes. No repeat is applied twice.
pub fn connect() -> Result<Client, Box<dyn Error>> {
    let address = env::var("QUEUE_ADDRESS").unwrap_or_else(|_| "127.0.0.1:7101".to_owned());
    let mut config = ClientConfig::new([address]);
    config.call_timeout = Duration::from_secs(180);

    if let Some(folder) = env::var_os("QUEUE_CERTS") {
        config.tls = Some(CertReloader::open(Path::new(&folder), None)?);
    }
    if let Some(file) = env::var_os("QUEUE_KEY") {
        config.credentials = Some(Credentials::read(Path::new(&file))?);
    }
    Ok(Client::new(config)?)
}
