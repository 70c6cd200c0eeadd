//! Fuzzes the decoding of a CMQ request over HTTP: the query or form, the signature, and the
//! accessors of parameters.

#[path = "../../../../queue-server/src/api/cmq_http/form.rs"]
mod form;
#[path = "../../../../queue-server/src/api/cmq_http/params.rs"]
mod params;
#[path = "../../../../queue-server/src/api/cmq_http/signature.rs"]
mod signature;

use bytes::Bytes;

use params::Params;
use signature::Signed;

/// The first zero byte of the input separates the query from the body.
pub(crate) fn fuzz(bytes: Bytes) {
    let separator = bytes.iter().position(|byte| *byte == 0).unwrap_or(bytes.len());
    let (query, body) = bytes.split_at(separator);
    let Ok(pairs) = form::parse(query, body) else { return };
    for method in ["GET", "POST"] {
        let signed = Signed { method, host: "127.0.0.1:80", path: "/", pairs: &pairs };
        assert!(
            signed.verify("a secret").is_none(),
            "a signature that was made without the secret is invalid"
        );
    }
    let params = Params::new(&pairs);
    let _ = params.page();
    for (name, _) in &pairs {
        let _ = (
            params.number(name, &(0..=9)),
            params.number_u32(name, &(1..=u64::MAX)),
            params.signed(name),
        );
        let _ = (params.flag(name), params.required(name).is_ok());
        let list = name.split('.').next().unwrap_or_default();
        let list_length = params.list(list).map_or(0, |list| list.len());
        assert!(list_length <= crate::api::cmq::MAX_BATCH);
    }
}
