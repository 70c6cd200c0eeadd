//! Gives `object_store` the HTTP client that the rest of Tercet uses.

use std::error::Error;
use std::path::PathBuf;

use object_store::client::{HttpClient, HttpConnector};
use object_store::{ClientConfigKey, ClientOptions};

use crate::bucket::BucketSettingError;
use crate::limits::{CONNECT_TIMEOUT, REQUEST_TIMEOUT};

/// Creates the clients of a bucket and of its credentials.
#[derive(Debug)]
pub(crate) struct Connector;

impl HttpConnector for Connector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        client(options).map_err(|source| object_store::Error::Generic { store: "S3", source })
    }
}

fn client(options: &ClientOptions) -> Result<HttpClient, Box<dyn Error + Send + Sync>> {
    if options.get_config_value(&ClientConfigKey::ProxyUrl).is_some() {
        return Err(BucketSettingError::ProxyUrl.into());
    }

    let bundle =
        std::env::var_os("AWS_CA_BUNDLE").filter(|file| !file.is_empty()).map(PathBuf::from);
    let allows_http = options.get_config_value(&ClientConfigKey::AllowHttp);

    let builder = tercet_http_client::builder(bundle.as_slice())
        .map_err(|error| error.to_string())?
        .https_only(!allows_http.is_some_and(|value| value.eq_ignore_ascii_case("true")))
        .connect_timeout(CONNECT_TIMEOUT)
        .timeout(REQUEST_TIMEOUT);
    Ok(HttpClient::new(builder.build()?))
}
