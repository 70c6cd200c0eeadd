//! The HTTP client of `object_store`. Requests are few and large, so each has its own connection.

use std::error::Error;
use std::io;
use std::path::PathBuf;

use http_body_util::{BodyExt as _, Limited};
use hyper::header::{HOST, HeaderValue};
use hyper_util::rt::TokioIo;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
};
use object_store::{ClientConfigKey, ClientOptions};
use tercet_tls::{Stream, TlsConnector, web_connector};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::rustls::pki_types::ServerName;

use crate::limits::{CONNECT_TIMEOUT, MAX_RESPONSE_BYTES, REQUEST_TIMEOUT};

type AnyError = Box<dyn Error + Send + Sync>;

/// Creates the clients of a bucket and of its credentials.
#[derive(Debug)]
pub(crate) struct Connector;

impl HttpConnector for Connector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let invalid =
            |text: String| object_store::Error::Generic { store: "S3", source: text.into() };
        if options.get_config_value(&ClientConfigKey::ProxyUrl).is_some() {
            return Err(invalid("a proxy is not supported; remove AWS_PROXY_URL".to_owned()));
        }
        let bundle = std::env::var_os("AWS_CA_BUNDLE").filter(|file| !file.is_empty());
        let authorities: Vec<PathBuf> = bundle.map(PathBuf::from).into_iter().collect();
        let allows_http = options.get_config_value(&ClientConfigKey::AllowHttp);
        Ok(HttpClient::new(Client {
            tls: web_connector(&authorities).map_err(invalid)?,
            allows_http: allows_http.is_some_and(|value| value.eq_ignore_ascii_case("true")),
        }))
    }
}

struct Client {
    tls: TlsConnector,
    allows_http: bool,
}

impl std::fmt::Debug for Client {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Client").finish_non_exhaustive()
    }
}

impl Client {
    async fn connect(&self, uri: &hyper::Uri, has_tls: bool) -> Result<Box<dyn Stream>, AnyError> {
        let host = uri.host().ok_or("the URL has no host")?.trim_matches(['[', ']']);
        let port = uri.port_u16().unwrap_or(if has_tls { 443 } else { 80 });
        let stream = TcpStream::connect((host, port)).await?;
        stream.set_nodelay(true)?;
        if !has_tls {
            return Ok(Box::new(stream));
        }
        Ok(Box::new(self.tls.connect(ServerName::try_from(host.to_owned())?, stream).await?))
    }
}

#[tonic::async_trait]
impl HttpService for Client {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let has_tls = request.uri().scheme_str() == Some("https");
        if !has_tls && !self.allows_http {
            let text = "the endpoint has no TLS; use https, or set AWS_ALLOW_HTTP=true";
            return Err(HttpError::new_boxed(HttpErrorKind::Unknown, text.into()));
        }
        let stream = timeout(CONNECT_TIMEOUT, self.connect(request.uri(), has_tls)).await;
        let stream =
            stream.unwrap_or_else(|_| Err(io::Error::from(io::ErrorKind::TimedOut).into()));
        let stream = stream.map_err(|error| HttpError::new_boxed(HttpErrorKind::Connect, error))?;
        let response = timeout(REQUEST_TIMEOUT, exchange(stream, request)).await;
        let response = response.map_err(|error| HttpError::new(HttpErrorKind::Timeout, error))?;
        response.map_err(|error| HttpError::new_boxed(HttpErrorKind::Interrupted, error))
    }
}

/// Sends a request, and reads its whole response.
async fn exchange(
    stream: Box<dyn Stream>,
    mut request: HttpRequest,
) -> Result<HttpResponse, AnyError> {
    let uri = request.uri().clone();
    let host = HeaderValue::from_str(uri.authority().map_or("", |authority| authority.as_str()))?;
    request.headers_mut().entry(HOST).or_insert(host);
    *request.uri_mut() = uri.path_and_query().map_or("/", |path| path.as_str()).parse()?;
    let (mut sender, connection) =
        hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
    let response = async {
        let (head, body) = sender.send_request(request).await?.into_parts();
        let body = Limited::new(body, MAX_RESPONSE_BYTES).collect().await?.to_bytes();
        Ok(HttpResponse::from_parts(head, body.into()))
    };
    // A failure of the connection is also one of the response.
    let drive = async {
        let _ = connection.await;
        std::future::pending().await
    };
    tokio::select! {
        response = response => response,
        never = drive => never,
    }
}
