//! The TLS client for `https` subscribers.
//!
//! Only the operator chooses the trusted authorities. A subscriber cannot disable verification.

use std::path::PathBuf;
use std::sync::Arc;

use tercet_runtime::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_rustls::rustls::pki_types::ServerName;

use super::error::PostError;

/// Verifies the certificates of subscribers.
#[derive(Clone)]
pub(crate) struct TlsClient(TlsConnector);

impl TlsClient {
    /// Trusts the system's authorities and those in `files` (PEM). Fails if a file is unreadable or
    /// has no certificate.
    pub(crate) fn new(files: &[PathBuf]) -> Result<Self, tercet_tls::WebClientError> {
        let config = tercet_tls::web_client_config(files)?;
        Ok(Self(Arc::new(config).into()))
    }

    /// Performs the handshake with `host`. Fails with `Untrusted` if TLS rejects the peer, and with
    /// `Unreachable` if the connection breaks.
    pub(super) async fn handshake(
        &self,
        host: &str,
        stream: TcpStream,
    ) -> Result<TlsStream<TcpStream>, PostError> {
        let name = ServerName::try_from(host.to_owned()).map_err(|_| PostError::InvalidUrl)?;
        self.0.connect(name, stream).await.map_err(|error| match error.kind() {
            std::io::ErrorKind::InvalidData => PostError::Untrusted(error.to_string()),
            _ => PostError::Unreachable(error.to_string()),
        })
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::sync::Arc;

    use tercet_tls::crypto_provider;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpListener;
    use tokio_rustls::TlsAcceptor;
    use tokio_rustls::rustls::ServerConfig;
    use tokio_rustls::rustls::pki_types::pem::PemObject as _;
    use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};

    use super::*;
    use crate::config::PushAllow;
    use crate::push::address_filter::AddressFilter;
    use crate::push::notification::Post;
    use crate::push::post::PushClient;
    use crate::push::resolver::Resolver;

    async fn post(url: &str, filter: &AddressFilter, tls: &TlsClient) -> Result<(), PostError> {
        let client = PushClient::new(filter.clone(), tls.clone(), Resolver::default());
        client.post(url, Post::default()).await
    }

    fn file(name: &str) -> PathBuf {
        // Read at run time, because the binary may have been built in another checkout.
        let folder = std::env::var_os("CARGO_MANIFEST_DIR").expect("cargo sets this variable");
        Path::new(&folder).join("tests/tls").join(name)
    }

    /// A subscriber on this machine that accepts every request over TLS. Returns its port.
    async fn start_subscriber() -> u16 {
        let chain = vec![CertificateDer::from_pem_file(file("server.pem")).expect("it exists")];
        let key = PrivateKeyDer::from_pem_file(file("server.key")).expect("there is a key");
        let builder = ServerConfig::builder_with_provider(Arc::new(crypto_provider()));
        let builder = builder.with_safe_default_protocol_versions().expect("there are versions");
        let config = builder
            .with_no_client_auth()
            .with_single_cert(chain, key)
            .expect("the key matches the certificate");
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port is free");
        let port = listener.local_addr().expect("the listener has an address").port();
        let acceptor = TlsAcceptor::from(Arc::new(config));
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                // Clients that distrust the certificate end the handshake.
                let Ok(mut stream) = acceptor.accept(stream).await else { continue };
                let mut request = [0; 4096];
                let _ = stream.read(&mut request).await;
                let _ = stream.write_all(b"HTTP/1.1 204 No Content\r\n\r\n").await;
                let _ = stream.shutdown().await;
            }
        });
        port
    }

    #[tokio::test]
    async fn a_push_needs_a_trusted_certificate_for_the_host() {
        let port = start_subscriber().await;
        let trusting = TlsClient::new(&[file("authority.pem")]).expect("the authority is read");
        let distrusting = TlsClient::new(&[file("stranger.pem")]).expect("the authority is read");
        let loopback = AddressFilter::new(&[PushAllow::Loopback]);
        let table = [
            ("127.0.0.1", &trusting, &loopback, "delivered"),
            ("localhost", &trusting, &loopback, "delivered"),
            ("127.0.0.2", &trusting, &loopback, "cannot be reached"),
            ("127.0.0.1", &distrusting, &loopback, "is not trusted"),
            ("127.0.0.1", &trusting, &AddressFilter::default(), "address is not allowed"),
        ];
        for (host, tls, filter, expected) in table {
            let posted = post(&format!("https://{host}:{port}/p"), filter, tls).await;
            let outcome =
                posted.map_or_else(|error| error.to_string(), |()| "delivered".to_owned());
            assert!(outcome.contains(expected), "{host}: {outcome}");
        }
        // The same server is not trusted under a host name that its certificate does not list.
        let stream = TcpStream::connect(("127.0.0.1", port)).await.expect("the subscriber listens");
        let secured = trusting.handshake("example.com", stream).await;
        assert!(matches!(secured, Err(PostError::Untrusted(_))), "{:?}", secured.err());
        let not_http = post(&format!("ftp://127.0.0.1:{port}/"), &loopback, &trusting).await;
        assert!(matches!(not_http, Err(PostError::InvalidUrl)), "{not_http:?}");
    }

    #[test]
    fn a_file_without_certificates_is_refused() {
        assert!(TlsClient::new(&[file("none.pem")]).is_err());
        assert!(TlsClient::new(&[file("server.key")]).is_err());
    }
}
