//! The phone page and its files, embedded in the binary.
//!
//! The files have no hash in their names, so browsers revalidate them with each use. Most answers
//! are "not modified".

use axum::Router;
use axum::http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use sha2::{Digest as _, Sha256};

use super::json::to_hex;

/// Path and content of a file in `web/`.
macro_rules! asset {
    ($file:literal) => {
        (concat!("/", $file), include_bytes!(concat!("../../../web/", $file)))
    };
}

const ASSETS: &[(&str, &[u8])] = &[
    ("/", include_bytes!("../../../web/phone.html")),
    asset!("vendor/preact.js"),
    asset!("phone.css"),
    asset!("envelope.css"),
    asset!("icon.svg"),
    asset!("icon.png"),
    asset!("manifest.json"),
    asset!("openapi.json"),
    asset!("service-worker.js"),
    asset!("js/account.js"),
    asset!("js/api.js"),
    asset!("js/chat.js"),
    asset!("js/chats.js"),
    asset!("js/envelope.js"),
    asset!("js/events.js"),
    asset!("js/format.js"),
    asset!("js/main.js"),
    asset!("js/packet.js"),
    asset!("js/passkeys.js"),
    asset!("js/payment.js"),
    asset!("js/records.js"),
    asset!("js/send.js"),
    asset!("js/sign-in.js"),
    asset!("js/state.js"),
    asset!("js/statement.js"),
    asset!("js/text.js"),
    asset!("js/ui.js"),
    asset!("js/user-state.js"),
    asset!("js/wallet.js"),
];

fn media_type(path: &str) -> &'static str {
    match path.rsplit_once('.').map(|(_, extension)| extension) {
        Some("css") => "text/css; charset=utf-8",
        Some("js") => "text/javascript; charset=utf-8",
        Some("json") => "application/json",
        Some("png") => "image/png",
        Some("svg") => "image/svg+xml",
        _ => "text/html; charset=utf-8",
    }
}

/// The page can only load its own files and call its own server.
const CONTENT_SECURITY_POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; \
                      img-src 'self' data:; connect-src 'self'; manifest-src 'self'; \
                      base-uri 'none'; form-action 'none'; frame-ancestors 'none'";

const fn common_headers() -> [(HeaderName, HeaderValue); 4] {
    [
        (header::CONTENT_SECURITY_POLICY, HeaderValue::from_static(CONTENT_SECURITY_POLICY)),
        (header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff")),
        (header::REFERRER_POLICY, HeaderValue::from_static("no-referrer")),
        (header::CACHE_CONTROL, HeaderValue::from_static("no-cache")),
    ]
}

pub(super) fn router() -> Router {
    let mut router = Router::new();
    for &(path, content) in ASSETS {
        let content_type = media_type(path);
        let etag = format!("\"{}\"", to_hex(&Sha256::digest(content)));
        router = router.route(
            path,
            get(async move |headers: HeaderMap| serve(&headers, content_type, content, &etag)),
        );
    }
    router
}

fn serve(
    request: &HeaderMap,
    content_type: &'static str,
    content: &'static [u8],
    etag: &str,
) -> Response {
    let is_cached = request
        .get(header::IF_NONE_MATCH)
        .is_some_and(|if_none_match| if_none_match.as_bytes() == etag.as_bytes());
    let mut response =
        if is_cached { StatusCode::NOT_MODIFIED.into_response() } else { content.into_response() };

    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(content_type));
    headers.extend(common_headers());
    // The tag is a quoted hexadecimal digest, so it is always a valid header value.
    if let Ok(etag) = HeaderValue::from_str(etag) {
        headers.insert(header::ETAG, etag);
    }
    response
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::path::Path;

    use super::*;

    /// Paths of the files in `folder`.
    fn files(folder: &Path, prefix: &str) -> BTreeSet<String> {
        let entries = std::fs::read_dir(folder).expect("the folder exists");
        let name = |entry: std::fs::DirEntry| entry.file_name().to_string_lossy().into_owned();
        let names = entries.map(|entry| name(entry.expect("an entry is read")));
        names.filter(|name| name.contains('.')).map(|name| format!("{prefix}{name}")).collect()
    }

    #[test]
    fn exactly_the_files_of_the_page_are_served() {
        // Read at run time: worktrees that share a target directory have different paths.
        let crate_dir = std::env::var_os("CARGO_MANIFEST_DIR").expect("cargo sets the variable");
        let web = Path::new(&crate_dir).join("web");
        let mut expected = files(&web, "/");
        expected.extend(files(&web.join("js"), "/js/"));
        expected.insert("/vendor/preact.js".to_owned());
        assert!(expected.remove("/phone.html") && expected.insert("/".to_owned()));
        assert_eq!(
            ASSETS.iter().map(|(path, ..)| (*path).to_owned()).collect::<BTreeSet<_>>(),
            expected
        );
    }

    #[test]
    fn page_has_no_inline_script_or_style_and_no_external_file() {
        for (path, content) in ASSETS {
            let text = String::from_utf8_lossy(content);
            if *path == "/" {
                assert!(!text.contains("<style") && !text.contains(" style="), "{path}");
                assert!(
                    text.split("<script")
                        .skip(1)
                        .all(|script| script.starts_with(" type=\"module\" src=\"/")),
                    "{path}"
                );
                assert!(
                    !["onclick=", "onload=", "javascript:"]
                        .iter()
                        .any(|inline| text.contains(inline)),
                    "{path}"
                );
            }
            // These are XML namespaces, not links.
            let without_namespaces = text.replace("http://www.w3.org/", "");
            assert!(
                !without_namespaces.contains("http://") && !without_namespaces.contains("https://"),
                "{path} has an external link"
            );
        }
    }

    #[test]
    fn unchanged_file_is_not_sent_again() {
        let if_none_match = |etag: &'static str| {
            HeaderMap::from_iter([(header::IF_NONE_MATCH, HeaderValue::from_static(etag))])
        };
        let table =
            [(HeaderMap::new(), 200), (if_none_match("\"a\""), 304), (if_none_match("\"b\""), 200)];
        for (headers, status) in table {
            let response = serve(&headers, "text/css", b"x", "\"a\"");
            assert_eq!(response.status(), status, "{headers:?}");
            assert_eq!(response.headers()[header::CONTENT_TYPE], "text/css");
            assert_eq!(
                response.headers()[header::CONTENT_SECURITY_POLICY],
                CONTENT_SECURITY_POLICY
            );
        }
    }
}
