//! The results of idempotency keys that differ only in the last six bits share one row, which is
//! called a bucket.

use std::collections::BTreeMap;

use bytes::Bytes;
use redpacket_ledger::{Effect, StoredResult};
use tercet_machine::{Key, Layout, Reader, Writer};

use crate::shard::{ANN, BEN, HERE, Shard, hex_of, hold, post, tags, transfer};

/// Changes the bucket that contains the client's transfer `id`. Each result is identified by the
/// last byte of its key.
pub(crate) fn change(
    rows: &mut BTreeMap<Key, Bytes>,
    id: u128,
    change: impl FnOnce(&mut Vec<(u8, StoredResult)>),
) {
    // 0x01 marks an idempotency key that a client chose.
    let key = Key::from([&[tags::BUCKET, 0x01], (id & !0x3f).to_be_bytes().as_slice()].concat());
    let row = rows.get_mut(&key).expect("the bucket is there");
    let (mut input, mut bucket) = (Reader::new(row.clone()), Vec::new());
    while input.left() > 0 {
        let last_byte = input.u8().expect("the last byte of the key");
        bucket.push((last_byte, StoredResult::decode(&mut input).expect("the bucket decodes")));
    }
    change(&mut bucket);
    let mut out = Writer::default();
    for (last_byte, stored) in bucket {
        out.u8(last_byte);
        stored.encode(&mut out);
    }
    *row = out.finish();
}

/// The key and the value of each bucket. In a value, each result consists of the last byte of its
/// idempotency key, the effect and a fingerprint.
const BUCKETS: [&str; 3] = [
    "110100000000000000000000000000000000 010101d1549d679f8b4240a302c6e165384b48",
    "110100000000000000000000000000000040 400d0419bf4871db429cad582f6727549f3365410103370f84885b7a31e80029960cd02675877f01020dce7e2f1fe203447851017b3f3fecdd",
    "110100000000000000000000000000000080 8001047b22e9ae9afe8b5a53aed50f9efc7b96",
];

#[test]
fn results_of_neighbouring_ids_share_a_row() {
    let mut shard = Shard::with_accounts(HERE);
    for operation in
        [transfer(0x7f, ANN, BEN, 1), hold(0x40, ANN, BEN, 30, 60_000), transfer(0x41, ANN, BEN, 1)]
    {
        shard.apply(operation).expect("Ann has enough");
    }
    shard.apply(post(0x80, 0x40, ANN, BEN, None)).expect("the hold is posted");
    let rows = shard.store.rows().filter(|(key, _)| key.first() == Some(&tags::BUCKET));
    let actual: Vec<String> =
        rows.map(|(key, value)| format!("{} {}", hex_of(key), hex_of(value))).collect();
    assert_eq!(actual, BUCKETS);
    assert_eq!(
        shard.apply(hold(0x40, ANN, BEN, 30, 60_000)),
        Ok(Effect::Held),
        "a repeated hold gets its first result"
    );
    shard.check();
}
