//! The secrets of one namespace, through the API server of Kubernetes.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use axum::http::{Method, StatusCode};
use base64::Engine as _;
use base64::prelude::{BASE64_STANDARD, BASE64_URL_SAFE_NO_PAD};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::error::Error;
use crate::http_client::{HttpTarget, parse_header, parse_url};
use crate::limits::CALL_TIMEOUT;

/// The entries of a secret. All of them are text.
pub(super) type Files = BTreeMap<String, String>;

/// A secret as it is stored.
#[derive(Deserialize)]
struct Secret {
    #[serde(default)]
    data: BTreeMap<String, String>,
}

/// A client with the permissions of the pod's service account.
pub(super) struct Api {
    /// The URL of the namespace's secrets.
    url: String,
    service_account: PathBuf,
}

impl Api {
    /// Fails outside a pod.
    pub(super) fn new(service_account: &Path) -> Result<Self, Error> {
        let host = variable("KUBERNETES_SERVICE_HOST")?;
        let port = variable("KUBERNETES_SERVICE_PORT")?;
        let namespace = read(&service_account.join("namespace"))?;
        let url = format!("https://{host}:{port}/api/v1/namespaces/{namespace}/secrets");
        Ok(Self { url, service_account: service_account.to_owned() })
    }

    /// Returns `None` only if the API server says that the secret does not exist.
    pub(super) async fn get(&self, name: &str) -> Result<Option<Files>, Error> {
        let Some(reply) = self.call(Method::GET, name, None).await? else { return Ok(None) };

        let secret: Secret = serde_json::from_value(reply).map_err(|_| not_text(name))?;
        let mut files = Files::new();
        for (file, encoded) in secret.data {
            let bytes = BASE64_STANDARD.decode(encoded).map_err(|_| not_text(name))?;
            files.insert(file, String::from_utf8(bytes).map_err(|_| not_text(name))?);
        }
        Ok(Some(files))
    }

    /// Fails if the secret exists, so a key is never overwritten.
    pub(super) async fn create(
        &self,
        name: &str,
        release: &str,
        files: &Files,
    ) -> Result<(), Error> {
        // Argo CD would prune a secret with the label app.kubernetes.io/instance, and an owner
        // would delete it.
        let metadata = json!({"name": name, "labels": {"tercet.io/release": release}});
        let body = json!({"metadata": metadata, "stringData": files});

        match self.call(Method::POST, name, Some(body)).await? {
            Some(_) => Ok(()),
            None => Err(Error::Other("the namespace does not exist".to_owned())),
        }
    }

    /// Sets these entries in one step, and keeps the others. Creates the secret if it is missing.
    pub(super) async fn set(&self, name: &str, release: &str, files: &Files) -> Result<(), Error> {
        match self.call(Method::PATCH, name, Some(json!({"stringData": files}))).await? {
            Some(_) => Ok(()),
            None => self.create(name, release, files).await,
        }
    }

    /// Removes one entry.
    pub(super) async fn unset(&self, name: &str, file: &str) -> Result<(), Error> {
        self.call(Method::PATCH, name, Some(json!({"data": {file: null}}))).await.map(drop)
    }

    /// Succeeds also if the secret does not exist.
    pub(super) async fn delete(&self, name: &str) -> Result<(), Error> {
        self.call(Method::DELETE, name, None).await.map(drop)
    }

    /// The claim `iss` of the tokens that this cluster gives to service accounts.
    pub(super) fn issuer(&self) -> Result<String, Error> {
        issuer_of(&self.token()?)
            .ok_or_else(|| Error::Other("the service account's token names no issuer".to_owned()))
    }

    /// Reads the token of the service account. It is not cached, because Kubernetes replaces it.
    fn token(&self) -> Result<String, Error> {
        read(&self.service_account.join("token"))
    }

    /// Returns `None` for the status 404.
    async fn call(
        &self,
        method: Method,
        name: &str,
        body: Option<Value>,
    ) -> Result<Option<Value>, Error> {
        let what = format!("{method} secret {name}");
        let url =
            if method == Method::POST { self.url.clone() } else { format!("{}/{name}", self.url) };
        let mut headers = vec![format!("authorization: Bearer {}", self.token()?)];
        if method == Method::PATCH {
            headers.push("content-type: application/merge-patch+json".to_owned());
        }
        let headers: Result<Vec<_>, _> = headers.iter().map(|line| parse_header(line)).collect();
        let target = HttpTarget::new(
            parse_url(&url).map_err(Error::call(&url))?,
            headers.map_err(Error::call(&what))?,
            &[self.service_account.join("ca.crt")],
        );
        let target = target.map_err(Error::call(&what))?;

        let body = body.map(|body| body.to_string()).unwrap_or_default();
        let response = tokio::time::timeout(CALL_TIMEOUT, target.send(method, body.into())).await;
        let response = response.map_err(Error::call(&what))?.map_err(Error::call(&what))?;

        let status = response.status();
        let reply: Value = serde_json::from_slice(response.body()).unwrap_or_default();
        if status.is_success() {
            return Ok(Some(reply));
        }
        if status == StatusCode::NOT_FOUND {
            return Ok(None);
        }
        let message = reply.get("message").and_then(Value::as_str).unwrap_or_default();
        Err(Error::Call { what, reason: format!("{status}: {message}") })
    }
}

/// The error for a secret that cannot be decoded. It leaves out the parser's error, which could
/// contain a part of the secret.
fn not_text(secret: &str) -> Error {
    Error::Other(format!("the secret {secret} has an entry that is not text"))
}

/// The claim `iss` of a JSON Web Token.
fn issuer_of(token: &str) -> Option<String> {
    let payload = BASE64_URL_SAFE_NO_PAD.decode(token.split('.').nth(1)?).ok()?;
    let claims: Value = serde_json::from_slice(&payload).ok()?;
    Some(claims.get("iss")?.as_str()?.to_owned())
}

fn variable(name: &str) -> Result<String, Error> {
    std::env::var(name).map_err(|_| {
        Error::Other(format!("{name} is not set; this command runs in a pod of the Helm chart"))
    })
}

fn read(file: &Path) -> Result<String, Error> {
    Ok(std::fs::read_to_string(file).map_err(Error::on(file))?.trim().to_owned())
}
