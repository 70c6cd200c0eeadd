//! The data keys, under which the server seals messages and secrets. The directory has them only
//! *wrapped*: encrypted under the cluster key, which is in no data directory.
//!
//! Invariant: no key is ever removed, because a stored message may still need it.

use tercet_machine::{Count as _, Key, Layout as _, LoadError, RowSource, Rows, Tagged, scan_kind};
use tercet_queue_core::EncryptedSecret;

use crate::command::DirectoryRefusal;
use crate::limits::MAX_DATA_KEYS;

/// The key of the only row.
const ROW: u8 = 0x26;

/// A data key, encrypted under a cluster key.
#[derive(Clone, Debug, PartialEq, Eq, bilrost::Message)]
pub struct WrappedKey {
    /// The random number by which a sealed body names it.
    #[bilrost(1)]
    pub id: u32,
    /// The encrypted key.
    #[bilrost(2)]
    pub key: EncryptedSecret,
}

/// All data keys of a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, bilrost::Message)]
pub struct WrappedKeys {
    /// Rises with each change.
    #[bilrost(1)]
    pub revision: u64,
    /// The oldest first. New data is sealed with the last one.
    #[bilrost(2)]
    pub keys: Vec<WrappedKey>,
    /// The key that signs the notifications of SNS, once one was needed. One of the data keys seals
    /// it.
    #[bilrost(3)]
    pub signing_key: Option<EncryptedSecret>,
}

impl Tagged for WrappedKeys {}

impl WrappedKeys {
    pub(crate) fn load(rows: &dyn RowSource) -> Result<Self, LoadError> {
        let mut loaded = Self::default();
        scan_kind(rows, ROW, &mut |key, value| {
            loaded = Self::from_bytes(value)?;
            key.end()
        })?;
        Ok(loaded)
    }

    /// For the refusals, see [`crate::DirectoryCommand::SetDataKeys`].
    pub(crate) fn set(&mut self, new: Self, rows: &mut Rows) -> Result<(), DirectoryRefusal> {
        let keeps_all = self.keys.len() <= new.keys.len()
            && self.keys.iter().zip(&new.keys).all(|(old, new)| old.id == new.id);
        if new.revision != self.revision || !keeps_all {
            return Err(DirectoryRefusal::DataKeysChanged);
        }
        if new.keys.len() > MAX_DATA_KEYS {
            return Err(DirectoryRefusal::TooManyDataKeys);
        }

        *self = Self { revision: self.revision.plus(1), ..new };
        rows.put(Key::from_static(&[ROW]), self.to_bytes());
        Ok(())
    }
}
