//! The parameters of a request, percent-decoded, from the query and from the body, regardless of
//! the method and the Content-Type. Tencent's Python SDK repeats a GET on a new connection with its
//! parameters in the body.

use std::borrow::Cow;
use std::collections::BTreeSet;

use percent_encoding::percent_decode;

use crate::api::cmq::{CmqResult, MAX_PARAM_NAME_BYTES, MAX_PARAMS, MAX_REQUEST_BYTES, codes};

/// A parameter's decoded name and value.
pub(super) type Parameter = (String, String);

/// Errors: the parameters are not UTF-8, are too large or too many, or a name is repeated.
pub(super) fn parse(query: &[u8], body: &[u8]) -> CmqResult<Vec<Parameter>> {
    let mut pairs = Vec::new();
    let mut bytes = 0;
    let parts = query.split(|byte| *byte == b'&').chain(body.split(|byte| *byte == b'&'));
    for part in parts.filter(|part| !part.is_empty()) {
        let (name, value) = parse_parameter(part)?;

        bytes += name.len() + value.len();
        if bytes > MAX_REQUEST_BYTES {
            return Err(codes::UNREADABLE.about(&name));
        }
        if pairs.len() == MAX_PARAMS {
            return Err(codes::UNREADABLE.about("request"));
        }
        pairs.push((name, value));
    }

    let mut names = BTreeSet::new();
    for (name, _) in &pairs {
        if !names.insert(name.as_str()) {
            return Err(codes::NOT_REPEATABLE.about(name));
        }
    }
    Ok(pairs)
}

/// Parses `name=value`. Without `=` the value is empty.
fn parse_parameter(part: &[u8]) -> CmqResult<Parameter> {
    let separator = part.iter().position(|byte| *byte == b'=').unwrap_or(part.len());
    let (name, value) = part.split_at(separator);

    let name = match decode(name) {
        Some(name) if name.len() <= MAX_PARAM_NAME_BYTES => name,
        _ => return Err(codes::UNREADABLE.about("request")),
    };
    let value = decode(value.strip_prefix(b"=").unwrap_or(value))
        .ok_or_else(|| codes::UNREADABLE.about(&name))?;
    Ok((name, value))
}

/// Decodes percent escapes, and `+` as a space. Returns `None` if the result is not UTF-8.
fn decode(bytes: &[u8]) -> Option<String> {
    let spaced: Cow<'_, [u8]> = if bytes.contains(&b'+') {
        Cow::Owned(bytes.iter().map(|byte| if *byte == b'+' { b' ' } else { *byte }).collect())
    } else {
        Cow::Borrowed(bytes)
    };
    percent_decode(&spaced).decode_utf8().ok().map(Cow::into_owned)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::cmq::CmqError;

    /// Query, body, parameters.
    type Row<'a> = (&'a [u8], &'a [u8], &'a [(&'a str, &'a str)]);

    fn pairs(list: &[(&str, &str)]) -> Vec<Parameter> {
        list.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
    }

    #[test]
    fn pairs_come_from_the_query_and_the_body_and_may_be_empty() {
        let table: [Row<'_>; 6] = [
            (b"", b"", &[]),
            (b"a=1", b"b=2&&c", &[("a", "1"), ("b", "2"), ("c", "")]),
            (b"routingKey=", b"", &[("routingKey", "")]),
            (b"", b"msgBody.1=a+b%20c%2B&x=%E4%B8%AD", &[("msgBody.1", "a b c+"), ("x", "中")]),
            (b"a=b=c", b"", &[("a", "b=c")]),
            (b"a=100%", b"b=%zz", &[("a", "100%"), ("b", "%zz")]),
        ];
        for (query, body, expected) in table {
            assert_eq!(parse(query, body), Ok(pairs(expected)));
        }
    }

    #[test]
    fn an_error_names_the_parameter_that_cannot_be_read() {
        let long_name = format!("{}=1", "n".repeat(MAX_PARAM_NAME_BYTES + 1));
        let many = (0..=MAX_PARAMS).map(|number| format!("p{number}=&")).collect::<String>();
        let large = format!("msgBody={}", "x".repeat(MAX_REQUEST_BYTES));
        let table: [(&[u8], CmqError); 7] = [
            (b"msgBody=%ff", codes::UNREADABLE.about("msgBody")),
            (b"msgBody=\xff", codes::UNREADABLE.about("msgBody")),
            (b"%ff=1", codes::UNREADABLE.about("request")),
            (long_name.as_bytes(), codes::UNREADABLE.about("request")),
            (many.as_bytes(), codes::UNREADABLE.about("request")),
            (large.as_bytes(), codes::UNREADABLE.about("msgBody")),
            (b"a=1&a=1", codes::NOT_REPEATABLE.about("a")),
        ];
        for (body, error) in table {
            assert_eq!(parse(b"", body), Err(error));
        }
    }
}
