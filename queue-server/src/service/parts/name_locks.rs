//! Locks that serialize the changes of one queue or topic. They are striped: several names share
//! each lock.

use tercet_machine::key_hash;
use tokio::sync::Mutex;

pub(in crate::service) struct NameLocks([Mutex<()>; 256]);

impl Default for NameLocks {
    fn default() -> Self {
        Self(std::array::from_fn(|_| Mutex::default()))
    }
}

impl NameLocks {
    pub(in crate::service) fn of(&self, name: &str) -> &Mutex<()> {
        let [highest, ..] = key_hash(name.as_bytes()).to_be_bytes();
        &self.0[usize::from(highest)]
    }
}
