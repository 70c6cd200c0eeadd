//! Run-length encoding of the lists in commands and replies.
//!
//! The leases of a batch differ only by consecutive numbers, and so do their receipts. The log and
//! the cached replies store such a *run* as its first item, and the number of items that follow it.

use bilrost::DecodeErrorKind;
use bilrost::encoding::{EmptyState, ForOverwrite, GeneralPacked, Proxiable};
use smallvec::SmallVec;

use crate::limits::MAX_BATCH;

/// An item of a list that has runs.
pub trait RunItem: Copy + PartialEq {
    /// The item that continues a run after this one.
    #[must_use]
    fn successor(self) -> Self;
}

/// The encoding of a `Vec` of [`RunItem`]s.
///
/// Invariant: only the first [`MAX_BATCH`] items form runs, so a few bytes never decode to a long
/// list.
#[derive(Debug)]
pub struct Runs;

impl<T: RunItem> Proxiable<Runs> for Vec<T> {
    type Proxy = SmallVec<[(T, usize); 1]>;

    fn encode_proxy(&self) -> Self::Proxy {
        let (batch, excess) = self.split_at(self.len().min(MAX_BATCH));
        let runs = batch.chunk_by(|item, next| item.successor() == *next).chain(excess.chunks(1));

        runs.filter_map(<[T]>::split_first)
            .map(|(first, following)| (*first, following.len()))
            .collect()
    }

    fn decode_proxy(&mut self, runs: Self::Proxy) -> Result<(), DecodeErrorKind> {
        self.clear();
        for (mut item, following) in runs {
            self.push(item);
            if following > MAX_BATCH.saturating_sub(self.len()) {
                return Err(DecodeErrorKind::InvalidValue);
            }

            self.reserve(following);
            for _ in 0..following {
                item = item.successor();
                self.push(item);
            }
        }
        Ok(())
    }
}

impl<T> ForOverwrite<Runs, Vec<T>> for () {
    fn for_overwrite() -> Vec<T> {
        Vec::new()
    }
}

impl<T> EmptyState<Runs, Vec<T>> for () {
    fn is_empty(items: &Vec<T>) -> bool {
        items.is_empty()
    }

    fn clear(items: &mut Vec<T>) {
        items.clear();
    }
}

bilrost::encoding_implemented_via_value_encoding!(Runs);
bilrost::delegate_proxied_encoding!(
    use encoding (GeneralPacked) to encode proxied type (Vec<T>) using proxy tag (Runs)
    with encoding (Runs) with generics (T)
);

#[cfg(test)]
mod tests {
    use super::*;

    impl RunItem for usize {
        fn successor(self) -> Self {
            self.saturating_add(1)
        }
    }

    fn decode(runs: &[(usize, usize)]) -> Result<Vec<usize>, DecodeErrorKind> {
        let mut items = Vec::new();
        Proxiable::<Runs>::decode_proxy(&mut items, runs.into())?;
        Ok(items)
    }

    #[test]
    fn a_list_is_stored_as_its_runs() {
        let table: [(Vec<usize>, &[_]); 5] = [
            (vec![], &[]),
            (vec![7], &[(7, 0)]),
            (vec![1, 2, 3, 3, 9, 10], &[(1, 2), (3, 0), (9, 1)]),
            (vec![usize::MAX; 2], &[(usize::MAX, 1)]),
            ((1..=130).collect(), &[(1, 127), (129, 0), (130, 0)]),
        ];

        for (items, runs) in table {
            assert_eq!(Proxiable::<Runs>::encode_proxy(&items).as_slice(), runs);
            assert_eq!(decode(runs), Ok(items));
        }
    }

    #[test]
    fn runs_beyond_a_batch_do_not_decode() {
        for runs in [&[(1, MAX_BATCH)][..], &[(1, usize::MAX)], &[(1, 100), (1, 100)]] {
            assert_eq!(decode(runs), Err(DecodeErrorKind::InvalidValue));
        }
    }
}
