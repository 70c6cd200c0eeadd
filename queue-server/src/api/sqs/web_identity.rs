//! STS's `AssumeRoleWithWebIdentity`, which AWS's SDKs call by themselves if they have
//! `AWS_ROLE_ARN` and `AWS_WEB_IDENTITY_TOKEN_FILE`. The request is not signed: its token is its
//! credential.

use std::time::{Duration, UNIX_EPOCH};

use axum::body::Body;
use serde_json::{Value, json};
use tercet_net::ChargedBody;
use tercet_queue_directory::ROLE_PREFIX;

use super::errors::{SqsError, SqsErrorKind, SqsResult};
use super::request::{FormPairs, parameter, parse_form};
use super::response::{EncodedResponse, SqsProtocol};
use super::{Exchange, Sqs, body_error, or_unspecified};
use crate::oidc::{Identity, OidcError};
use crate::service::{DEV_CALLER, Session, SessionCredentials};
use crate::sns::ACCOUNT;

const ACTION: &str = "AssumeRoleWithWebIdentity";
/// Large enough for the longest token.
const MAX_REQUEST_BYTES: usize = 64 * 1024;
/// The shortest session that a client can ask for. Source: STS.
const MIN_DURATION_S: u32 = 900;
const DEV_SESSION_MS: u64 = 3_600_000;

/// Marks a request whose unsigned form has this action.
#[derive(Clone, Copy)]
pub(super) struct AssumesRole;

/// Whether a query string or a form asks for this action.
pub(super) fn is_requested(form: &[u8]) -> bool {
    form.split(|byte| *byte == b'&')
        .any(|pair| pair.strip_prefix(b"Action=") == Some(ACTION.as_bytes()))
}

/// The parameters of the action.
struct AssumeRoleParams<'a> {
    /// The id of the role.
    role: String,
    session_name: &'a str,
    token: &'a str,
    duration_s: Option<u32>,
}

impl<'a> AssumeRoleParams<'a> {
    fn parse(form: &'a FormPairs) -> SqsResult<Self> {
        let has_unsupported = form.iter().any(|(name, value)| {
            (name.starts_with("Policy") || name == "ProviderId") && !value.is_empty()
        });
        if has_unsupported {
            return Err(SqsErrorKind::Validation.because(
                "Tercet has no session policies and no ProviderId. Use a role with fewer grants.",
            ));
        }

        let Some(name) = parameter(form, "RoleArn").and_then(role_name) else {
            return Err(SqsErrorKind::Validation
                .because("RoleArn must be arn:aws:iam::000000000000:role/NAME."));
        };
        let token = parameter(form, "WebIdentityToken")
            .ok_or_else(|| SqsError::missing("WebIdentityToken"))?;
        let duration_s = parameter(form, "DurationSeconds").map(parse_duration_s).transpose()?;

        Ok(Self {
            role: format!("{ROLE_PREFIX}{name}"),
            session_name: parameter(form, "RoleSessionName").unwrap_or_default(),
            token: token.trim(),
            duration_s,
        })
    }
}

/// The name in the ARN of a role. As in IAM, a path before the name is not part of it.
fn role_name(arn: &str) -> Option<&str> {
    let (_, path) = arn.split_once(":role/")?;
    path.rsplit('/').next()
}

fn parse_duration_s(text: &str) -> SqsResult<u32> {
    match text.parse() {
        Ok(seconds) if seconds >= MIN_DURATION_S => Ok(seconds),
        _ => Err(SqsErrorKind::Validation.because("DurationSeconds must be at least 900.")),
    }
}

impl Sqs {
    pub(super) async fn assume_role(
        &self,
        exchange: &mut Exchange<'_>,
        body: Body,
    ) -> SqsResult<EncodedResponse> {
        exchange.protocol = SqsProtocol::Sts;
        let origin = exchange.origin;
        let federation =
            self.federation.as_ref().ok_or_else(|| SqsError::invalid_action(ACTION))?;
        federation.admit(origin)?;

        let read = self.unsigned_buffers.read(or_unspecified(origin.address), body).await;
        let ChargedBody { bytes, permit: _permit } = read.map_err(body_error)?;
        exchange.is_body_read = true;
        if bytes.len() > MAX_REQUEST_BYTES {
            return Err(SqsErrorKind::Validation.because("The request is too large."));
        }

        let form = [exchange.query.clone(), parse_form(&bytes)?].concat();
        let params = AssumeRoleParams::parse(&form)?;

        self.wait_for_start().await;
        let result = if self.keys.accepts_any_key() {
            to_json(&params, &self.dev_session(&params), None)
        } else {
            let identity = federation.verify(origin, params.token).await?;
            let assumed = federation.assume(origin, &identity, &params.role, params.duration_s)?;
            to_json(&params, &assumed, Some(&identity))
        };
        Ok(SqsProtocol::Sts.encode(ACTION, &result, exchange.request_id))
    }

    /// The test server accepts any credentials, so it needs no roles.
    fn dev_session(&self, params: &AssumeRoleParams<'_>) -> SessionCredentials {
        let session = Session {
            role: params.role.clone(),
            subject: DEV_CALLER.to_owned(),
            claims: Default::default(),
            key_id: "ASIADEV0000000000000".to_owned(),
            expires_ms: self.service.node().replica().clock().real_time_ms() + DEV_SESSION_MS,
        };
        session.sign(DEV_CALLER)
    }
}

fn to_json(
    params: &AssumeRoleParams<'_>,
    credentials: &SessionCredentials,
    identity: Option<&Identity>,
) -> Value {
    let SessionCredentials { session, token, secret } = credentials;
    let expires = UNIX_EPOCH + Duration::from_millis(session.expires_ms);

    json!({
        "Credentials": {
            "AccessKeyId": session.key_id,
            "SecretAccessKey": secret,
            "SessionToken": token,
            "Expiration": humantime::format_rfc3339_seconds(expires).to_string(),
        },
        "AssumedRoleUser": {
            "AssumedRoleId": format!("{}:{:.64}", session.role, params.session_name),
            "Arn": format!("arn:aws:sts::{ACCOUNT}:assumed-{}/{:.64}", session.role, params.session_name),
        },
        "SubjectFromWebIdentityToken": identity.map(|identity| identity.value("sub")),
        "Provider": identity.map(|identity| identity.value("iss")),
        "Audience": identity.map(|identity| identity.value("aud")),
    })
}

impl From<OidcError> for SqsError {
    fn from(error: OidcError) -> Self {
        let kind = match error {
            OidcError::Invalid(_) => SqsErrorKind::InvalidIdentityToken,
            OidcError::Expired => SqsErrorKind::ExpiredIdentityToken,
            OidcError::Unreachable => SqsErrorKind::IssuerUnreachable,
            OidcError::Denied(_) => SqsErrorKind::AccessDenied,
            OidcError::TooLong { .. } => SqsErrorKind::Validation,
            OidcError::Throttled => SqsErrorKind::Throttling,
            OidcError::NotReady => SqsErrorKind::ServiceUnavailable,
        };
        kind.because(error.to_string())
    }
}
