//! A request as its handler sees it, and the admission of a phone's request.

use std::net::IpAddr;
use std::sync::Arc;

use axum::extract::{Query, Request};
use axum::http::header;
use axum::http::request::Parts;
use bytes::Bytes;
use http_body_util::LengthLimitError;
use redpacket_packets::UserId;
use serde::de::DeserializeOwned;

use super::decode;
use crate::access::admission::AdmittedRequest;
use crate::access::session::UserSession;
use crate::api::authentication::{CheckedAddress, token_in};
use crate::app::{App, AppCell, started};
use crate::failure::{Failure, RequestError};
use crate::limits::MAX_REQUEST_BYTES;
use crate::overload::RequestClass;
use crate::set::Set;

/// A request with the node's services.
pub(super) struct HttpCall {
    pub(super) app: Arc<App>,
    pub(super) head: Parts,
    body: Bytes,
}

/// A phone's request that has passed admission control.
pub(super) struct Admitted {
    /// Counts the request as running. The handler must bind it until it ends: `..` in a pattern
    /// would drop it at once.
    pub(super) _permit: AdmittedRequest,
    pub(super) user: UserId,
    /// The user's home.
    pub(super) set: Arc<Set>,
}

impl HttpCall {
    /// The body is in memory already: the node that received it has read and charged it.
    ///
    /// Refuses: `BodyTooLarge`. Errors: `NotApplied` while the node is starting, or if the body
    /// cannot be read.
    pub(super) async fn new(app_cell: &AppCell, request: Request) -> Result<Self, Failure> {
        let app = Arc::clone(started(app_cell)?);
        let (head, body) = request.into_parts();
        let body = axum::body::to_bytes(body, MAX_REQUEST_BYTES).await.map_err(read_failure)?;
        Ok(Self { app, head, body })
    }

    /// Parses the query of the URL. Refuses: `BadForm`.
    pub(super) fn query<T: DeserializeOwned>(&self) -> Result<T, RequestError> {
        let Query(query) =
            Query::try_from_uri(&self.head.uri).map_err(|_| RequestError::BadForm)?;
        Ok(query)
    }

    /// Parses the JSON body. Refuses: `BadForm`.
    pub(super) fn body<T: DeserializeOwned>(&self) -> Result<T, RequestError> {
        // A form on another site can post any text, but not with this content type.
        if !self.is_json() {
            return Err(RequestError::BadForm);
        }
        serde_json::from_slice(&self.body).map_err(|_| RequestError::BadForm)
    }

    fn is_json(&self) -> bool {
        let value = self.head.headers.get(header::CONTENT_TYPE);
        let media_type = value.and_then(|value| value.to_str().ok()?.split(';').next());
        media_type.is_some_and(|name| name.trim().eq_ignore_ascii_case("application/json"))
    }

    /// The token, key or credential of the request.
    pub(super) fn token(&self) -> Option<&str> {
        token_in(&self.head.headers)
    }

    /// The client's address, or `None` if the request arrived while the node was starting.
    pub(super) fn address(&self) -> Option<IpAddr> {
        self.head.extensions.get().map(|CheckedAddress(address)| *address)
    }

    /// The caller's session, or `None` if the caller has no session, like a trusted program.
    /// Refuses: `BadToken`.
    pub(super) fn session(&self, user: UserId) -> Result<Option<UserSession>, RequestError> {
        self.app.access.sessions.check(self.token(), user, self.app.access.now())
    }

    /// Checks that the caller may act for `user`, and passes admission control.
    ///
    /// Refuses: `BadId`, `BadToken`, `SetUnknown`. Errors: `Busy`, `Elsewhere`.
    pub(super) async fn admit(&self, user: &str, class: RequestClass) -> Result<Admitted, Failure> {
        self.admit_for(user, class, "").await
    }

    /// As [`Self::admit`], for one of the calls about the packet or order `subject`. A user who was
    /// admitted for one of them does not wait again for the others.
    pub(super) async fn admit_for(
        &self,
        user: &str,
        class: RequestClass,
        subject: &str,
    ) -> Result<Admitted, Failure> {
        let user = decode::user(user)?;
        let session = self.session(user)?;
        let set = self.app.sets.home::<Set>(user.set()).await?;

        // Reject sessions cached as ended before the user's rate limit is counted, so that a client
        // that was signed out does not use it up.
        if session.is_some_and(|session| set.access.logins.is_cached_as_ended(&session)) {
            return Err(RequestError::BadToken.into());
        }

        let wait_permit = self.app.sets.permit_to_wait(user.set())?;
        let permit =
            self.app.access.admission.admit(class, user, subject)?.with_wait_permit(wait_permit);

        // The full session check follows admission: it reads a row, and rejecting a request must
        // be cheap.
        if let Some(session) = session {
            set.access.logins.check(&session).await?;
        }
        Ok(Admitted { _permit: permit, user, set })
    }
}

fn read_failure(error: axum::Error) -> Failure {
    let cause = error.into_inner();
    if cause.is::<LengthLimitError>() {
        return RequestError::BodyTooLarge.into();
    }
    Failure::NotApplied(format!("cannot read the body: {cause}"))
}
