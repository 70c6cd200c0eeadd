//! The settings of a bucket, from the `AWS_` variables. They are checked here, because
//! `object_store` panics at its first request if one of them does not fit into a URL or a header.

use http::Uri;
use object_store::aws::AmazonS3Builder;

const NO_METADATA: &str = "AWS_EC2_METADATA_DISABLED";
const ENDPOINTS: [&str; 3] = ["AWS_ENDPOINT", "AWS_ENDPOINT_URL", "AWS_ENDPOINT_URL_S3"];
/// Without any of these, the credentials are those of the EC2 instance.
const CREDENTIAL_SOURCES: [&str; 5] = [
    "AWS_ACCESS_KEY_ID",
    "AWS_WEB_IDENTITY_TOKEN_FILE",
    "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI",
    "AWS_CONTAINER_CREDENTIALS_FULL_URI",
    "AWS_SKIP_SIGNATURE",
];

/// Why the `AWS_` variables cannot be used. It never shows a value, which may be a secret.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BucketSettingError {
    /// A value does not fit into a URL or a header.
    #[error("{name} is invalid: expected {expected}")]
    Invalid {
        /// The variable.
        name: String,
        /// What its value should be.
        expected: &'static str,
    },
    /// The endpoint has no TLS, and that is not allowed.
    #[error("AWS_ENDPOINT_URL has no TLS; use https, or set AWS_ALLOW_HTTP=true")]
    PlainEndpoint,
    /// No variable has credentials, and the metadata service of EC2 may not be asked.
    #[error(
        "there are no credentials; set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or unset {NO_METADATA}"
    )]
    NoCredentials,
    /// A proxy is set in the variable of `object_store`, which our HTTP client does not read.
    #[error("AWS_PROXY_URL is not supported; set HTTPS_PROXY instead")]
    ProxyUrl,
}

/// The settings of this process.
pub(crate) fn settings_from_env() -> Result<AmazonS3Builder, BucketSettingError> {
    // A value that is not UTF-8 must fail. If an endpoint were skipped, the backup would go to AWS.
    let variables = std::env::vars_os().map(|(name, value)| {
        (name.to_string_lossy().into_owned(), value.to_string_lossy().into_owned())
    });
    settings(variables)
}

/// An empty variable counts as not set.
fn settings(
    variables: impl Iterator<Item = (String, String)>,
) -> Result<AmazonS3Builder, BucketSettingError> {
    let mut builder = AmazonS3Builder::new();
    let mut may_ask_instance = true;
    let mut has_credentials = false;
    let mut has_plain_endpoint = false;
    let mut allows_http = false;

    for (name, value) in variables {
        if !name.starts_with("AWS_") || value.is_empty() {
            continue;
        }

        let is_true = value.eq_ignore_ascii_case("true");
        match name.as_str() {
            NO_METADATA if is_true => may_ask_instance = false,
            "AWS_ALLOW_HTTP" if is_true => allows_http = true,
            name if CREDENTIAL_SOURCES.contains(&name) => has_credentials = true,
            name if ENDPOINTS.contains(&name) && value.starts_with("http:") => {
                has_plain_endpoint = true;
            }
            _ => {}
        }

        let Ok(key) = name.to_ascii_lowercase().parse() else { continue };
        if let Some(expected) = problem(&name, &value) {
            return Err(BucketSettingError::Invalid { name, expected });
        }
        builder = builder.with_config(key, value);
    }

    if has_plain_endpoint && !allows_http {
        return Err(BucketSettingError::PlainEndpoint);
    }
    // `object_store` does not know `NO_METADATA`, and would call the metadata service.
    if !has_credentials && !may_ask_instance {
        return Err(BucketSettingError::NoCredentials);
    }
    Ok(builder)
}

/// Describes the expected value of a variable if `value` is invalid. `None` if it is valid.
fn problem(name: &str, value: &str) -> Option<&'static str> {
    let (is_valid, expected) = if name.contains("ENDPOINT") || name.ends_with("_FULL_URI") {
        (is_url(value), "a URL such as https://HOST or http://HOST:PORT")
    } else if name.ends_with("_REGION") {
        let is_name =
            value.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte));
        (is_name, "a name such as eu-central-1")
    } else if name.ends_with("_ACCESS_KEY_ID") || name.ends_with("_TOKEN") {
        let is_word = value.bytes().all(|byte| byte.is_ascii_graphic());
        (is_word, "ASCII without spaces or line breaks")
    } else {
        return None;
    };

    if is_valid { None } else { Some(expected) }
}

fn is_url(text: &str) -> bool {
    let Ok(uri) = text.parse::<Uri>() else { return false };
    let Some(authority) = uri.authority() else { return false };
    let has_valid_port = authority.port_u16().is_some() || authority.as_str() == authority.host();
    matches!(uri.scheme_str(), Some("http" | "https"))
        && !authority.host().is_empty()
        && has_valid_port
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_setting_that_fits_into_no_request_is_refused() {
        for (name, value, is_valid) in [
            ("AWS_ENDPOINT_URL", "http://127.0.0.1:8333", false),
            ("AWS_ENDPOINT_URL", "https://[::1]/s3/", true),
            ("AWS_ENDPOINT_URL", "", true),
            ("AWS_ENDPOINT_URL", "127.0.0.1:8333", false),
            ("AWS_ENDPOINT_URL", "http://host:99999", false),
            ("AWS_ENDPOINT", "http://host ", false),
            ("AWS_REGION", "eu-central-1", true),
            ("AWS_DEFAULT_REGION", "EU (Frankfurt)", false),
            ("AWS_ACCESS_KEY_ID", "AKIDx\r", false),
            ("AWS_SESSION_TOKEN", "secret\n", false),
            ("AWS_EC2_METADATA_SERVICE_ENDPOINT_MODE", "IPv6", true),
            (NO_METADATA, "false", true),
            (NO_METADATA, "true", false),
        ] {
            let error = settings(std::iter::once((name.to_owned(), value.to_owned()))).err();
            let error = error.map(|error| error.to_string());
            assert_eq!(error.is_none(), is_valid, "{name}={value}");
            assert!(error.is_none_or(|text| text.contains(name) && !text.contains(value)));
        }
    }
}
