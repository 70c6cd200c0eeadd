//! Checks what payers see of a merchant: its name, and the address to which their page returns.
//!
//! Only trusted programs set both. No order and no link can change them, so the page is no open
//! redirect.

use axum::http::Uri;
use redpacket_ledger::limits::{MAX_MERCHANT_NAME_BYTES, MAX_RETURN_URL_BYTES};

use crate::failure::RequestError;

/// Refuses: `MerchantNameInvalid`.
pub(crate) fn check_name(name: &str) -> Result<(), RequestError> {
    if name.len() > MAX_MERCHANT_NAME_BYTES || name.trim().is_empty() || name.contains(is_hidden) {
        return Err(RequestError::MerchantNameInvalid);
    }
    Ok(())
}

/// Whether a character has no width, or reverses the text around it.
fn is_hidden(char: char) -> bool {
    char.is_control()
        || matches!(char, '\u{200b}'..='\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2060}'..='\u{2069}' | '\u{feff}')
}

/// Accepts only URLs whose host every browser reads alike. Refuses: `ReturnUrlInvalid`.
pub(crate) fn check_return_url(url: &str) -> Result<(), RequestError> {
    let uri: Uri = url.parse().unwrap_or_default();
    let host = uri.host().unwrap_or_default();
    let port = uri.port_u16().map_or_else(String::new, |port| format!(":{port}"));

    // The URL must begin with exactly the host and port that were parsed, so it has no user.
    let mut path = url.strip_prefix(&format!("https://{host}{port}"));
    if path.is_none() && ["localhost", "127.0.0.1"].contains(&host) {
        path = url.strip_prefix(&format!("http://{host}{port}"));
    }

    let is_valid = url.len() <= MAX_RETURN_URL_BYTES
        && url.bytes().all(|byte| byte.is_ascii_graphic() && !b"#\\".contains(&byte))
        && !host.is_empty()
        && host.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-".contains(&byte))
        && path.is_some_and(|path| path.is_empty() || path.starts_with(['/', '?']));
    if is_valid { Ok(()) } else { Err(RequestError::ReturnUrlInvalid) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn name_is_visible_and_short() {
        for name in ["Tea shop", "茉莉茶馆", &"x".repeat(128)] {
            assert_eq!(check_name(name), Ok(()), "{name}");
        }
        for name in ["", " ", "a\nb", "a\u{202e}b", "\u{200b}", &"x".repeat(129)] {
            assert!(check_name(name).is_err(), "{name:?}");
        }
    }

    #[test]
    fn return_url_is_https_to_a_plain_host() {
        for url in
            ["https://a.example", "https://a.example:8443/b?c=d", "http://127.0.0.1:81/order"]
        {
            assert_eq!(check_return_url(url), Ok(()), "{url}");
        }
        for url in [
            "javascript:alert(1)",
            "javascript://a.example/%0aalert(1)",
            "data:text/html,x",
            "//a.example",
            "/wallet",
            "https://",
            "https:///a",
            "http://a.example",
            "http://localhost.a.example",
            "http://localhost@a.example",
            "https://a.example@a.example",
            "https://a.example\\@b.example",
            "https://a.example:99999",
            "https://a.example/#b",
            " https://a.example",
            &format!("https://a.example/{}", "x".repeat(500)),
        ] {
            assert!(check_return_url(url).is_err(), "{url}");
        }
    }
}
